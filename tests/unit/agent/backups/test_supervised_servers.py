"""Which commands of PostgreSQL a temporary container may leave out, and what it keeps."""

import subprocess

import pytest

from agent.backups.databases.database import NOT_READY, Launch
from agent.backups.databases.postgres import POSTGRES


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("docker-entrypoint.sh postgres -D /etc/postgresql", False),
        ("/usr/local/bin/docker-entrypoint.sh -c fsync=off", False),
        ("docker-entrypoint.sh patroni /patroni.yml", True),
        ("/wait.sh postgres", True),
        ("/patroni", True),
    ],
)
def test_any_program_but_the_official_entrypoint_is_a_supervisor(command, expected) -> None:
    assert POSTGRES.is_supervised(Launch({}, command.split())) is expected


@pytest.mark.parametrize(
    ("command", "options"),
    [
        ("wait-for postgres -- docker-entrypoint.sh postgres -c jit=off", ("-c", "jit=off")),
        ("/wait.sh postgres --config-file=/a", ("--config-file=/a",)),
        ("su postgres -c patroni", ()),
        ("gosu postgres patroni", ()),
    ],
)
def test_server_without_its_supervisor_keeps_only_its_own_options(command, options) -> None:
    launch = POSTGRES.without_supervisor(Launch({"PGDATA": "/a"}, command.split()), "/b")
    assert (launch.command[4:], launch.env["PGDATA"]) == (options, "/b")


def test_script_has_a_status_of_its_own_for_a_server_that_does_not_start(tmp_path) -> None:
    env = {"SHOAL_WAIT": "0", "SHOAL_DATA": str(tmp_path)}
    script = f"psql() {{ :; }}\n{POSTGRES.script('')}"
    done = subprocess.run(["sh", "-c", script], env=env, capture_output=True, check=False)
    assert done.returncode == NOT_READY
    assert done.stderr == b"the server is not ready: it has not started\n"
