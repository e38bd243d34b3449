"""Real databases are dumped on their node, and restored in place or into another service."""

import asyncio
import os
from collections.abc import Iterator

import pytest

from shoal.model.errors import ClusterError
from shoal.model.volumes.snapshot_content import DumpFormat
from tests.e2e.cluster import Cluster, build_images
from tests.e2e.images import database_images as images
from tests.e2e.volume_jobs import HOST, Bench
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

PGDATA = "/var/lib/postgresql/data"
BUSYBOX = (
    "--stop-signal=KILL",
    "busybox",
    "sh",
    "-c",
    "trap 'echo terminated; exit 7' TERM; sleep 1000 & wait",
)


@pytest.fixture(scope="module")
def shared_bench(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bench]:
    build_images()
    cluster = Cluster(f"dumps{os.getpid() % 100000}")
    try:
        cluster.up(1, 0)
        cluster.load("busybox-latest")
        yield Bench(cluster, tmp_path_factory.mktemp("dumps"))
    finally:
        cluster.sandbox("down")


@pytest.fixture
def bench(shared_bench: Bench) -> Iterator[Bench]:
    try:
        yield shared_bench
        eventually(shared_bench.leftovers, lambda found: not found, 180)
    finally:
        shared_bench.clean_up()


async def test_postgres_is_restored_into_a_service_with_another_password(bench: Bench) -> None:
    images.import_postgres(bench.cluster, HOST)
    bench.secret("pg-old", "it's $old\n")
    bench.secret("pg-new", "new \\ 'one'")
    bench.secret(
        "pg-init", "CREATE TABLE notes (body text); CREATE ROLE app LOGIN PASSWORD 'a';"
    )

    def create(name: str, secret: str, replicas: int) -> None:
        flags = (
            *("-ePOSTGRES_USER=Shop Owner", "-ePOSTGRES_DB=shop", "-ePGHOST=elsewhere.invalid"),
            *(f"--secret={secret}", f"-ePOSTGRES_PASSWORD_FILE=/run/secrets/{secret}"),
            "--secret=source=pg-init,target=/docker-entrypoint-initdb.d/notes.sql",
        )
        bench.create(name, PGDATA, *flags, images.POSTGRES, replicas=replicas)

    def sql(service: str, text: str) -> str:
        login = 'PGPASSWORD=$(cat $POSTGRES_PASSWORD_FILE) psql -h $HOSTNAME -U "Shop Owner"'
        return bench.inside(service, f'{login} -qAt shop -c "{text}"')

    create("pg-live", "pg-old", 1)
    create("pg-copy", "pg-new", 0)
    sql("pg-live", "INSERT INTO notes SELECT 'né ' || n FROM generate_series(1, 50000) n")
    rows = sql("pg-live", "SELECT count(*), max(body) FROM notes")

    saved = await bench.back_up("pg-live")
    warnings = await bench.restore(saved, "pg-copy")

    assert (saved.content.format, saved.warnings) == (DumpFormat.POSTGRES, ())
    assert sql("pg-copy", "SELECT count(*), max(body) FROM notes") == rows == "50000|né 9999"
    assert warnings == ("these roles have their passwords of the backup again: app",)

    sql(
        "pg-live",
        "CREATE FUNCTION ok() RETURNS bool RETURN true; ALTER TABLE notes ADD CHECK (ok());"
        " CREATE OR REPLACE FUNCTION ok() RETURNS bool RETURN false",
    )
    with pytest.raises(ClusterError, match="violates check constraint"):
        await bench.restore(await bench.back_up("pg-live"), "pg-copy")
    assert sql("pg-copy", "SELECT count(*) FROM notes") == "50000"

    bench.scale("pg-live", 0)
    stopped = await bench.back_up("pg-live")
    assert (stopped.content.kind, stopped.warnings) == ("files", ())


async def test_mariadb_keeps_the_passwords_of_the_service_it_is_restored_into(bench: Bench):
    images.import_mariadb(bench.cluster, HOST)
    bench.secret("maria-root", "old root")
    common = ("-eMARIADB_USER=app", "-eMARIADB_DATABASE=shop")
    old = ("--secret=maria-root", "-eMARIADB_ROOT_PASSWORD_FILE=/run/secrets/maria-root")
    new = ("-eMARIADB_RANDOM_ROOT_PASSWORD=1", "-eMARIADB_PASSWORD=new app", images.MARIADB)
    bench.create(
        "maria", "/var/lib/mysql", *common, *old, "-eMARIADB_PASSWORD=old", images.MARIADB
    )
    bench.create("maria-copy", "/var/lib/mysql", *common, *new, replicas=0)

    def sql(service: str, text: str) -> str:
        login = "MYSQL_PWD=$MARIADB_PASSWORD mariadb -h127.0.0.1 -uapp"
        return bench.inside(
            service, f'{login} --default-character-set=utf8mb4 -N shop -e "{text}"'
        )

    sql(
        "maria",
        "CREATE TABLE notes (body TEXT CHARSET utf8mb4, raw BLOB)"
        " SELECT '🐟' AS body, x'00ff0a27' AS raw FROM seq_1_to_500;"
        " CREATE PROCEDURE tally() SELECT count(*), max(body), hex(max(raw)) FROM notes",
    )

    saved = await bench.back_up("maria")
    warnings = await bench.restore(saved, "maria-copy")

    assert (saved.content.format, saved.warnings, warnings) == (DumpFormat.MYSQL, (), ())
    assert sql("maria-copy", "CALL tally()").split() == ["500", "🐟", "00FF0A27"]
    health_check = "healthcheck.sh | tail -n 1"
    assert bench.inside("maria-copy", health_check) == "1"


