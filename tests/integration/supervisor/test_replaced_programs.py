"""An upgrade under a running host never leaves a process with mixed versions."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from shoal.common.host.config import HostConfig
from tests.integration.supervisor.running import TRIVIAL, RunningHost, gone
from tests.polling import eventually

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
    """Install both modules at one version, as new files."""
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
    """A host that runs its agent and manager from the `programs` directory."""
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
    """Wait for `count` process starts and return the module versions of each."""
    file = Path(running.config.state) / "versions"
    eventually(
        lambda: file.exists() and len(file.read_text().splitlines()) == count,
        seconds=30,
        pause=0.005,
        details=running.log.read_text,
    )
    return file.read_text().splitlines()


def test_restarted_children_run_only_the_new_version(
    running: RunningHost, tmp_path: Path
) -> None:
    running.ask("agent", {"start_manager": True})
    agent, manager = running.wait_pid("agent"), running.wait_pid("manager")
    versions(running, 2)  # both have imported what they need
    install(tmp_path / "programs", 2)
    os.kill(agent, signal.SIGKILL)
    running.wait_pid("agent", agent)
    running.wait_pid("manager", manager)
    assert gone(manager)
    assert versions(running, 4) == ["1 1"] * 2 + ["2 2"] * 2


def test_manager_is_not_started_with_mixed_versions(
    running: RunningHost, tmp_path: Path
) -> None:
    agent = running.wait_pid("agent")
    versions(running, 1)
    install(tmp_path / "programs", 2)
    # the agent is restarted before it can relay the error
    running.ask("agent", {"start_manager": True})
    running.wait_pid("agent", agent)
    assert running.ask("agent", {"start_manager": True})["pids"][1]
    assert versions(running, 3) == ["1 1", "2 2", "2 2"]
