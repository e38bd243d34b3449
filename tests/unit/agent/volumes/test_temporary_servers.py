"""A temporary database server joins no cluster, wherever its service says that it should."""

import os
import subprocess
from pathlib import Path

import pytest

from agent.backups.databases import wrappers
from agent.backups.databases.database import Database, Launch
from agent.backups.databases.mongodb import MONGODB
from agent.backups.databases.mysql import MYSQL
from agent.backups.databases.own_files import OWN_FILES
from agent.backups.databases.postgres import POSTGRES
from agent.backups.databases.redis import REDIS
from agent.backups.files import other_files
from shoal.model.volumes.snapshot_content import DumpFormat


@pytest.fixture
def arguments_of(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """Return a function that runs a command, and returns what the real server is given."""
    scripts, real = tmp_path / "scripts", tmp_path / "bin"
    scripts.mkdir()
    real.mkdir()
    monkeypatch.setattr(wrappers, "DIRECTORY", str(scripts))

    def run(database: Database, script: str) -> list[str]:
        (server := real / database.servers[-1]).write_text('#!/bin/sh\nprintf "%s\\n" "$@"')
        server.chmod(0o755)
        wrappers.write_wrappers(database, scripts)
        command = ("sh", "-c", script.replace("BIN", str(real)))
        launch = wrappers.wrapped(database, Launch({"PATH": f"{real}:{os.defpath}"}, command))
        return subprocess.check_output(launch.command, env=launch.env, text=True).splitlines()

    return run


@pytest.mark.parametrize("server", ["mariadbd", "exec BIN/mariadbd"])
def test_last_options_of_mariadb_turn_galera_off(arguments_of, server) -> None:
    found = arguments_of(MYSQL, f"on=--wsrep-on=ON; {server} '--defaults-file=/a b' $on")
    assert found[:3] == ["--defaults-file=/a b", "--wsrep-on=ON", "--loose-wsrep-on=OFF"]


def test_mariadb_image_sets_up_no_replication() -> None:
    launch = Launch({"MARIADB_MASTER_HOST": "primary"}, ["mariadbd"])
    assert not MYSQL.for_loading(launch, "").env["MARIADB_MASTER_HOST"]


def test_directory_with_the_name_of_a_server_is_left_alone() -> None:
    command = ("sh", "-c", "mkdir /run/mysqld /usr/sbin/mysqld.d")
    assert wrappers.wrapped(MYSQL, Launch({}, command)).command == command


def test_mongodb_loses_the_options_of_its_cluster(arguments_of) -> None:
    script = "mongod --replSet rs --quiet --keyFile=/k --shardsvr --port 1 --replSet=rs"
    assert arguments_of(MONGODB, script) == ["--quiet", "--port", "1"]


@pytest.mark.parametrize("option", ["-f ", "--config ", "--config="])
def test_mongodb_loses_the_sections_of_its_cluster(arguments_of, tmp_path, option) -> None:
    (tmp_path / "conf").write_text(
        "replication:\n  replSetName: rs\n\n# its size\n  oplogSizeMB: 1\nnet:\n  port: 1\n"
        "sharding: {clusterRole: shardsvr}\nstorage:\n  dbPath: /d\nreplication.replSetName: rs"
    )
    _, copy = arguments_of(MONGODB, f"mongod {option}{tmp_path}/conf")
    text = Path(copy).read_text()
    Path(copy).unlink()
    assert text == "\n# its size\nnet:\n  port: 1\nstorage:\n  dbPath: /d\n#\n"


@pytest.mark.parametrize(
    ("command", "is_off"),
    [
        (["docker-entrypoint.sh", "redis-server", "/etc/redis.conf"], True),
        (["docker-entrypoint.sh", "--cluster-enabled", "yes"], True),
        (["sh", "-c", "redis-server"], False),
    ],
)
def test_redis_starts_outside_its_cluster(command, is_off) -> None:
    added = REDIS.for_loading(Launch({}, command), "").command[len(command) :]
    assert added == ("--cluster-enabled", "no") * is_off


def test_postgres_gets_a_password_only_if_its_service_has_none() -> None:
    def password(**env: str) -> str | None:
        return POSTGRES.for_loading(Launch(env, ["postgres"]), "new").env.get(
            "POSTGRES_PASSWORD"
        )

    assert (password(), password(POSTGRES_PASSWORD="own")) == ("new", "own")
    assert password(POSTGRES_PASSWORD_FILE="/f") is None
    assert password(POSTGRES_HOST_AUTH_METHOD="trust") is None


def test_only_other_files_count_as_changed_during_a_dump(tmp_path: Path) -> None:
    def have_changed(since: int) -> bool:
        return other_files.have_changed(tmp_path, "db", OWN_FILES[DumpFormat.POSTGRES], since)

    (tmp_path / "db/base").mkdir(parents=True)
    (tmp_path / "db/base/1").touch()
    assert not have_changed(0)
    (upload := tmp_path / "upload").touch()
    assert have_changed(upload.stat().st_ctime_ns)
    assert not have_changed(upload.stat().st_ctime_ns + 1)