async def test_redis_with_a_password_and_an_append_only_file_gets_its_keys_back(bench: Bench):
    images.import_redis(bench.cluster, HOST)
    bench.secret("redis", "a password")
    command = (
        'exec redis-server --port 7000 --requirepass "$(cat /run/secrets/redis)"'
        " --appendonly yes --repl-diskless-sync-delay 0"
    )
    bench.create("cache", "/data", "--secret=redis", images.REDIS, "sh", "-c", command)
    ask = "REDISCLI_AUTH='a password' redis-cli -e -p 7000"
    bench.inside("cache", f"{ask} SET cart 3")

    saved = await bench.back_up("cache")
    bench.inside("cache", f"{ask} MSET cart 4 later 1")
    await bench.restore(saved, "cache")

    assert saved.content.format is DumpFormat.REDIS
    assert bench.inside("cache", f"{ask} --no-raw MGET cart later") == '1) "3"\n2) (nil)'


async def test_dump_that_fails_hangs_or_is_cut_leaves_no_snapshot(bench: Bench) -> None:
    labels = ("--label=shoal.backup.dump=sh /v/dump", "--label=shoal.backup.restore=cat")
    bench.create("odd", "/v", *labels, "-eDB_PASSWORD=hunter22", *BUSYBOX)
    snapshots = bench.directory / "store/volumes/all/snapshots"
    before = set(snapshots.glob("*"))

    async def fails(script: str, message: str) -> None:
        bench.inside("odd", f"echo '{script}' >/v/dump")
        with pytest.raises(ClusterError, match=message):
            await bench.back_up("odd")

    await fails("echo half; echo no $DB_PASSWORD >&2; exit 3", r"exit code 3: no \*\*\*$")
    await fails("true", "wrote nothing to its standard output")
    bench.docker("service", "update", "-d", "--label-add=shoal.backup.timeout=2s", "odd")
    await fails("echo half; sleep 777", "wrote nothing for 2 s")
    eventually(lambda: bench.inside("odd", "ps"), lambda shown: "777" not in shown)

    bench.docker("service", "update", "-d", "--label-rm=shoal.backup.timeout", "odd")
    async with asyncio.TaskGroup() as group:
        group.create_task(fails("echo half; touch /begun; sleep 777", "failed with exit code"))
        await asyncio.to_thread(bench.inside, "odd", "test -e /begun")
        await asyncio.to_thread(bench.docker, "kill", *bench.containers("odd"))

    assert set(snapshots.glob("*")) == before


async def test_load_has_no_network_and_replaces_the_volume_only_when_swapped(bench: Bench):
    load = "cat >/v/rows; ls /sys/class/net >/v/network; touch /other/seen; test ! -e /v/old"
    labels = ("--label=shoal.backup.dump=seq 2000000", "--label=shoal.backup.path=/v")
    other = "--mount=type=volume,target=/other"
    bench.create("own", "/v", *labels, f"--label=shoal.backup.restore={load}", other, *BUSYBOX)
    bench.inside("own", "touch /v/old")
    saved = await bench.back_up("own")

    async with bench.staged(saved, "own") as staged:
        with pytest.raises(ClusterError, match="uses volume own: stop it first"):
            await staged.swap()
        assert bench.inside("own", "ls /v; ls /other") == "old"
        bench.scale("own", 0)
        await staged.swap()
    bench.scale("own", 1)
    shown = "ls /v; wc -l </v/rows; cat /v/network"
    assert bench.inside("own", shown).split() == ["network", "rows", "2000000", "lo"]

    for command, message in (
        ("while kill 1; do sleep 1; done", "exited with 7: terminated"),
        ("cat >/v/rows; echo row 7 is bad >&2; false", "exit code 1: row 7 is bad"),
        ("head -n 5 >/v/rows", "ended before it had read the whole dump"),
    ):
        bench.docker(
            "service", "update", "-d", f"--label-add=shoal.backup.restore={command}", "own"
        )
        with pytest.raises(ClusterError, match=message):
            await bench.restore(saved, "own")
    assert bench.inside("own", "wc -l </v/rows") == "2000000"
