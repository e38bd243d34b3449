"""Real databases are backed up during writes, and have the same content after a restore."""

from collections.abc import Callable
from pathlib import Path
from shlex import quote
from typing import NamedTuple

import pytest

from tests.e2e import database_images as images
from tests.e2e.cluster import Cluster, eventually
from tests.e2e.volume_jobs import HOST, Bench

pytestmark = [pytest.mark.release, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]


class Engine(NamedTuple):
    """A database, and what its `client` is given as one argument.

    Attributes:
        write: adds 1 to two counters at once.
        counters: prints both.
        content: prints what `fill` has stored.
    """

    import_image: Callable[[Cluster, str], None]
    client: str
    fill: str
    write: str = "BEGIN; UPDATE a SET n = n + 1; UPDATE z SET n = n + 1; COMMIT"
    counters: str = "SELECT n FROM a UNION ALL SELECT n FROM z"
    content: str = "SELECT * FROM kept"


TABLES = (
    "CREATE TABLE a (n int); CREATE TABLE z (n int); INSERT INTO a VALUES (0);"
    " INSERT INTO z VALUES (0); CREATE TABLE kept (id int PRIMARY KEY, f float);"
    " INSERT INTO kept VALUES (1, 1234567), (2, 52.520008);"
)
MARIADB_EXTRAS = """
    CREATE TRIGGER spoil BEFORE UPDATE ON kept FOR EACH ROW SET NEW.f = 0;
    CREATE TABLE h (v int, old int) WITH SYSTEM VERSIONING;
    CREATE VIEW broken AS SELECT old FROM h;
    SET system_versioning_alter_history = KEEP; ALTER TABLE h DROP old;
    INSERT INTO h VALUES (1); UPDATE h SET v = 2"""
SQLITE_CLIENT = """import sqlite3, sys
database = sqlite3.connect("/data/app.db", timeout=60, isolation_level=None)
for statement in sys.argv[1].split(";"):
    for row in database.execute(statement): print(*row)"""

POSTGRES = Engine(images.import_postgres, "psql -h 127.0.0.1 -U postgres -qAtc", TABLES)
MARIADB = Engine(
    images.import_mariadb,
    "mariadb -h127.0.0.1 -uapp -papp-word -N shop -e",
    TABLES + MARIADB_EXTRAS,
    content="SELECT f + 0e0 FROM kept; SELECT v FROM h FOR SYSTEM_TIME ALL ORDER BY v",
)
REDIS = Engine(
    images.import_redis,
    """sh -c 'redis-cli -e EVAL "$0" 0'""",
    fill="redis.call('MSET', 'a', 0, 'z', 0, 'kept', 'value')",
    write="redis.call('INCR', 'a'); redis.call('INCR', 'z')",
    counters="return redis.call('MGET', 'a', 'z')",
    content="return redis.call('GET', 'kept')",
)
SQLITE = Engine(
    images.import_postgres,
    f"python3 -c {quote(SQLITE_CLIENT)}",
    f"PRAGMA journal_mode = WAL; {TABLES}",
)

PG = ("-ePOSTGRES_HOST_AUTH_METHOD=trust", images.POSTGRES)
MARIA = (
    *("-eMARIADB_USER=app", "-eMARIADB_PASSWORD=app-word", "-eMARIADB_DATABASE=shop"),
    *("-eMARIADB_ROOT_PASSWORD=root-word", images.MARIADB),
)
NO_SYNC = (images.REDIS, "redis-server", "--rename-command", "SYNC", "")
IDLE = ("--stop-signal=KILL", images.POSTGRES, "sleep", "9999")
LAYOUTS = {
    "postgres": (POSTGRES, "/var/lib/postgresql/data", PG),
    "mariadb": (MARIADB, "/var/lib/mysql", MARIA),
    "redis": (REDIS, "/data", (images.REDIS,)),
    "redis-that-sends-no-file": (REDIS, "/data", NO_SYNC),
    "sqlite": (SQLITE, "/data", IDLE),
}
"""The engine, its volume's path, and the end of `docker service create`."""


@pytest.mark.parametrize("layout", LAYOUTS)
async def test_database_under_writes_is_restored_exactly(
    cluster: Cluster, tmp_path: Path, layout: str
) -> None:
    engine, path, words = LAYOUTS[layout]
    bench, name = Bench(cluster, tmp_path), f"exact-{layout}"

    def ask(text: str) -> list[str]:
        return bench.inside(name, f"{engine.client} {quote(text)}").split()

    engine.import_image(cluster, HOST)
    try:
        bench.create(name, path, *words)
        ask(engine.fill)
        content = ask(engine.content)
        writer = f"while {engine.client} {quote(engine.write)}; do sleep 0.05; done"
        bench.docker("exec", "-d", *bench.containers(name), "sh", "-c", writer)
        before = eventually(lambda: int(ask(engine.counters)[0]), lambda count: count > 0)

        saved = await bench.back_up(name)
        after = int(ask(engine.counters)[0])
        await bench.restore(saved, name)

        first, second = map(int, ask(engine.counters))
        assert saved.doubts == ()
        assert before < after
        assert before <= first == second <= after
        assert ask(engine.content) == content != []
    finally:
        bench.clean_up()
        cluster.run(HOST, "rmi", images.POSTGRES, images.MARIADB, images.REDIS)
