"""Dumps of PostgreSQL restore with supervisors, role grants, extensions and unusual images."""

import json
import re

import pytest

from tests.e2e.images import postgres_variants as variants
from tests.e2e.images.database_engines import POSTGRES, DatabaseApp, Engine
from tests.e2e.test_exact_copies import app, scheduled  # noqa: F401 - fixtures
from tests.e2e.volume_jobs import HOST
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

NOTES = "CREATE TABLE notes AS SELECT 1 AS n"
GRANTS = """
    CREATE ROLE app LOGIN CREATEROLE; CREATE ROLE guest NOINHERIT; SET ROLE app;
    CREATE ROLE tenant; GRANT tenant TO app, guest"""
RIGHTS = """
    SELECT pg_has_role(name, 'tenant', 'SET'), pg_has_role(name, 'tenant', 'USAGE')
    FROM unnest(ARRAY['app', 'guest']) name"""
ADDED_FUNCTION = """
    CREATE FUNCTION add_api() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
        IF EXISTS (SELECT FROM pg_event_trigger_ddl_commands()
            WHERE object_identity = 'public.moddatetime()')
        THEN CREATE FUNCTION api.ask() RETURNS text LANGUAGE sql AS $f$SELECT 'a\\$b`'$f$;
        END IF;
    END $$;
    CREATE EVENT TRIGGER add_api ON ddl_command_end EXECUTE FUNCTION add_api();
    CREATE EXTENSION moddatetime; GRANT EXECUTE ON FUNCTION api.ask TO anon"""


@pytest.fixture
def db(app: DatabaseApp) -> DatabaseApp:  # noqa: F811
    return app


def upgrade(db: DatabaseApp, engine: Engine) -> str:
    engine.import_image(db.cluster, HOST)
    project = json.loads((file := db.directory / "compose.yaml").read_text())
    project["services"]["db"] |= engine.service
    file.write_text(json.dumps(project))
    return db.shoal("deploy", "--upgrade-data", "--yes", "-f", str(file))


def deploy_patroni(db: DatabaseApp, scope: str, /, **volumes: str) -> None:
    """Deploy etcd, and a member for each of `volumes`."""
    db.engine = variants.PATRONI
    common = {"image": db.engine.service["image"], "pull_policy": "never"}
    etcd = "etcd --data-dir=/tmp/etcd --listen-client-urls=http://0.0.0.0:2379"
    services = {"etcd": {"entrypoint": f"{etcd} --advertise-client-urls=http://etcd:2379"}}
    settings = {
        "bootstrap": {"dcs": {"loop_wait": 2}},
        "postgresql": {
            "pg_hba": ["host all all all md5", "host replication all all md5"],
            "parameters": {"unix_socket_directories": "..", "jit": "off"},
            "pgpass": "/tmp/pgpass",
        },
    }
    for name, volume in volumes.items():
        env = f"""SCOPE={scope} NAME={name} ETCD3_HOSTS=etcd:2379
            RESTAPI_LISTEN=0.0.0.0:8008 RESTAPI_CONNECT_ADDRESS={name}:8008
            POSTGRESQL_LISTEN=0.0.0.0:5432 POSTGRESQL_CONNECT_ADDRESS={name}:5432
            POSTGRESQL_DATA_DIR={variants.DATA}/patroni
            SUPERUSER_USERNAME=admin SUPERUSER_PASSWORD=admin-word
            REPLICATION_USERNAME=copier REPLICATION_PASSWORD=copier-word"""
        services[name] = {
            "entrypoint": ["sh", "-c", "umask 077; exec patroni /patroni.yml"],
            "environment": [f"PATRONI_{entry}" for entry in env.split()],
            "configs": ["patroni.yml"],
            "healthcheck": {
                "test": "pg_isready -h 127.0.0.1",
                "start_period": "3m",
                "start_interval": "1s",
            },
            "volumes": [f"{volume}:{variants.DATA}"],
        }
    project = {
        "name": db.name,
        "services": {name: common | keys for name, keys in services.items()},
        "volumes": {volume: {} for volume in volumes.values()},
        "configs": {"patroni.yml": {"content": json.dumps(settings)}},
    }
    (file := db.directory / "compose.yaml").write_text(json.dumps(project))
    db.shoal("deploy", "--yes", "-f", str(file))


def test_patroni_runs_on_a_restored_dump_after_the_advised_steps(db):
    variants.PATRONI.import_image(db.cluster, HOST)
    deploy_patroni(db, "old", db="data")
    db.ask(NOTES)
    assert "Patroni starts only with a new scope" in db.back_up()
    assert "rows: 1" in db.test_restore()
    db.ask("DROP TABLE notes")
    db.inside(f"rm -r {variants.DATA}/patroni")  # only the backup now knows this directory

    said = db.shoal("app", "restore", db.name, "--yes", "--no-backup", status=1)

    assert "Waiting for the server in a temporary db" in said
    assert "set PATRONI_SCOPE to a new name" in " ".join(said.split())
    deploy_patroni(db, "new", db="data")
    assert db.ask("INSERT INTO notes VALUES (2); TABLE notes") == ["1", "2"]
    deploy_patroni(db, "new", db="data", second="empty")
    eventually(
        lambda: "streaming" in db.ask("SELECT state FROM pg_stat_replication"), bool, 120, 1
    )


