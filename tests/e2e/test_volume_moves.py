"""A move copies while its service runs, loses no write, and can be interrupted."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from sqlite3 import connect

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster, container_of
from tests.e2e.host_registry import registry_on
from tests.e2e.images import debian_image
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

WRITER = """
import itertools, os, sqlite3, time, psycopg2
while True:
    try:
        postgres = psycopg2.connect(user="postgres", host="127.0.0.1")
        break
    except psycopg2.OperationalError:
        time.sleep(0.2)
postgres.autocommit = True
lite = sqlite3.connect("/lite/db", isolation_level=None)
lite.execute("PRAGMA journal_mode = WAL")
databases = (postgres.cursor(), lite)
for database in databases:
    database.execute("CREATE TABLE IF NOT EXISTS commits (id text PRIMARY KEY, filler text)")
with open("/confirmed", "a", buffering=1) as confirmed:
    for number in itertools.count():
        name = f"{os.environ['NODE']}-{number}"
        for database in databases:
            database.execute(f"INSERT INTO commits VALUES ('{name}', '{number:01800}')")
        confirmed.write(f"{name}\\n")
        time.sleep(0.01)
"""


@pytest.fixture(scope="module")
def pair(images: None) -> Iterator[Cluster]:
    hosts = Cluster(f"v{os.getpid() % 100000}")
    try:
        hosts.up(1, 1)
        hosts.load("busybox-latest")
        yield hosts
    finally:
        hosts.sandbox("down")


def volumes_of(cluster: Cluster, host: str) -> Path:
    return cluster.run_directory(host).with_name("state") / "volumes"


def warnings_beside_downtime(output: str) -> list[str]:
    """Each move of a volume that a service uses announces its downtime."""
    warnings = (line for line in output.splitlines() if "warning" in line)
    return [line for line in warnings if not line.startswith("warning: downtime: service ")]


def create_on_worker(cluster: Cluster, name: str, *words: str) -> None:
    docker = partial(cluster.docker, "m1")
    docker("node", "update", "--availability=pause", "m1")
    flags = ("-d", "--no-resolve-image", "--stop-signal=KILL", f"--name={name}")
    docker("service", "create", *flags, *words)
    cluster.await_running("m1", name, 1)
    docker("node", "update", "--availability=active", "m1")


def create_with_files(cluster: Cluster, name: str) -> Path:
    create_on_worker(cluster, name, f"--mount=src={name},dst=/v", "busybox", "sleep", "9999")
    file = volumes_of(cluster, "w1") / name / "_data/file"
    file.write_bytes(os.urandom(3 << 20))
    return file


@pytest.mark.slow
def test_databases_that_are_written_during_a_move_lose_no_commit(
    pair: Cluster, tmp_path: Path
) -> None:
    for host in pair.hosts:
        debian_image.import_debian_image(pair, host)
    (confirmed := tmp_path / "confirmed").touch()
    create_on_worker(
        pair,
        "db",
        *("--mount=src=pg,dst=/var/lib/postgresql/data", "--mount=src=lite,dst=/lite"),
        f"--mount=type=bind,src={confirmed},dst=/confirmed",
        "--env=NODE={{.Node.Hostname}}",
        *(debian_image.NAME, "sh", "-c", 'start-postgres & exec python3 -c "$0"', WRITER),
    )
    eventually(confirmed.read_text, bool, 120)
    said = shoal(pair, "m1", "volume", "move", "pg", "lite", "--to=m1")
    assert "warning: downtime: service db:" in said
    assert not warnings_beside_downtime(said)
    wanted = set(eventually(confirmed.read_text, lambda text: "m1-" in text, 120).split())

    psql = ("exec", container_of(pair, "m1", "db"), "psql", "--username=postgres", "-Atc")
    assert wanted <= set(pair.docker("m1", *psql, "SELECT id FROM commits").split())
    with closing(connect(volumes_of(pair, "m1") / "lite/_data/db", timeout=30)) as lite:
        assert lite.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        assert wanted <= {name for (name,) in lite.execute("SELECT id FROM commits")}
    pair.docker("m1", "service", "rm", "db")


def test_interrupted_move_keeps_the_service_and_continues(pair: Cluster) -> None:
    file, move = create_with_files(pair, "photos"), ("volume", "move", "photos", "--to=m1")
    container = container_of(pair, "w1", "photos")
    copy = volumes_of(pair, "m1") / ".partial-copies/photos/files/file"
    assert "needs about 3.1 MB of room" in shoal(pair, "m1", *move, "--dry-run")
    assert not copy.exists()

    said = shoal(pair, "m1", *move, "--before=false", status=1)
    assert "m1 keeps the partial copy for 24 hours" in said
    assert container_of(pair, "w1", "photos") == container
    assert copy.read_bytes() == file.read_bytes()
    assert "photos" not in pair.docker("m1", "volume", "ls", "-q")

    inode, content = copy.stat().st_ino, file.read_bytes()
    shoal(pair, "m1", *move, "--before=echo last >>/v/file")
    moved = volumes_of(pair, "m1") / "photos/_data/file"
    assert (moved.stat().st_ino, moved.read_bytes()) == (inode, content + b"last\n")
    assert not copy.exists()
    assert container_of(pair, "m1", "photos")


@pytest.mark.slow
def test_service_starts_on_its_old_node_if_the_final_pass_is_interrupted(pair: Cluster) -> None:
    create_with_files(pair, "notes")
    running = partial(pair.docker, "w1", "ps", "-q", "--no-trunc", "--filter=name=notes.")
    before, host = running(), pair.hosts["m1"]["docker_host"]
    grow = "--before=dd if=/dev/zero of=/v/zeros bs=1M count=300"
    command = [*pair.shoal, "-H", host, "volume", "move", "notes", "--to=m1", grow]
    copy = volumes_of(pair, "m1") / ".partial-copies/notes"
    with subprocess.Popen(command) as move:
        eventually((copy / "files/zeros").exists, bool)
        move.send_signal(signal.SIGINT)
    assert move.returncode
    eventually(running, lambda now: now not in ("", before))
    assert "notes" not in pair.docker("m1", "volume", "ls", "-q")
    shoal(pair, "m1", "volume", "rm", "notes", "--node=m1", "--yes")
    assert not copy.exists()


@pytest.mark.slow
def test_new_node_has_the_image_before_the_service_stops(pair: Cluster, tmp_path: Path) -> None:
    with registry_on(pair, "w1", tmp_path) as registry:
        pair.docker("w1", "run", "--name=changed", "busybox", "touch", "/changed")
        pair.docker("w1", "commit", "changed", tag := f"{registry}/shop")
        pair.docker("w1", "push", tag)
        image = pair.docker("w1", "image", "inspect", "-f", "{{index .RepoDigests 0}}", tag)
        pair.docker("w1", "image", "rm", tag)
        create_on_worker(pair, "shop", "--mount=src=shop,dst=/v", image, "sleep", "9999")
        said = shoal(
            pair, "m1", "volume", "move", "shop", "--to=m1", "--before=false", status=1
        )
    assert not warnings_beside_downtime(said)
    pair.docker("m1", "image", "inspect", image)
    pair.docker("m1", "service", "rm", "shop")


@pytest.fixture
def small_disk(pair: Cluster) -> Iterator[Path]:
    """Give m1 a disk of 40 MiB for its volumes; yield it as this process sees it."""
    volumes, agent = volumes_of(pair, "m1"), pair.pids("m1")["agent"]
    volumes.mkdir(exist_ok=True)
    inside = ("nsenter", f"--target={agent}", "--mount")
    subprocess.run(
        [*inside, "mount", "-t", "tmpfs", "-o", "size=40m", "none", volumes], check=True
    )
    yield Path(f"/proc/{agent}/root{volumes}")
    subprocess.run([*inside, "umount", "--lazy", volumes], check=True)


@pytest.mark.slow
def test_move_to_a_small_disk_is_refused_or_falls_back_to_a_whole_copy(
    pair: Cluster, small_disk: Path
) -> None:
    volume = create_with_files(pair, "logs").parent
    container, move = container_of(pair, "w1", "logs"), ("volume", "move", "logs", "--to=m1")
    for name in ("new", "old"):
        (volume / name).mkdir()
        (volume / name / "log").write_bytes(content := os.urandom(24 << 20))
    assert "the disk of m1 has no room for a copy of logs" in shoal(pair, "m1", *move, status=1)
    assert container_of(pair, "w1", "logs") == container

    (volume / "new/log").unlink()
    shoal(pair, "m1", *move, "--before=false", status=1)
    # The partial copy fills over half of the disk, and a pass would hold the file twice.
    said = shoal(pair, "m1", *move, "--before=mv /v/old/log /v/new/log")
    assert "its services stop for the whole copy" in said
    assert (small_disk / "logs/_data/new/log").read_bytes() == content
    assert not (small_disk / ".partial-copies/logs").exists()
    pair.docker("m1", "service", "rm", "logs")
