"""`shoal deploy --upgrade-data` with real PostgreSQL, the way back, and the advised reindex."""

import os
import re
import shlex
import subprocess

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.images.database_images import import_postgres
from tests.e2e.small_disk import small_disk
from tests.e2e.upgraded_database import HOME, UPGRADE, Shop

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(1200)]

BACK = ("rollback", "shop", "--with-data", "--yes")
WRITE, WRITES = "INSERT INTO writes DEFAULT VALUES", "SELECT count(*) FROM writes"
INDEX_FILE = "SELECT pg_relation_filenode('orders_pkey')"
OUTDATED = """SELECT count(*) FROM pg_database WHERE datallowconn
    AND datcollversion IS DISTINCT FROM pg_database_collation_actual_version(oid)"""


@pytest.fixture(scope="module")
def node():
    found = Cluster(f"pgu{os.getpid() % 100000}")
    try:
        found.up(1, 0)
        for major in (17, 18):
            import_postgres(found, "m1", f"postgres:{major}")
        yield found
    finally:
        found.sandbox("down")


@pytest.fixture
def shop(node, tmp_path):
    yield (found := Shop(node, tmp_path))
    found.remove()
    found.await_no_leftovers()


def test_upgrade_to_new_mount_path_keeps_content_and_old_files(shop):
    content = shop.create(17)
    shop.declare(18)
    sizes = r"second copy of volume shop_data needs about [\d.]+ MB of room, and the disk of"
    assert re.search(sizes, shop.shoal(*UPGRADE, "--dry-run"))
    assert "tables: 3, rows: 501, roles: 3, extensions: 2" in shop.shoal(*UPGRADE)
    assert (shop.major, shop.content) == (18, content)
    assert shop.as_user("SELECT count(*) FROM orders") == "500"
    assert re.search(r"shop_data\.pg17 .*outdated", shop.shoal("volume", "ls", "--no-size"))

    shop.sql(WRITE)
    assert "--with-data" in shop.shoal("rollback", "shop", "--yes", status=1)
    assert "are given up" in (output := shop.shoal(*BACK))
    assert "may not be able to read the current data" not in output
    assert (shop.major, shop.content, shop.sql(WRITES)) == (17, content, "0")
    assert shop.volumes == ["shop_data", "shop_data.pg18"]


@pytest.mark.slow
def test_each_of_two_upgrades_can_be_undone_and_redone(shop):
    import_postgres(shop.cluster, "m1", "postgres:13")
    shop.env["POSTGRES_INITDB_ARGS"] += " --auth-local=md5"
    content = shop.create(13)
    for major in (17, 18):
        shop.declare(major)
        shop.shoal(*UPGRADE)
        shop.sql(WRITE)
        shop.as_user(f"CREATE TABLE in_public_{major} ()")
    assert "no data is upgraded" in shop.shoal(*UPGRADE)
    assert shop.cluster.run("m1", "service", "rollback", "-d", "shop_db").returncode
    assert "--with-data" in shop.shoal("volume", "use", "shop_data.pg13", status=1)
    shop.cluster.docker("m1", "volume", "prune", "--force")
    for version, major in ((1, 13), (3, 18), (2, 17)):
        shop.shoal("rollback", "shop", str(version), "--with-data", "--yes")
        assert (shop.major, shop.content, shop.sql(WRITES)) == (
            major,
            content,
            str(version - 1),
        )

    shop.shoal("volume", "rm", "shop_data.pg13", "--yes")
    refusal = shop.shoal("rollback", "shop", "1", "--with-data", "--yes", status=1)
    assert "PostgreSQL 13" in refusal
    assert shop.major == 17


