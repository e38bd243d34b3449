"""How tests run, fill, read and damage each database, and an app that has one of them."""

import json
import os
import subprocess
from collections.abc import Callable, Mapping
from pathlib import Path
from shlex import quote
from typing import Any, NamedTuple

from tests.e2e.backup_client import PASSPHRASE, shoal
from tests.e2e.cluster import Cluster
from tests.e2e.images import database_images as images
from tests.e2e.volume_jobs import HOST, Bench


class Engine(NamedTuple):
    """A database, and what its `client` is given as one argument.

    Attributes:
        service: its keys in a Compose file, without `volumes`.
        path: the image's `VOLUME`.
        nested: the keys with which it keeps its data in a folder of that volume, if it can.
        write: adds 1 to two counters at once.
        counters: prints both.
        content: prints what `fill` has stored.
        damage: bytes of its backup, and what replaces them.
        error: matches what it then says.
    """

    import_image: Callable[..., None]
    service: Mapping[str, Any]
    path: str
    client: str
    fill: str
    damage: tuple[bytes, bytes]
    error: str
    nested: Mapping[str, Any] = {}
    ping: str = "SELECT 1"
    write: str = "BEGIN; UPDATE a SET n = n + 1; UPDATE z SET n = n + 1; COMMIT"
    counters: str = "SELECT n FROM a UNION ALL SELECT n FROM z"
    content: str = "SELECT * FROM kept"


_TABLES = (
    "CREATE TABLE a (n int); CREATE TABLE z (n int); INSERT INTO a VALUES (0);"
    " INSERT INTO z VALUES (0); CREATE TABLE kept (id int PRIMARY KEY, f float);"
    " INSERT INTO kept VALUES (1, 1234567), (2, 52.520008);"
)
_MARIADB_EXTRAS = """
    CREATE TRIGGER spoil BEFORE UPDATE ON kept FOR EACH ROW SET NEW.f = 0;
    CREATE TABLE h (v int, old int) WITH SYSTEM VERSIONING;
    CREATE VIEW broken AS SELECT old FROM h;
    SET system_versioning_alter_history = KEEP; ALTER TABLE h DROP old;
    INSERT INTO h VALUES (1); UPDATE h SET v = 2"""
_SQLITE_CLIENT = """import sqlite3, sys
database = sqlite3.connect("/data/app.db", timeout=60, isolation_level=None)
for statement in sys.argv[1].split(";"):
    for row in database.execute(statement): print(*row)"""
_MONGODB_CLIENT = """import bson, os, pymongo, sys, time
user, password = (os.getenv("MONGO_INITDB_ROOT_" + n) for n in ("USERNAME", "PASSWORD"))
client = pymongo.MongoClient(directConnection=True, username=user, password=password)
if client.admin.command("hello").get("isreplicaset"):
    members = [{"_id": 0, "host": "localhost"}]
    client.admin.command("replSetInitiate", {"_id": "rs", "members": members})
while not client.is_primary: time.sleep(0.2); client.admin.command("ping")
db = client.shop
exec(sys.argv[1])"""
_MONGODB_WRITE = """for _ in range(100):
    with client.start_session() as session, session.start_transaction():
        for name in "az": db[name].update_one({}, {"$inc": {"n": 1}}, session=session)
    time.sleep(0.02)"""
_ACCOUNTS = {"USER": "app", "PASSWORD": "app-word", "DATABASE": "shop", "ROOT_PASSWORD": "word"}
_TRUST = {"POSTGRES_HOST_AUTH_METHOD": "trust"}

POSTGRES = Engine(
    images.import_postgres,
    {"image": images.POSTGRES, "environment": _TRUST},
    "/var/lib/postgresql/data",
    "psql -h 127.0.0.1 -U postgres -qAtc",
    _TABLES,
    damage=(b"COPY public.kept", b"COPY public.lost"),
    error='ERROR: relation "public.lost" does not exist',
    nested={"environment": {**_TRUST, "PGDATA": "/var/lib/postgresql/data/pgdata"}},
)
MARIADB = Engine(
    images.import_mariadb,
    {"image": images.MARIADB, "environment": {f"MARIADB_{k}": v for k, v in _ACCOUNTS.items()}},
    "/var/lib/mysql",
    "mariadb -h127.0.0.1 -uapp -papp-word -N shop -e",
    _TABLES + _MARIADB_EXTRAS,
    damage=(b"INSERT INTO `kept` VALUES", b"INSERT INTO `kept` VALUSE"),
    error="ERROR 1064",
    content="SELECT f + 0e0 FROM kept; SELECT v FROM h FOR SYSTEM_TIME ALL ORDER BY v",
)
MYSQL = MARIADB._replace(
    import_image=images.import_mysql,
    service={
        "image": images.MYSQL,
        "environment": {f"MYSQL_{k}": v for k, v in _ACCOUNTS.items()},
    },
    client="mysql -h127.0.0.1 -uapp -papp-word -N shop -e",
    fill=f"{_TABLES} CREATE TABLE j SELECT JSON_ARRAY(0.1, 'é') AS v, x'00ff' AS b",
    content="SELECT f + 0e0 FROM kept; SELECT HEX(v), HEX(b) FROM j; SHOW GRANTS",
)
REDIS = Engine(
    images.import_redis,
    {"image": images.REDIS, "command": "redis-server --repl-diskless-sync-delay 0"},
    "/data",
    """sh -c 'redis-cli -e EVAL "$0" 0'""",
    fill="redis.call('MSET', 'a', 0, 'z', 0, 'kept', 'precious')",
    damage=(b"precious", b"precioux"),
    error="RDB CRC error",
    ping="return 1",
    write="redis.call('INCR', 'a'); redis.call('INCR', 'z')",
    counters="return redis.call('MGET', 'a', 'z')",
    content="return redis.call('GET', 'kept')",
)
VALKEY = REDIS._replace(
    import_image=images.import_valkey,
    service={
        "image": images.VALKEY,
        "command": "valkey-server --repl-diskless-sync-delay 0 --appendonly yes",
    },
    fill=f"{REDIS.fill}; redis.call('HSETEX', 'h', 'EX', 9999, 'FIELDS', 1, 'f', 'v')",
    content="return {redis.call('GET', 'kept'),"
    " redis.call('HEXPIRETIME', 'h', 'FIELDS', 1, 'f')}",
)
MONGODB = Engine(
    images.import_mongodb,
    {"image": images.MONGODB, "command": "mongod --quiet --replSet rs"},
    "/data/db",
    f"python -c {quote(_MONGODB_CLIENT)}",
    fill="db.a.insert_one({'n': 0}); db.z.insert_one({'n': 0}); db.kept.create_index('v');"
    " db.kept.insert_one({'v': 'precious', 'd': bson.Decimal128('0.10'), 'n': 2**62 + 1})",
    damage=(b"precious", b"precioux"),
    error="CRC mismatch",
    ping="pass",
    write=_MONGODB_WRITE,
    counters="print(*(r['n'] for r in db.a.aggregate([{'$unionWith': 'z'}])))",
    content="print(*db.kept.find(), sorted(db.kept.index_information()))",
)
SQLITE = Engine(
    images.import_sqlite,
    {"image": images.SQLITE},
    "/data",
    f"python3 -c {quote(_SQLITE_CLIENT)}",
    f"PRAGMA journal_mode = WAL; {_TABLES} CREATE TABLE t (v UNIQUE);"
    " INSERT INTO t VALUES ('precious')",
    damage=(b"precious", b"precioux"),
    error="missing from index",
)


