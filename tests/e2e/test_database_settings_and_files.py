"""A restored database has its settings and rights, and its volume has its other files."""

import pytest

from shoal.model.errors import ClusterError
from shoal.model.volumes.snapshot_content import DumpFormat
from tests.e2e.images import database_images as images
from tests.e2e.test_database_dumps import PGDATA, bench, shared_bench  # noqa: F401 - fixtures
from tests.e2e.volume_jobs import HOST, Bench

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

CONTENT = """
CREATE SCHEMA shop; CREATE SCHEMA extra; CREATE ROLE app;
CREATE EXTENSION unaccent SCHEMA extra; CREATE EXTENSION earthdistance CASCADE;
ALTER DATABASE postgres SET search_path = shop, public;
ALTER DATABASE postgres SET timezone = 'Asia/Tokyo';
ALTER ROLE app IN DATABASE postgres SET work_mem = '7MB';
REVOKE CONNECT ON DATABASE postgres FROM PUBLIC; GRANT CREATE ON DATABASE postgres TO app;
ALTER SYSTEM SET max_connections = 33;
SET search_path = shop, public, extra;
CREATE FUNCTION plain(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT unaccent($1)';
CREATE FUNCTION loud(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT upper(plain($1))';
CREATE TABLE people (name text, key text GENERATED ALWAYS AS (loud(name)) STORED,
    place earth GENERATED ALWAYS AS (ll_to_earth(length(name), 2)) STORED);
CREATE INDEX ON people (ll_to_earth(length(name), 3));
CREATE TABLE pasted AS VALUES ('-- Dumped by pg_dump '), ('-- Name: a; Type: TABLE; ');
INSERT INTO people VALUES ('né');
"""
STATE = """
SELECT * FROM people; SELECT * FROM pasted; SHOW timezone;
SELECT datname, unnest(datacl)::text FROM pg_database ORDER BY 1, 2;
SELECT setrole::regrole, setconfig FROM pg_db_role_setting ORDER BY 2;
"""
# Like pg_cron, something is always connected to the database that the image creates.
WITH_SESSION = (
    "while sleep 0.2; do psql -h 127.0.0.1 -U postgres shop -c 'SELECT pg_sleep(999)'; done"
    " >/dev/null 2>&1 & exec entrypoint postgres"
)


def sql(bench: Bench, service: str, text: str) -> str:  # noqa: F811
    psql = "psql -h 127.0.0.1 -U postgres -qAt -v ON_ERROR_STOP=1"
    return bench.inside(service, f"{psql} <<'END'\n{text}\nEND")


async def test_postgres_comes_back_with_settings_rights_and_other_files(bench: Bench):  # noqa: F811
    images.import_postgres(bench.cluster, HOST)
    common = ("-ePOSTGRES_PASSWORD=secret", "-ePOSTGRES_DB=shop")
    nested = (f"-ePGDATA={PGDATA}/pgdata", images.POSTGRES, "sh", "-c", WITH_SESSION)
    bench.create("exact", PGDATA, *common, *nested)
    sql(bench, "exact", CONTENT)
    bench.inside(
        "exact",
        f"cd {PGDATA}; touch .gitkeep; mkdir pgdata/exports; echo 1 >pgdata/exports/a.csv;"
        " echo 'host all app 10.0.0.0/8 reject' >>pgdata/pg_hba.conf",
    )
    state = sql(bench, "exact", STATE)

    saved = await bench.back_up("exact")
    bench.inside("exact", f"cd {PGDATA}; rm -r .gitkeep pgdata/exports; touch later")
    warnings = await bench.restore(saved, "exact")

    assert (saved.content.format, saved.warnings) == (DumpFormat.POSTGRES, ())
    (warning,) = (warning for warning in warnings if "ANALYZE" not in warning)
    assert "loaded only with a search_path" in warning
    assert sql(bench, "exact", STATE) == state
    assert sql(bench, "exact", "SHOW max_connections") == "33"
    shown = f"cd {PGDATA}; ls -A; cat pgdata/exports/a.csv; tail -n 1 pgdata/pg_hba.conf"
    assert bench.inside("exact", shown).splitlines() == [
        *(".gitkeep", "pgdata", "1", "host all app 10.0.0.0/8 reject")
    ]

    # In another layout, initdb refuses the directory with `.gitkeep`.
    bench.create("flat", PGDATA, *common, images.POSTGRES, replicas=0)
    warnings = await bench.restore(saved, "flat")

    assert sql(bench, "flat", STATE) == state
    assert "the backup's postgresql.auto.conf does not fit" in "".join(warnings)
    bench.inside("flat", f"cd {PGDATA}; ls .gitkeep exports/a.csv pg_hba.conf.from-backup")