@pytest.mark.slow
def test_schema_public_keeps_owner_and_rights_across_version_15(shop):
    changes = {
        "untouched": "",
        "recreated": """DROP SCHEMA public; CREATE SCHEMA public AUTHORIZATION "O'Neil";""",
        "locked": "DROP SCHEMA public; CREATE SCHEMA public;",
        "granted": "REVOKE ALL ON SCHEMA public FROM PUBLIC;"
        " GRANT CREATE ON SCHEMA public TO readers;",
        "audited": "CREATE TABLE log (); CREATE FUNCTION note() RETURNS event_trigger"
        " LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.log DEFAULT VALUES; END';"
        " CREATE EVENT TRIGGER audit ON ddl_command_end EXECUTE FUNCTION note();",
    }
    rights = (
        "SELECT current_database(), nspowner::regrole,"
        " has_schema_privilege('O''Neil', oid, 'USAGE'),"
        " has_schema_privilege('O''Neil', oid, 'CREATE')"
        " FROM pg_namespace WHERE nspname = 'public';"
    )
    read = "".join(f"\\connect {name}\n{rights}\n" for name in changes)
    import_postgres(shop.cluster, "m1", "postgres:13")
    shop.create(13)
    for name, change in (*changes.items(), ("dropped", "DROP SCHEMA public;")):
        shop.sql(f"CREATE DATABASE {name};\n\\connect {name}\n{change}")
    before = shop.sql(read)
    shop.declare(17)
    shop.shoal(*UPGRADE)
    assert (shop.major, shop.sql(read)) == (17, before)


@pytest.mark.slow
def test_failed_upgrades_leave_old_version_running(shop):
    import_postgres(shop.cluster, "m1", "postgres:13")
    content = shop.create(13)

    def fails(reason: str, **changes) -> None:
        shop.declare(17, **changes)
        output = shop.shoal(*UPGRADE, status=1)
        assert reason in output, output
        assert (shop.major, shop.volumes) == (13, ["shop_data"])
        shop.await_no_leftovers()

    for cause, reason, remedy in (
        ("CREATE EXTENSION adminpack", "adminpack", "DROP EXTENSION adminpack"),
        (
            "ALTER SYSTEM SET vacuum_defer_cleanup_age = 1",
            "vacuum_defer_cleanup_age",
            "ALTER SYSTEM RESET vacuum_defer_cleanup_age",
        ),
        ("CREATE DATABASE shut ALLOW_CONNECTIONS false", "shut", "DROP DATABASE shut"),
    ):
        shop.sql(cause)
        fails(reason)
        shop.sql(remedy)
    fails("boss before, other now", environment=shop.env | {"POSTGRES_USER": "other"})
    fails("unhealthy", healthcheck={"test": "false"})
    assert shop.content == content


@pytest.mark.slow
def test_project_folder_with_other_files_and_changed_password_is_upgraded(shop):
    shop.source = "./pgdata"
    shop.env["PGDATA"] = f"{HOME}/data/main"
    shop.create(17)
    shop.sql("ALTER ROLE boss PASSWORD 'changed'")
    shop.inside("sh", "-c", "echo kept >$PGDATA/../notes; echo too >$PGDATA/server.crt")
    content = shop.content
    del shop.env["PGDATA"]
    shop.declare(18)
    shop.shoal(*UPGRADE)
    assert (shop.major, shop.content) == (18, content)
    assert shop.inside("sh", "-c", f"cat {HOME}/notes $PGDATA/server.crt") == "kept\ntoo"


@pytest.mark.slow
def test_new_server_that_fails_after_swap_is_not_rolled_back_by_itself(shop):
    content = shop.create(17)
    without_network = "pg_isready -h 127.0.0.1 && ! test -e /sys/class/net/eth0"
    shop.declare(18, healthcheck={"test": without_network, "interval": "1s"})
    failure = shop.shoal(*UPGRADE, "--timeout", "30s", status=1)  # it may be migrating
    assert "shoal rollback shop 1 --with-data" in failure
    assert "postgres:18" in shop.cluster.docker("m1", "service", "ls")
    shop.shoal(*BACK)
    assert (shop.major, shop.content) == (17, content)


