"""The dump of a cluster's member loads without its peers, and the restored service starts."""

import json
import shutil

import pytest

from tests.e2e.cluster import ROOT
from tests.e2e.images import database_engines as engines
from tests.e2e.images import database_images as images
from tests.e2e.images.database_engines import DatabaseApp
from tests.e2e.test_exact_copies import app, scheduled  # noqa: F401 - fixtures
from tests.e2e.volume_jobs import HOST
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

GALERA = """[mysqld]
wsrep_on=ON
wsrep_provider=/usr/lib/galera/libgalera_smm.so
wsrep_cluster_address=gcomm://db,first
wsrep_provider_options=gcache.size=16M
binlog_format=ROW
"""
REPLICA_SET = """net:
  port: 27017
replication:
  # the same on all members
  replSetName: rs

  oplogSizeMB: 1
systemLog:
  quiet: true
"""
STANDBY = """#!/bin/sh -e
if [ ! -s $PGDATA/PG_VERSION ]; then
    until pg_basebackup -h first -U postgres -R -c fast -D $PGDATA; do sleep 1; done
fi
exec entrypoint postgres
"""


def deploy(app: DatabaseApp, engine, db: dict, first: dict | None = None, **files: str) -> None:  # noqa: F811
    """Deploy the services `db` and `first`, with `files` as configs in /etc."""
    app.engine = engine
    engine.import_image(app.cluster, HOST)
    configs = [{"source": n, "target": f"/etc/{n}", "mode": 0o555} for n in files]
    services = {
        name: {
            **engine.service,
            "pull_policy": "never",
            "configs": configs,
            "volumes": [f"{name}:{engine.path}"],
            **keys,
        }
        for name, keys in (("db", db), ("first", first))
        if keys is not None
    }
    project = {
        "name": app.name,
        "services": services,
        "volumes": {name: {} for name in services},
        "configs": {name: {"content": text.replace("$", "$$")} for name, text in files.items()},
    }
    (file := app.directory / "compose.yaml").write_text(json.dumps(project))
    app.shoal("deploy", "--yes", "-f", str(file))


def test_galera_cluster_starts_again_from_its_restored_members(app):  # noqa: F811
    engine = engines.MARIADB._replace(import_image=images.import_galera)
    server = "exec entrypoint mariadbd --defaults-extra-file=/etc/galera --wsrep-node-address="
    health = {"test": ["CMD", "healthcheck.sh"], "interval": "3s", "start_period": "5m"}
    first = {
        "command": ["sh", "-c", f"{server}first --wsrep-new-cluster"],
        "healthcheck": health,
    }
    db = {
        "command": ["sh", "-c", f"{server}db"],
        "depends_on": {"first": {"condition": "service_healthy"}},
    }
    app.cluster.run(HOST, "rmi", "-f", images.MARIADB)  # another test's has no Galera
    deploy(app, engine, db, first, galera=GALERA)
    app.ask("CREATE TABLE t (n int PRIMARY KEY); INSERT INTO t VALUES (1)")
    app.back_up()
    app.ask("INSERT INTO t VALUES (2)")

    said = app.restore()

    assert "may disagree" in said
    assert "`mariadb-dump`" in said
    size = "SHOW STATUS LIKE 'wsrep_cluster_size'"
    eventually(lambda: app.ask(size), lambda found: found[1:] == ["2"], 180)
    assert app.ask("INSERT INTO t VALUES (3); SELECT n FROM t") == ["1", "3"]


def test_galera_example_passes_its_restore_test_and_starts_after_a_restore(app):  # noqa: F811
    app.cluster.run(HOST, "rmi", "-f", images.MARIADB)
    images.import_galera(app.cluster, HOST)
    app.engine = engines.MARIADB._replace(client="mariadb -h127.0.0.1 -uapp -pword -N app -e")
    folder = shutil.copytree(ROOT / "deploy/examples/galera", app.directory / "galera")
    text = (file := folder / "compose.yaml").read_text().replace("${PASSWORD:?}", "word")
    file.write_text(text.replace("  restart:", "  pull_policy: never\n  restart:"))
    app.shoal("deploy", "--yes", "-p", app.name, "-f", str(file))

    def ask(member: str, text: str) -> list[str]:
        task = app.cluster.docker(HOST, "ps", "-q", f"--filter=name={app.name}_{member}")
        return app.cluster.docker(HOST, "exec", task, *app.engine.client.split(), text).split()

    ask("db1", "CREATE TABLE t (n int PRIMARY KEY); INSERT INTO t VALUES (1)")
    app.back_up()
    ask("db1", "INSERT INTO t VALUES (2)")

    assert "rows: 1" in app.shoal("app", "test-restore", app.name, "--volume=db2")
    app.restore()

    assert ask("db3", "INSERT INTO t VALUES (3); SELECT n FROM t") == ["1", "3"]


