"""Real stores are saved as files during writes. Every backup opens, and passes their checks."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from tests.e2e.backup_client import PASSPHRASE
from tests.e2e.cluster import Cluster
from tests.e2e.images import database_engines as engines
from tests.e2e.images.database_engines import DatabaseApp
from tests.e2e.images.database_images import import_image
from tests.e2e.images.debian_image import debian_archive
from tests.e2e.test_exact_copies import app, scheduled
from tests.e2e.volume_jobs import HOST
from tests.polling import eventually

__all__ = ["app", "scheduled"]

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(1800)]

BACKUPS = 20
IMAGE = "stores:1"
PACKAGES = "python3-lmdb,python3-plyvel,lmdb-utils,etcd-server,etcd-client,busybox-static"
LMDB = """
import lmdb, os, random, sys, time
store, keys = lmdb.open("/data", map_size=1 << 30), [b"%05d" % n for n in range(20000)]
def amount(value): return int(value[:12])
def value(amount): return b"%12d" % amount + os.urandom(1500)
if sys.argv[1] == "check":
    with store.begin() as t:
        assert [key for key, _ in t.cursor()] == [*keys, b"commits"]
        assert sum(amount(t.get(key)) for key in keys) == 0
        sys.exit(print(amount(t.get(b"commits"))))
with store.begin(write=True) as t:
    for key in (*keys, b"commits"): t.put(key, value(0))
open("/ready", "w")
while not time.sleep(0.01):
    with store.begin(write=True) as t:
        for key, change in (*zip(random.sample(keys, 20), [1, -1] * 10), (b"commits", 1)):
            t.put(key, value(amount(t.get(key)) + change))
"""
BOLT = """
import base64, json, os, subprocess, sys, time, urllib.request
def text(data): return base64.b64encode(data).decode()
def ask(path, **body):
    url = "http://127.0.0.1:2379/v3/kv/" + path
    return json.load(urllib.request.urlopen(url, json.dumps(body).encode()))
def amount(key): return int(base64.b64decode(ask("range", key=text(key))["kvs"][0]["value"]))
if sys.argv[1] == "check":  # this runs Bolt's own check of all pages
    status = ["etcdctl", "snapshot", "status", "/data/etcd/member/snap/db"]
    subprocess.run(status, check=True, stdout=sys.stderr)
subprocess.Popen(["etcd", "--data-dir=/data/etcd", "--snapshot-count=200"], stderr=-3)
for _ in range(300):
    try: ask("range", key=text(b"a")); break
    except OSError: time.sleep(0.2)
if sys.argv[1] == "check":
    assert amount(b"a") == amount(b"z")
    sys.exit(print(amount(b"a")))
for n in range(1, 10**9):
    pairs = (b"a", b"%d" % n), (b"%d" % (n % 1000), os.urandom(8000)), (b"z", b"%d" % n)
    puts = [{"requestPut": {"key": text(k), "value": text(v)}} for k, v in pairs]
    revision = int(ask("txn", success=puts)["header"]["revision"])
    if n % 100 == 0: ask("compaction", revision=revision); open("/ready", "w")
    time.sleep(0.02)
"""
LEVELDB = """
import os, plyvel, random, sys, time
is_check, keys = sys.argv[1] == "check", [b"%05d" % n for n in range(20000)]
store = plyvel.DB("/data/db", create_if_missing=not is_check, write_buffer_size=1 << 20)
def amount(key): return int(store.get(key, verify_checksums=True)[:12])
def value(amount): return b"%12d" % amount + os.urandom(1500)
if is_check:
    assert sum(map(amount, keys)) == 0
    sys.exit(print(amount(b"commits")))
for key in (*keys, b"commits"): store.put(key, value(0))
open("/ready", "w")
while not time.sleep(0.02):
    with store.write_batch() as batch:
        for key, change in (*zip(random.sample(keys, 20), [1, -1] * 10), (b"commits", 1)):
            batch.put(key, value(amount(key) + change))