async def test_settings_that_do_not_fit_the_service_are_set_aside(bench: Bench):  # noqa: F811
    images.import_postgres(bench.cluster, HOST)
    bench.create("open", PGDATA, "-ePOSTGRES_HOST_AUTH_METHOD=trust", images.POSTGRES)
    bench.docker("tag", images.POSTGRES, "postgres:other")
    bench.create("closed", PGDATA, "-ePOSTGRES_PASSWORD=a", "postgres:other", replicas=0)
    sql(bench, "open", "CREATE TABLE notes AS SELECT 1 AS id")

    (warning,) = await bench.restore(await bench.back_up("open"), "closed")

    assert "compare pg_hba.conf.from-backup" in warning
    assert bench.inside("closed", f"tail -n 1 {PGDATA}/pg_hba.conf").endswith("scram-sha-256")

    bench.inside("open", f"echo 'removed_setting = 1' >>{PGDATA}/postgresql.conf")
    warnings = await bench.restore(await bench.back_up("open"), "closed")

    assert "removed_setting" in warnings[0]
    assert sql(bench, "closed", "SELECT id FROM notes") == "1"

    sql(
        bench,
        "open",
        "CREATE FUNCTION ok() RETURNS bool RETURN true; ALTER TABLE notes ADD CHECK (ok());"
        " CREATE OR REPLACE FUNCTION ok() RETURNS bool RETURN false",
    )
    with pytest.raises(ClusterError, match=r"made by postgres:15\) .*ERROR: new row"):
        await bench.restore(await bench.back_up("open"), "closed")
    bench.docker("rmi", "--force", "postgres:other")


async def test_redis_loads_its_dump_with_the_configuration_in_its_volume(bench: Bench):  # noqa: F811
    images.import_redis(bench.cluster, HOST)
    configure = ("run", "--rm", "-v", "cache:/v", "busybox", "sh", "-c")
    bench.docker(*configure, "printf 'port 7000\\nrepl-diskless-sync-delay 0\\n' >/v/r.conf")
    bench.create("cache", "/data", images.REDIS, "redis-server", "/data/r.conf")
    bench.inside("cache", "redis-cli -e -p 7000 SET cart 3")

    saved = await bench.back_up("cache")
    warnings = await bench.restore(saved, "cache")

    assert (saved.content.format, saved.warnings, warnings) == (DumpFormat.REDIS, (), ())
    assert bench.inside("cache", "redis-cli -e -p 7000 GET cart") == "3"


async def test_mariadb_gets_back_a_folder_in_its_data_directory(bench: Bench):  # noqa: F811
    images.import_mariadb(bench.cluster, HOST)
    env = ("-eMARIADB_USER=app", "-eMARIADB_DATABASE=shop", "-eMARIADB_ROOT_PASSWORD=r")
    bench.create("maria", "/var/lib/mysql", *env, "-eMARIADB_PASSWORD=a", images.MARIADB)
    ask = "mariadb -h127.0.0.1 -uapp -pa -N shop -e"
    bench.inside("maria", f"{ask} 'CREATE TABLE notes SELECT 7 AS id'")
    bench.inside("maria", "cd /var/lib/mysql; mkdir exports; echo 1 >exports/a.csv")

    saved = await bench.back_up("maria")
    await bench.restore(saved, "maria")

    assert saved.content.format is DumpFormat.MYSQL
    assert saved.size < 8 << 20  # none of InnoDB's files
    shown = f"{ask} 'SELECT id FROM notes'; cat /var/lib/mysql/exports/a.csv"
    assert bench.inside("maria", shown).split() == ["7", "1"]
    bench.inside("maria", "healthcheck.sh")
