"""An app with a real PostgreSQL that has what a major upgrade could lose."""

import json
from pathlib import Path

from tests.e2e.cluster import Cluster
from tests.e2e.test_deploy import Folder
from tests.polling import eventually

HOME = "/var/lib/postgresql"
UPGRADE = ("deploy", "--upgrade-data")
_INIT = "CREATE ROLE readers; CREATE TABLE writes (id serial);"
_FILL = r"""
SET password_encryption = 'md5';
CREATE ROLE "O'Neil" LOGIN PASSWORD 'legacy' IN ROLE readers;
ALTER ROLE "O'Neil" SET statement_timeout = '1h';
ALTER SYSTEM SET work_mem = '7MB'; SELECT pg_reload_conf();
CREATE EXTENSION hstore;
CREATE TABLE orders (id serial PRIMARY KEY, tags hstore);
INSERT INTO orders (tags) SELECT hstore('n', n::text) FROM generate_series(1, 500) n;
CREATE MATERIALIZED VIEW stale AS SELECT * FROM writes;
GRANT SELECT ON orders TO readers;
SELECT lo_from_bytea(4711, 'blob');
CREATE DATABASE "zweite $HOME's";
\connect "zweite $HOME's"
CREATE UNLOGGED TABLE "Grüße %s" AS SELECT 'hallo' AS word;
"""
_READ = r"""
SELECT count(*), sum((tags -> 'n')::int), lo_get(4711), current_setting('work_mem') FROM orders;
SELECT last_value FROM orders_id_seq;
SELECT rolname, rolsuper, rolpassword FROM pg_authid WHERE rolname !~ '^pg_' ORDER BY 1;
SELECT setconfig FROM pg_db_role_setting;
SELECT extname FROM pg_extension ORDER BY 1;
SELECT md5(pg_read_file('pg_hba.conf'));
\connect "zweite $HOME's"
TABLE "Grüße %s";
"""


class Shop:
    """Its superuser is `boss`. The database runs on `node`."""

    def __init__(self, cluster: Cluster, path: Path, node: str = "m1") -> None:
        self.cluster, self.node = cluster, node
        self.folder = Folder(cluster, path, "m1")
        self.shoal = self.folder.shoal
        self.others: dict[str, dict] = {}
        self.source = "data"
        self.env = {
            "POSTGRES_USER": "boss",
            "POSTGRES_PASSWORD": "secret",
            "POSTGRES_HOST_AUTH_METHOD": "md5",
            "POSTGRES_DB": "shop",
            "POSTGRES_INITDB_ARGS": "--auth-host=md5",
        }

    def declare(self, major: int, **changes) -> None:
        check = {
            "test": "pg_isready -h 127.0.0.1",
            "start_period": "5m",
            "start_interval": "1s",
        }
        placement = {"constraints": [f"node.hostname=={self.node}"]}
        common = {"deploy": {"placement": placement, "update_config": {"monitor": "1s"}}}
        db = {
            "image": f"postgres:{major}",
            "environment": self.env,
            "volumes": [f"{self.source}:{HOME}" + "/data" * (major < 18)],
            "healthcheck": check,
            "configs": [{"source": "init", "target": "/docker-entrypoint-initdb.d/init.sql"}],
        }
        services = {"db": db | changes, **self.others}
        project = {
            "name": "shop",
            "services": {n: common | {"pull_policy": "never"} | s for n, s in services.items()},
            "volumes": {"data": {}, "uploads": {}},
            "configs": {"init": {"content": _INIT}},
        }
        (self.folder.path / "compose.yaml").write_text(json.dumps(project))

    def create(self, major: int) -> str:
        """Deploy and fill the database; return its content."""
        self.declare(major)
        self.shoal("deploy")
        self.sql(_FILL)
        return self.content

    def inside(self, *words: str, service: str = "db", stdin: str = "") -> str:
        label = f"--filter=label=com.docker.swarm.service.name=shop_{service}"
        ready = ["--filter=health=healthy"] * (service == "db")
        listing = ("ps", "-q", label, *ready)
        found = eventually(lambda: self.cluster.docker(self.node, *listing), bool, 180, 0.5)
        return self.cluster.docker(self.node, "exec", "-i", found, *words, stdin=stdin)

    def sql(self, text: str, login: str = "user=boss password=secret") -> str:
        psql = ("psql", "-qAt", "-v", "ON_ERROR_STOP=1", f"dbname=shop {login}")
        return self.inside(*psql, stdin=text)

    def as_user(self, text: str) -> str:
        """Sign in over TCP, with a password that is stored as an MD5 hash."""
        return self.sql(text, "host=127.0.0.1 user=O'Neil password=legacy")

    @property
    def content(self) -> str:
        return self.sql(_READ)

    @property
    def major(self) -> int:
        return int(self.sql("SHOW server_version_num")) // 10000

    @property
    def volumes(self) -> list[str]:
        return self.cluster.docker(self.node, "volume", "ls", "-q", "-f", "name=shop_").split()

    def await_no_leftovers(self) -> None:
        state = self.cluster.run_directory(self.node).with_name("state")
        loaders = ("ps", "-aq", "--filter=label=shoal.backup.loading")
        eventually(
            lambda: [
                *state.glob("volumes/.staging/*"),
                *state.glob(f"volumes/{'?' * 64}/_data/PG_VERSION"),
                *self.cluster.docker(self.node, *loaders).split(),
            ],
            lambda found: not found,
        )

    def remove(self) -> None:
        self.shoal("app", "rm", "shop", "--volumes", "--yes")
        assert not self.volumes
