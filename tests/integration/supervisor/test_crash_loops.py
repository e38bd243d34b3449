"""A child that keeps crashing is a problem of the host, and its clients get the cause."""

import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from shoal.cli.cluster.installation.host_facts import parse_facts
from shoal.common.host.daemon_problems import crashing_daemons
from tests.integration.supervisor.running import RunningHost, host
from tests.integration.supervisor.test_supervision import etcd_command
from tests.polling import eventually

pytestmark = pytest.mark.root
CRASHING = "tests.integration.supervisor.programs.crashing"


def ping(running: RunningHost) -> str:
    path = Path(running.config.run, "docker.sock")
    eventually(path.exists, seconds=30, pause=0.005, details=running.log.read_text)
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(30)
        eventually(lambda: connection.connect_ex(str(path)) == 0, seconds=30, pause=0.005)
        connection.sendall(b"GET /_ping HTTP/1.1\r\n\r\n")
        return connection.makefile().read()


def test_clients_wait_for_a_restart_and_get_the_cause_of_a_crash_loop(tmp_path: Path) -> None:
    with host(tmp_path, CRASHING) as running:
        assert " 200 " in ping(running)
        os.kill(first := running.wait_pid("agent"), signal.SIGKILL)
        second = running.wait_pid("agent", first)
        assert " 200 " in ping(running)
        assert not crashing_daemons(running.config.run)

        (tmp_path / "crash").write_text("no such table")
        os.kill(second, signal.SIGKILL)
        running.wait_pid("agent", second)
        answer = ping(running)
        assert " 503 " in answer
        assert "ValueError: no such table, at programs/crashing.py:" in answer
        assert "(exit status 1)" in crashing_daemons(running.config.run)["agent"]

        (tmp_path / "crash").unlink()
        eventually(
            lambda: " 200 " in ping(running),
            seconds=30,
            pause=0.005,
            details=running.log.read_text,
        )


@pytest.mark.slow
def test_commands_name_the_crash_of_an_agent_that_never_served(tmp_path: Path) -> None:
    (tmp_path / "crash").write_text("no such table")
    with host(tmp_path, CRASHING) as running:
        assert " 503 " in ping(running)
        path = f"{running.config.run}/docker.sock"
        shoal = (sys.executable, "-m", "shoal.cli")
        for command in (
            ("docker", "-H", f"unix://{path}", "ps"),
            (*shoal, "status", "-H", f"unix://{path}"),
            (*shoal, "dial-stdio", path),
        ):
            done = subprocess.run(
                command, input="", capture_output=True, text=True, timeout=30, check=False
            )
            assert "ValueError: no such table" in done.stdout + done.stderr
            assert done.returncode or "dial-stdio" in command
        assert not parse_facts(f"\n@@running\n{done.stdout}yes\n", 0).is_running

        (tmp_path / "crash").unlink()
        eventually(
            lambda: " 200 " in ping(running),
            seconds=30,
            pause=0.005,
            details=running.log.read_text,
        )
        eventually(
            lambda: not crashing_daemons(running.config.run),
            pause=0.005,
            details=running.log.read_text,
        )


def test_crashing_etcd_is_reported_with_its_error_until_it_is_stopped(tmp_path: Path) -> None:
    with host(tmp_path) as running:
        data = Path(running.config.state, "etcd/data/member/snap")
        data.mkdir(parents=True)
        (data / "db").write_bytes(b"garbage!" * 4096)
        running.ask("agent", {"start_etcd": [*etcd_command(21404), "--logger=zap"]})
        eventually(
            lambda: "etcd" in crashing_daemons(running.config.run),
            seconds=30,
            pause=0.005,
            details=running.log.read_text,
        )
        assert "invalid database" in crashing_daemons(running.config.run)["etcd"]
        assert "goroutine" in running.log.read_text()
        running.ask("agent", {"stop_etcd": False})
        assert not crashing_daemons(running.config.run)
