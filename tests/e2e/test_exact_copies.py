"""Real databases are backed up during writes, and have the same content after a restore."""

import os
import re
import subprocess
from collections.abc import Iterator
from itertools import count
from pathlib import Path

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster
from tests.e2e.images import database_engines as engines
from tests.e2e.images import database_images as images
from tests.e2e.images.database_engines import DatabaseApp
from tests.e2e.volume_jobs import HOST
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

ENGINES = {
    "postgres": engines.POSTGRES,
    "mariadb": engines.MARIADB,
    "mysql": engines.MYSQL,
    "redis": engines.REDIS,
    "valkey": engines.VALKEY,
    "mongodb": engines.MONGODB,
    "sqlite": engines.SQLITE,
}
LAYOUTS = {"named-volume": "data", "project-folder": "./data", "volume-of-image": ""}
PGDATA = engines.POSTGRES.path
ALLOW_EMPTY = {"MYSQL_ALLOW_EMPTY_PASSWORD": "1"}
_NUMBERS = count()


@pytest.fixture(scope="module")
def scheduled(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Cluster, Path]]:
    """Return a cluster of one host, and the storage for the backups of all its apps."""
    cluster, storage = Cluster(f"x{os.getpid() % 100000}"), tmp_path_factory.mktemp("storage")
    try:
        cluster.up(1, 0)
        shoal(cluster, HOST, "backup", "schedule", "@yearly", f"--to={storage}", "--volumes")
        yield cluster, storage
    finally:
        cluster.sandbox("down")


@pytest.fixture
def app(scheduled: tuple[Cluster, Path], tmp_path: Path) -> Iterator[DatabaseApp]:
    app = DatabaseApp(*scheduled, tmp_path, f"shop{next(_NUMBERS)}")
    yield app
    docker = app.cluster.hosts[HOST]["docker_host"]
    remove = [*app.cluster.shoal, "-H", docker, "rm", app.name, "--volumes", "--yes"]
    subprocess.run(remove, check=True)


def check_copy_under_writes(app: DatabaseApp) -> None:
    engine = app.engine
    app.ask(engine.fill)
    content = app.ask(engine.content)
    app.keep_writing()
    before = eventually(lambda: int(app.ask(engine.counters)[0]), lambda found: found > 0)

    app.back_up()
    after = int(app.ask(engine.counters)[0])
    eventually(lambda: int(app.ask(engine.counters)[0]), lambda found: found > after)
    app.inside(f"touch {engine.path}/later")
    app.restore()

    first, second = map(int, app.ask(engine.counters))
    assert before < after
    assert before <= first == second <= after
    assert app.ask(engine.content) == content != []
    assert "later" not in app.inside(f"ls {engine.path}")


# Each engine must tell its files from the others in a project's folder. The kind of volume
# matters only for the way of the backup: a dump, or a copy of the files.
@pytest.mark.parametrize(
    ("name", "layout"),
    [
        *((name, "project-folder") for name in ENGINES),
        ("postgres", "named-volume"),
        ("postgres", "volume-of-image"),
        ("sqlite", "named-volume"),
        ("sqlite", "volume-of-image"),
    ],
)
def test_database_under_writes_is_restored_exactly(
    app: DatabaseApp, name: str, layout: str
) -> None:
    engine, has_strays = ENGINES[name], layout == "project-folder"
    if has_strays:
        (app.directory / "data").mkdir()
        (app.directory / "data/.gitkeep").touch()
    app.deploy(engine, LAYOUTS[layout], **(engine.nested if has_strays else {}))
    if has_strays:
        app.ask(engine.ping)
        app.inside(f"cd {engine.path}; mkdir exports; echo 1 >exports/a.csv")

    check_copy_under_writes(app)

    if has_strays:
        assert app.inside(f"cd {engine.path}; cat .gitkeep exports/a.csv") == "1"


@pytest.mark.parametrize("name", ENGINES)
def test_damaged_backup_fails_its_restore_test(app: DatabaseApp, name: str) -> None:
    app.deploy(engine := ENGINES[name])
    app.ask(engine.fill)
    app.back_up()
    assert "passed" in app.test_restore()

    app.damage_backup()

    assert re.search(f"failed: .*{engine.error}", app.test_restore(status=1))


def test_redis_that_sends_no_file_is_restored_exactly(app: DatabaseApp) -> None:
    app.deploy(engines.REDIS, command=["redis-server", "--rename-command", "SYNC", ""])
    check_copy_under_writes(app)


def test_redis_with_its_own_file_name_keeps_a_users_copy(app: DatabaseApp) -> None:
    app.deploy(engines.REDIS, command="redis-server --dbfilename shop.rdb")
    app.inside("redis-cli -e SAVE; cp /data/shop.rdb /data/monday.rdb")

    check_copy_under_writes(app)

    assert app.inside("ls /data").split() == ["monday.rdb", "shop.rdb"]


def test_database_deep_in_its_volume_is_dumped(app: DatabaseApp) -> None:
    variables = {"POSTGRES_HOST_AUTH_METHOD": "trust", "PGDATA": f"{PGDATA}/a/b/c/d/e"}
    app.deploy(engines.POSTGRES, environment=variables)

    check_copy_under_writes(app)

    assert " dump " in app.back_up()
    assert "PostgreSQL started, with tables: 3" in app.test_restore()