@pytest.mark.slow
def test_printed_command_rebuilds_indexes_and_ends_the_version_mismatch(shop):
    content = shop.create(17)
    for debian in (12, 13):
        dockerfile = f"FROM postgres:17\nENV PG_VERSION=17.9-1.pgdg{debian}+1\n"
        shop.cluster.docker("m1", "build", "-t", f"on-debian:{debian}", "-", stdin=dockerfile)
        shop.declare(17, image=f"on-debian:{debian}")
        output = shop.shoal("deploy", "--accept", "database-version")
    # Both images have the same C library, so record the version of another one.
    shop.sql("UPDATE pg_database SET datcollversion = '2.0' WHERE datallowconn")
    assert shop.sql(OUTDATED) == "4"
    earlier = shop.sql(INDEX_FILE)

    shop.shoal(*shlex.split(re.search(r"`shoal (exec .*)`", output)[1]))

    assert shop.sql(INDEX_FILE) != earlier
    assert (shop.sql(OUTDATED), shop.content) == ("0", content)
    shop.sql("CREATE DATABASE from_template")


@pytest.mark.slow
def test_rollback_takes_old_files_and_restores_other_volumes_from_backup(
    shop, tmp_path_factory
):
    script = "trap 'touch /uploads/at-stop; exit' TERM; sleep 9999 & wait"
    web = {"image": "postgres:17", "entrypoint": ["sh", "-c", script], "stop_signal": "SIGTERM"}
    shop.others["web"] = web | {"volumes": ["uploads:/uploads"]}
    content = shop.create(17)
    shop.inside("touch", "/uploads/early", service="web")
    place, host = tmp_path_factory.mktemp("backups"), shop.cluster.hosts["m1"]["docker_host"]
    schedule = ("backup", "schedule", "@yearly", f"--to={place}", "--volumes")
    env = os.environ | {"SHOAL_BACKUP_PASSPHRASE": "a passphrase for tests"}
    subprocess.run([*shop.cluster.shoal, "-H", host, *schedule], env=env, check=True)
    shop.shoal("app", "backup", "shop")
    shop.declare(18)
    shop.shoal(*UPGRADE)
    shop.sql(WRITE)
    shop.inside("touch", "/uploads/late", service="web")
    shop.shoal("app", "backup", "shop")

    def state() -> tuple:
        files = shop.inside("ls", "/uploads", service="web").split()
        return shop.major, shop.content, shop.sql(WRITES), files

    output = shop.shoal(*BACK)
    assert state() == (17, content, "0", ["at-stop", "early"]), output
    shop.shoal(
        *re.findall(r"shoal (rollback shop .*--backup [\w-]+)", output)[-1].split(), "--yes"
    )
    assert state() == (18, content, "1", ["at-stop", "early", "late"])
    shop.shoal("backup", "schedule", "--no-volumes")


@pytest.mark.slow
@pytest.mark.usefixtures("images")
def test_upgrade_on_full_disk_leaves_old_version_running(tmp_path):
    with small_disk(0, megabytes=1800) as hosts:
        for major in (17, 18):
            import_postgres(hosts, "m1", f"postgres:{major}")
        shop = Shop(hosts, tmp_path)
        content, running = shop.create(17), hosts.containers()
        shop.declare(18)
        hosts.leave_free(40 << 20)
        assert "no room" in shop.shoal(*UPGRADE, status=1)
        assert hosts.containers() == running

        hosts.leave_free(200 << 20)
        grows_in_load = "SELECT repeat('x', 1000) FROM writes, generate_series(1, 500000)"
        shop.sql(f"CREATE MATERIALIZED VIEW big AS {grows_in_load}; {WRITE}")
        output = shop.shoal(*UPGRADE, status=1)
        assert re.search(r"(?s)Loading the dump.*not changed: .*(no room|No space)", output)
        assert (shop.major, shop.content, shop.volumes) == (17, content, ["shop_data"])
        shop.await_no_leftovers()