@pytest.mark.parametrize("otherwise", ["sleep 1", "exit 1"])
def test_dump_loads_without_a_start_script_that_needs_the_network(db, otherwise):
    script = f"until [ -e /sys/class/net/eth0 ]; do echo no peer; {otherwise}; done"
    entrypoint = ["sh", "-c", f"{script}; exec entrypoint postgres"]
    db.deploy(variants.official(15), entrypoint=entrypoint)
    db.ask(NOTES)
    db.back_up()
    db.ask("DROP TABLE notes")

    said = " ".join(db.restore().split())

    assert "started no server without a network (last output: no peer" in said
    if otherwise == "sleep 1":
        assert "no health check ran" in upgrade(db, variants.official(17))
        assert "Waiting for the server in a temporary" in said
    assert db.ask("TABLE notes") == ["1"]


def test_load_waits_for_a_slow_start_script_that_it_cannot_leave_out(db):
    script = "[ -e /sys/class/net/eth0 ] || sleep 25; exec entrypoint postgres"
    engine = variants.derived(variants.official(15), "slow:1", "RUN rm /usr/bin/docker-entry*")
    db.deploy(engine, entrypoint=["sh", "-c", script])
    db.ask(NOTES)
    db.back_up()
    db.ask("DROP TABLE notes")

    db.restore()

    assert db.ask("TABLE notes") == ["1"]


@pytest.mark.parametrize(("old", "new"), [(13, 17), (17, 18)])
def test_role_grants_survive_an_upgrade_and_a_restore_with_another_superuser(db, old, new):
    db.deploy(variants.official(old))
    db.ask(GRANTS)

    upgrade(db, variants.official(new))
    assert db.ask(RIGHTS) == ["t|t", "t|f"]

    db.back_up()
    db.deploy(variants.official(new, "boss"))
    db.restore()
    assert db.ask(RIGHTS) == ["t|t", "t|f"]


def test_extension_keeps_its_version_in_each_database_if_the_image_has_it(db):
    versions = "SELECT extversion FROM pg_extension WHERE extname = 'hstore'"
    other = """psql -U postgres -d "it's \\$é" -qAtc"""
    db.deploy(POSTGRES)
    db.ask('CREATE DATABASE "it\'s $é"')
    db.ask("CREATE EXTENSION hstore VERSION '1.5'; CREATE EXTENSION \"uuid-ossp\"")
    db.inside(f"""{other} "CREATE EXTENSION hstore VERSION '1.6'" """)
    db.back_up()

    assert "extension" not in db.restore()
    assert (db.ask(versions), db.inside(f'{other} "{versions}"')) == (["1.5"], "1.6")

    db.deploy(variants.WITHOUT_OLD_HSTORE)
    assert "cannot create version 1.5" in " ".join(db.restore().split())
    assert db.ask(versions) == ["1.8"]


def test_timescaledb_that_is_older_than_the_default_of_its_image_is_restored(db):
    db.deploy(variants.TIMESCALE)
    db.ask("CREATE EXTENSION timescaledb")
    db.ask(
        "CREATE TABLE m (at timestamptz NOT NULL); SELECT create_hypertable('m', 'at');"
        " INSERT INTO m VALUES ('2020-01-01'), ('2021-01-01')"
    )
    db.deploy(variants.NEWER_TIMESCALE)
    db.back_up()

    db.restore()

    db.ask("INSERT INTO m VALUES ('2022-01-01')")
    assert db.ask("SELECT count(*) FROM m; SELECT count(*) FROM show_chunks('m')") == ["3", "3"]


def test_supabase_is_restored_with_the_function_that_a_trigger_added_to_an_extension(db):
    db.deploy(variants.SUPABASE)
    db.ask(ADDED_FUNCTION)
    db.back_up()

    said = " ".join(db.restore().split())

    assert "function api.ask() was added to extension" in said
    assert "without the command" not in said
    assert db.ask("SELECT api.ask()") == ["a\\$b`"]


def test_immich_is_restored_with_the_account_of_its_own_variables(db):
    state = "TABLE notes; SELECT rolpassword FROM pg_authid WHERE rolcanlogin"
    db.deploy(variants.IMMICH)
    before = db.ask(f"{NOTES}; {state}")
    db.back_up()
    db.ask("DROP TABLE notes")

    assert "without the command" not in db.restore()
    assert db.ask(state) == before


def test_backup_advises_a_reindex_until_the_collation_version_is_refreshed(db):
    db.deploy(POSTGRES)
    db.ask("CREATE DATABASE \"A b\" TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'de'")
    db.ask("UPDATE pg_database SET datcollversion = '1.0' WHERE datname = 'A b'")

    advice = re.search("run `(.*)`, .* in psql: (.*VERSION;)", db.back_up())

    db.inside(advice[1])
    db.ask(advice[2])
    assert "collation" not in db.back_up()


def test_dump_skips_a_database_whose_drop_was_interrupted(db):
    db.deploy(POSTGRES)
    db.ask("CREATE DATABASE dropped")
    db.ask("UPDATE pg_database SET datconnlimit = -2 WHERE datname = 'dropped'")

    assert "lacks" not in db.back_up()
    assert b"cluster dump complete" in db._restic("dump", "latest", "/dump.sql")