def test_copy_of_a_database_in_another_volume_of_its_server_is_saved_as_files(
    app: DatabaseApp,
) -> None:
    app.deploy(engines.POSTGRES, "", volumes=["data:/copies"])
    app.ask(engines.POSTGRES.fill)
    app.inside("pg_basebackup -U postgres --checkpoint=fast --no-sync -D /copies/monday")

    assert re.search(r"_data m1 [^_]* files ", app.back_up())


def test_postgres_view_calls_the_same_function_after_a_restore(app: DatabaseApp) -> None:
    app.deploy(engines.POSTGRES)
    app.ask(
        "CREATE TABLE t AS SELECT ARRAY[7] AS a; CREATE VIEW v AS SELECT cardinality(a) FROM t;"
        " CREATE FUNCTION public.cardinality(int[]) RETURNS int RETURN 99"
    )
    app.back_up()
    app.restore()

    assert app.ask("SELECT * FROM v") == ["1"]


def test_postgres_database_that_accepts_no_connections_is_a_doubt(app: DatabaseApp) -> None:
    app.deploy(engines.POSTGRES)
    app.ask("CREATE DATABASE archive ALLOW_CONNECTIONS false")

    assert "accept no connections: archive" in app.back_up(status=1)


@pytest.mark.parametrize("name", ["mariadb", "mysql"])
def test_float_that_changes_as_the_dump_begins_is_a_doubt(app: DatabaseApp, name: str) -> None:
    app.deploy(engine := ENGINES[name])
    app.ask(engine.fill + "; DROP TRIGGER IF EXISTS spoil")
    dumper = "mariadb-dump" if name == "mariadb" else "mysqldump"

    app.write_after(dumper, "--events", "INSERT INTO kept VALUES (0, 7654321)")
    app.back_up()

    app.write_after(dumper, "--events", "UPDATE kept SET f = 2345678 WHERE id = 1")
    assert "a FLOAT of `shop`.`kept` changed" in app.back_up(status=1)


def test_mysql_8_without_root_password_loads_into_9_and_runs_no_event(app: DatabaseApp) -> None:
    engine = engines.MYSQL
    variables = {**engine.service["environment"], "MYSQL_ROOT_PASSWORD": "", **ALLOW_EMPTY}
    app.deploy(engine, environment=variables)
    app.ask(engine.fill)
    content = app.ask(engine.content)
    # That setting is off only while a dump is loaded.
    app.ask(
        "CREATE EVENT e ON SCHEDULE EVERY 1 SECOND DO"
        " UPDATE a SET n = 1 WHERE NOT @@automatic_sp_privileges"
    )
    slow_to_load = "SELECT 1 AS n FROM collations a, collations b LIMIT 40000"
    app.inside(
        "mysql -uroot information_schema"
        f" -e 'CREATE DATABASE zoo; CREATE TABLE zoo.t {slow_to_load}'"
    )
    app.back_up()
    images.import_mysql(app.cluster, HOST, images.MYSQL_9)
    app.deploy(engine, environment=variables, image=images.MYSQL_9)

    app.restore()

    assert app.ask("SELECT LEFT(@@version, 1), n FROM a") == ["9", "0"]
    assert app.ask(engine.content) == content
    assert app.inside("mysql -uroot -Ne 'SELECT SUM(n) FROM zoo.t'") == "40000"


def test_mariadb_keeps_the_empty_root_password_of_its_service(app: DatabaseApp) -> None:
    app.deploy(engine := engines.MARIADB)
    app.ask(engine.fill)
    app.back_up()
    app.deploy(
        engine,
        environment={
            **engine.service["environment"],
            "MARIADB_ROOT_PASSWORD": "",
            **ALLOW_EMPTY,
        },
    )

    app.restore()

    app.ask(engine.ping)
    assert app.inside("mariadb -uroot -Ne 'SELECT 1' 2>&1 || true") == "1"


def test_accounts_are_a_doubt_if_an_unknown_root_has_changed_them(app: DatabaseApp) -> None:
    engine = engines.MARIADB
    variables = {**engine.service["environment"], "MARIADB_RANDOM_ROOT_PASSWORD": "1"}
    app.deploy(engine, environment=variables)
    app.ask(engine.fill)
    assert "the dump has no accounts" in app.back_up()

    scripts = "/docker-entrypoint-initdb.d"
    app.inside(f"mkdir {scripts}; echo 'create user reader;' >{scripts}/users.sql")
    assert f"{scripts}/users.sql" in app.back_up(status=1)


def test_standalone_mongodb_is_exact_unless_it_is_written_to(app: DatabaseApp) -> None:
    root = {"MONGO_INITDB_ROOT_USERNAME": "root", "MONGO_INITDB_ROOT_PASSWORD": "it's"}
    app.deploy(engine := engines.MONGODB, command="mongod --quiet", environment=root)
    app.ask(engine.fill)
    content = app.ask(engine.content)
    app.back_up()
    app.restore()
    assert app.ask(engine.content) == content

    for write in ("db.new.insert_one({})", "db.a.insert_one({})", "db.z.drop()"):
        app.write_after("mongodump", "--archive", write)
        assert "written to during the dump" in app.back_up(status=1), write