class DatabaseApp:
    """An app whose service `db` runs an engine. The cluster's schedule writes to `storage`."""

    def __init__(self, cluster: Cluster, storage: Path, directory: Path, name: str) -> None:
        self._bench = Bench(cluster, directory)
        self._storage = storage
        self.cluster = cluster
        self.directory = directory
        self.name = name

    def shoal(self, *words: str, status: int = 0) -> str:
        return shoal(self.cluster, HOST, *words, status=status)

    def deploy(self, engine: Engine, source: str = "data", **keys: Any) -> str:
        """Deploy with `source` at the engine's path, or else with the image's `VOLUME`."""
        self.engine = engine
        engine.import_image(self.cluster, HOST)
        volumes = [f"{source}:{engine.path}"] if source else []
        service = {**engine.service, "pull_policy": "never", "volumes": volumes, **keys}
        project = {"name": self.name, "services": {"db": service}, "volumes": {"data": {}}}
        (file := self.directory / "compose.yaml").write_text(json.dumps(project))
        return self.shoal("deploy", "--yes", "-f", str(file))

    def inside(self, script: str) -> str:
        return self._bench.inside(f"{self.name}_db", script)

    def ask(self, text: str) -> list[str]:
        return self.inside(f"{self.engine.client} {quote(text)}").split()

    def keep_writing(self) -> None:
        loop = f"while {self.engine.client} {quote(self.engine.write)}; do sleep 0.05; done"
        self._bench.docker(
            "exec", "-d", *self._bench.containers(f"{self.name}_db"), "sh", "-c", loop
        )

    def write_after(self, program: str, flag: str, text: str) -> None:
        """Have the client write after `program` has run with `flag`, before its output."""
        wrapper = f"""#!/bin/sh -e
            case "$*" in *{flag}*) ;; *) exec "$0.real" "$@" ;; esac
            "$0.real" "$@" >/tmp/output
            {self.engine.client} {quote(text)} >&2
            cat /tmp/output"""
        self.inside(
            f"file=$(command -v {program}); [ -e $file.real ] || mv $file $file.real;"
            f" printf %s {quote(wrapper)} >$file; chmod 755 $file"
        )

    def back_up(self, status: int = 0) -> str:
        return " ".join(self.shoal("app", "backup", self.name, status=status).split())

    def restore(self) -> str:
        return self.shoal("app", "restore", self.name, "--yes", "--no-backup")

    def test_restore(self, status: int = 0) -> str:
        return " ".join(self.shoal("app", "test-restore", self.name, status=status).split())

    def damage_backup(self) -> None:
        """Store the last backup of `data` again with other bytes, which restic finds intact."""
        listed = json.loads(self._restic("snapshots", "--json"))
        last = max(listed, key=lambda snapshot: snapshot["time"])
        self._restic("restore", last["id"], "--target=damaged")
        (top,) = (self.directory / "damaged").iterdir()
        file = top if top.is_file() else top / "app.db"
        assert self.engine.damage[0] in file.read_bytes()
        file.write_bytes(file.read_bytes().replace(*self.engine.damage, 1))
        tags = (f"--tag={tag}" for tag in last["tags"])
        self._restic("backup", *tags, top.name, cwd=top.parent)

    def _restic(self, *words: str, cwd: Path | None = None) -> bytes:
        repository = self._storage / "volumes" / f"{self.name}_data"
        return subprocess.check_output(
            ["restic", "--no-cache", "--quiet", f"--repo={repository}", *words],
            cwd=cwd or self.directory,
            env={**os.environ, "RESTIC_PASSWORD": PASSPHRASE},
        )
