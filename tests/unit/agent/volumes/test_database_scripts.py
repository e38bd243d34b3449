"""What the built-in dumps take from a container's command line, and from restic's errors."""

import pytest

from agent.volumes.backups.databases.database import Launch
from agent.volumes.backups.databases.mongodb import MONGODB
from agent.volumes.backups.databases.redis import REDIS
from agent.volumes.backups.snapshots import unreadable_files


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        (["redis-server"], {}),
        (["--requirepass", "a $b", "--port", "7000"], {"PASSWORD": "a $b", "PORT": "7000"}),
        (["redis-server", "--requirepass secret"], {"PASSWORD": "secret"}),
        (["sh", "-c", 'redis-server --requirepass "${PW:?unset}"'], {"PASSWORD": "from env"}),
        (
            ["bash", "-ec", "redis-server --requirepass $(< /run/pw)"],
            {"PASSWORD_FILE": "/run/pw"},
        ),
        (["sh", "-c", 'redis-server --requirepass "$(cat "$FILE")"'], {"PASSWORD_FILE": "/f"}),
        (["redis-server", "/etc/redis.conf"], {"CONFIG": "/etc/redis.conf"}),
        (["sh", "-c", "redis-server '"], {}),
    ],
)
def test_redis_password_port_and_file_are_found(command, expected) -> None:
    found = REDIS.script_env(Launch({"PW": "from env", "FILE": "/f"}, command))
    assert {key.removeprefix("SHOAL_"): text for key, text in found.items() if text} == expected


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        (["mongod", "--replSet", "rs0", "--keyFile=/k", "--quiet"], ("mongod", "--quiet")),
        (["docker-entrypoint.sh", "--replSet=rs0"], ("docker-entrypoint.sh", "mongod")),
        (["sh", "-c", "mongod --replSet rs0 --quiet; a"], ("sh", "-c", "mongod --quiet; a")),
    ],
)
def test_mongodb_loads_a_dump_outside_its_replica_set(command, expected) -> None:
    assert MONGODB.for_loading(Launch({}, command), "").command == expected


def test_read_error_is_told_from_a_vanished_file_in_both_formats_of_restic() -> None:
    errors = """
{"error":{"Op":"lstat","Path":"a","Err":2},"during":"archival","item":"/a"}
{"error":{"message":"open b: no such file or directory"},"during":"archival","item":"/b"}
{"error":{"Op":"read","Path":"c","Err":5},"during":"archival","item":"/c"}
{"error":{"message":"read d: input/output error"},"during":"archival","item":"/d"}
Warning: at least one source file could not be read
"""
    assert list(unreadable_files(errors)) == [
        "/c (input/output error)",
        "/d (read d: input/output error)",
    ]