def test_dump_of_a_read_only_mysql_replica_loads(app):  # noqa: F811
    deploy(app, engines.MYSQL, {})
    app.ask("CREATE TABLE t (n int PRIMARY KEY); INSERT INTO t VALUES (1)")
    app.back_up()
    app.ask("INSERT INTO t VALUES (2)")
    settings = "[mysqld]\nsuper_read_only=ON\ngtid_mode=ON\nenforce_gtid_consistency=ON\n"
    db = {"command": "mysqld --defaults-extra-file=/etc/replica"}
    deploy(app, engines.MYSQL, db, replica=settings)

    app.restore()

    assert app.ask("SELECT n, @@super_read_only FROM t") == ["1", "1"]


def test_mongodb_with_its_replica_set_in_a_file_is_restored(app):  # noqa: F811
    deploy(app, engines.MONGODB, {"command": "mongod -f /etc/mongod"}, mongod=REPLICA_SET)
    app.ask("db.t.insert_one({'n': 1})")
    app.back_up()
    app.ask("db.t.insert_one({'n': 2})")

    app.restore()

    assert app.ask("print(*db.t.distinct('n'))") == ["1"]


def test_redis_replica_that_serves_no_stale_data_passes_its_restore_test(app):  # noqa: F811
    settings = "replicaof first 6379\nreplica-serve-stale-data no\nrepl-diskless-sync-delay 0\n"
    deploy(
        app, engines.REDIS, {"command": "redis-server /etc/r.conf"}, {}, **{"r.conf": settings}
    )
    app.inside("redis-cli -e -h first SET kept precious")
    eventually(lambda: app.inside("redis-cli GET kept"), lambda found: found == "precious", 60)
    app.back_up()

    assert app.test_restore().count("keys: 1") == 2


def test_postgres_standby_is_restored_without_its_primary(app):  # noqa: F811
    allow = "CREATE TABLE t AS SELECT 1 AS n; COPY (SELECT 1) TO PROGRAM"
    allow += " 'echo host replication all all trust >>pg_hba.conf'; SELECT pg_reload_conf()"
    first = {"environment": {"POSTGRES_PASSWORD": "secret"}}
    deploy(app, engines.POSTGRES, None, first)
    primary = app.cluster.docker(HOST, "ps", "-q", f"--filter=name={app.name}_first")
    psql = ("exec", primary, "psql", "-h127.0.0.1", "-Upostgres", "-c", allow)
    eventually(lambda: app.cluster.run(HOST, *psql), lambda done: not done.returncode, 120, 1)
    db = {"entrypoint": ["/etc/standby"], "environment": {}}
    deploy(app, engines.POSTGRES, db, first, standby=STANDBY)
    password = "SELECT rolpassword FROM pg_authid WHERE rolname = 'postgres'"
    before = app.ask(password)
    app.back_up()

    assert app.test_restore().count("rows: 1") == 2
    said = app.shoal("app", "restore", app.name, "--volume=db", "--yes", "--no-backup")

    assert "db was a standby, and its restored database follows no primary" in said
    assert app.ask(f"SELECT n FROM t; {password}") == ["1", *before]


def test_file_that_is_saved_beside_a_database_during_its_dump_is_restored(app):  # noqa: F811
    app.deploy(engines.POSTGRES, **engines.POSTGRES.nested)
    app.ask("SELECT 1")
    uploads = f"{engines.POSTGRES.path}/uploads"
    app.inside(f"mkdir {uploads}")
    app.write_after("pg_dumpall", "--no-password", f"COPY (SELECT 1) TO '{uploads}/late'")
    app.inside(f"chmod 777 {uploads}")
    app.back_up()
    app.inside(f"rm {uploads}/late")
    assert b"PostgreSQL database" in app._restic("dump", "latest", "/dump.sql")

    app.restore()

    assert app.inside(f"ls {uploads}") == "late"
