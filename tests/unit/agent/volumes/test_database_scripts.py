"""What the built-in dumps take from a container's command line, and from restic's errors."""

import pytest

from agent.backups.databases.database import Launch
from agent.backups.databases.mongodb import MONGODB
from agent.backups.databases.postgres import POSTGRES
from agent.backups.databases.redis import REDIS
from agent.backups.scripts import last_lines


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


@pytest.mark.parametrize(
    ("command", "is_off"),
    [
        (["docker-entrypoint.sh", "postgres", "-c", "cron.database_name=shop"], True),
        (["docker-entrypoint.sh", "-c", "cron.database_name=shop"], True),
        (["sh", "-c", "exec docker-entrypoint.sh postgres"], False),
    ],
)
def test_postgres_runs_no_cron_jobs_while_it_loads_a_dump(command, is_off) -> None:
    added = POSTGRES.for_loading(Launch({}, command), "").command[len(command) :]
    assert added == ("-c", "cron.launch_active_jobs=off") * is_off


def test_message_of_a_failed_script_keeps_the_error_before_its_details() -> None:
    output = "NOTICE: a\nERROR:  no function\nLINE 1: b\n  ^\nHINT: c\nQUERY: d\nCONTEXT: e\n"
    assert last_lines(output, {}) == "ERROR: no function; HINT: c; QUERY: d; CONTEXT: e"


def test_message_of_a_long_log_keeps_the_errors_that_fit_one_line() -> None:
    lines = (
        "[Note] " + "a" * 280,
        "[ERROR] no primary view",
        "[Note] " + "b" * 280,
        "[ERROR] Abort",
    )
    output = "".join(f"2026-01-31 14:30:00 {line}\n" for line in lines)
    assert last_lines(output, {}) == "[ERROR] no primary view; [ERROR] Abort"
