"""The supervisor restarts an agent or manager that hangs, but none that the host holds up."""

import os
import signal
import time
from pathlib import Path

import pytest

from shoal.common.host.daemon_problems import crashing_daemons
from tests.integration.supervisor.programs.beating import DEADLOCK, SPIN
from tests.integration.supervisor.running import TRIVIAL, RunningHost, host
from tests.polling import eventually

pytestmark = pytest.mark.root
BEATING = "tests.integration.supervisor.programs.beating"
HUNG_SECONDS = 0.5
IMPATIENT = f"""
from shoal.supervisor import child, hang_watch
hang_watch.CHECK_SECONDS, child.HUNG_SECONDS = 0.05, {HUNG_SECONDS}
"""


def impatient_host(directory: Path, program: str = BEATING):
    return host(directory, program, manager=program, prelude=IMPATIENT)


def serving(running: RunningHost, name: str, other_than: int = 0) -> int:
    pid = running.wait_pid(name, other_than)
    assert pid in running.ask(name, {})["pids"]
    return pid


@pytest.mark.parametrize(
    ("name", "fault", "cause"),
    [
        ("agent", signal.SIGSTOP, "stopped by a signal"),
        ("agent", DEADLOCK, "event loop was blocked"),
        ("agent", SPIN, "event loop was blocked"),
        ("manager", DEADLOCK, "event loop was blocked"),
    ],
)
def test_hung_child_is_restarted_alone(tmp_path: Path, name, fault, cause) -> None:
    with impatient_host(tmp_path) as running:
        running.ask("agent", {"start_manager": True})
        before = {child: serving(running, child) for child in ("agent", "manager")}
        os.kill(before[name], fault)
        after = before | {name: serving(running, name, before[name])}
        assert after.items() <= running.pids().items()
        [killed] = running.events("hung child killed")
        assert cause in killed["cause"]


@pytest.mark.slow
def test_child_that_keeps_hanging_is_reported_and_gets_more_time(tmp_path: Path) -> None:
    (tmp_path / "hang").touch()
    with impatient_host(tmp_path) as running:
        exits = eventually(
            lambda: running.events("child exited unexpectedly"), lambda found: len(found) >= 4
        )
        assert exits[3]["lifetime"] >= 4 * HUNG_SECONDS
        assert exits[3]["restart_in"] > exits[0]["restart_in"]
        assert "killed because it hung" in crashing_daemons(running.config.run)["agent"]
        (tmp_path / "hang").unlink()
        assert running.ask("agent", {})["pids"][0] is not None


def test_pause_of_the_whole_host_restarts_nothing(tmp_path: Path) -> None:
    """The supervisor resumes first, and so finds its child without a new beat."""
    with impatient_host(tmp_path) as running:
        pids = running.process.pid, serving(running, "agent")
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        time.sleep(3 * HUNG_SECONDS)  # the fault itself
        for pid in pids:
            os.kill(pid, signal.SIGCONT)
            time.sleep(0.01)
        assert running.ask("agent", {})["pids"][0] == pids[1]
        assert not running.events("hung child killed")


@pytest.mark.slow
def test_child_that_never_beats_is_restarted_only_if_it_is_stopped(tmp_path: Path) -> None:
    with impatient_host(tmp_path, TRIVIAL) as running:
        first = serving(running, "agent")
        time.sleep(3 * HUNG_SECONDS)  # long enough to be mistaken for a hang
        assert serving(running, "agent") == first
        os.kill(first, signal.SIGSTOP)
        serving(running, "agent", first)