"""


def import_stores(cluster: Cluster, host: str) -> None:
    root, changes = debian_archive(PACKAGES), ("STOPSIGNAL SIGKILL",)
    import_image(cluster, host, IMAGE, root, 'exec "$@"', changes)


@pytest.mark.parametrize("program", [LMDB, BOLT, LEVELDB], ids=["lmdb", "bolt", "leveldb"])
def test_every_backup_of_a_busy_store_passes_its_check(
    app: DatabaseApp, scheduled: tuple[Cluster, Path], program: str
) -> None:
    service = {"image": IMAGE, "command": ["python3", "-c", program, "write"]}
    app.deploy(engines.SQLITE._replace(import_image=import_stores, service=service))
    app.inside("test -e /ready")
    commits = []
    for _ in range(BACKUPS):
        assert re.search(r"files .* ok\b", app.back_up())
        repository = scheduled[1] / "volumes" / f"{app.name}_data"
        subprocess.run(
            ["restic", "--no-cache", "-q", "-r", repository, "restore", "latest", "-t", "copy"],
            cwd=app.directory,
            env={**os.environ, "RESTIC_PASSWORD": PASSPHRASE},
            check=True,
        )
        run = ("run", "--rm", f"--volume={app.directory}/copy/_data:/data", IMAGE)
        commits.append(int(app.cluster.docker(HOST, *run, "python3", "-c", program, "check")))
        subprocess.run(["rm", "-r", app.directory / "copy"], check=True)
    assert commits == sorted(set(commits))
    assert "may be damaged" not in app.shoal("app", "backups", app.name)


def test_busy_postgres_survives_volume_backup_and_restore(app: DatabaseApp) -> None:
    engine, volume, file = engines.POSTGRES, f"{app.name}_data", str(app.directory / "file")
    write = engine.write.replace(
        "COMMIT", "UPDATE big SET n = n + 1 WHERE id % 100 = 0; COMMIT; CHECKPOINT"
    )
    app.deploy(engine._replace(write=write))
    app.ask(engine.fill)
    columns = "seq AS id, 0 AS n, repeat(md5(concat(seq)), 6) AS filler"
    app.ask(f"CREATE TABLE big AS SELECT {columns} FROM generate_series(1, 200000) seq")
    for _ in range(3):
        begun = int(app.ask(engine.counters)[0])
        app.keep_writing()
        before = eventually(lambda: int(app.ask(engine.counters)[0]), begun.__lt__)
        app.shoal("volume", "backup", volume, f"{file}{begun}")
        app.shoal("volume", "restore", volume, f"{file}{begun}", "--force", "--yes")

        first, second = map(int, app.ask(engine.counters))
        assert before <= first == second
        assert app.ask("SELECT count(*), sum(n) FROM big") == [f"200000|{2000 * first}"]
        assert "replaced" not in app.shoal("volume", "ls", "--no-size")


def test_files_that_a_bad_archive_replaces_can_be_put_back(app: DatabaseApp) -> None:
    engine, volume, file = engines.POSTGRES, f"{app.name}_data", str(app.directory / "file")
    app.deploy(engine)
    app.ask(engine.fill)
    content = app.ask(engine.content)
    hide, show = "echo 0 >$PGDATA/PG_VERSION", "echo 15 >$PGDATA/PG_VERSION"
    app.shoal("volume", "backup", volume, file, "--before", hide, "--after", show)

    said = app.shoal("volume", "restore", volume, file, "--force", "--yes", status=1)

    save, put_back = re.findall(r"^  shoal (volume .*)", said, re.MULTILINE)[-2:]
    for command in (save, f"{put_back} --yes"):
        words = (f"{file}2" if word.endswith(".backup") else word for word in command.split())
        app.shoal(*words)
    assert app.ask(engine.content) == content
    app.shoal(*re.findall("`shoal (volume rm .*?)`", said)[0].split(), "--yes")
