"""Programs that an upgrade replaces under a running host: nothing runs half of each version."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from shoal.common.host.config import HostConfig
from tests.integration.supervisor.running import TRIVIAL, RunningHost, gone, until

pytestmark = pytest.mark.root

_PROGRAM = """
from pathlib import Path
import shared_part
from {trivial} import main as serve

def main(config, control_fd):
    Path(config.state, "versions").open("a").write(f"{{shared_part.VERSION}} {version}\\n")
    return serve(config, control_fd)
"""


def install(directory: Path, version: int) -> None:
    """Both parts in one version, as files that are new each time."""
    parts = {
        "shared_part": f"VERSION = {version}\n",
        "own_part": _PROGRAM.format(trivial=TRIVIAL, version=version),
    }
    for name, text in parts.items():
        fresh = directory / f"{name}.new"
        fresh.write_text(text)
        fresh.replace(directory / f"{name}.py")


@pytest.fixture
def running(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RunningHost]:
    """A host whose agent and manager are what lies in `programs`."""
    programs = tmp_path / "programs"
    programs.mkdir()
    install(programs, 1)
    monkeypatch.setenv("PYTHONPATH", str(programs))
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    config = HostConfig(
        state=str(tmp_path / "state"), run=str(tmp_path / "run"), address="127.0.0.1"
    )
    found = RunningHost(config, "own_part", "own_part", (TRIVIAL, "shared_part"))
    try:
        found.wait_pid("agent")
        yield found
    finally:
        found.end()


def versions(running: RunningHost, count: int) -> list[str]:
    """Of both parts, of each program that has begun, once there are so many."""
    file = Path(running.config.state) / "versions"
    until(lambda: file.exists() and len(file.read_text().splitlines()) == count, running.log)
    return file.read_text().splitlines()


def test_a_successor_is_wholly_of_the_new_version(running: RunningHost, tmp_path: Path) -> None:
    running.ask("agent", {"start_manager": True})
    agent, manager = running.wait_pid("agent"), running.wait_pid("manager")
    versions(running, 2)  # both have imported what they need
    install(tmp_path / "programs", 2)
    os.kill(agent, signal.SIGKILL)
    running.wait_pid("agent", agent)
    running.wait_pid("manager", manager)
    assert gone(manager)
    assert versions(running, 4) == ["1 1"] * 2 + ["2 2"] * 2


def test_a_manager_is_not_begun_by_halves(running: RunningHost, tmp_path: Path) -> None:
    agent = running.wait_pid("agent")
    versions(running, 1)
    install(tmp_path / "programs", 2)
    running.ask("agent", {"start_manager": True})  # this one has no time to pass on why not
    running.wait_pid("agent", agent)
    assert running.ask("agent", {"start_manager": True})["pids"][1]
    assert versions(running, 3) == ["1 1", "2 2", "2 2"]
