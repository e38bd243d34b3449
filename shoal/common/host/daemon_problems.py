"""The problems that the supervisor reports about daemons that keep crashing. Blocking."""

from datetime import datetime
from pathlib import Path

from shoal.common.host.host_problems import HostProblems
from shoal.model.api.host_problems import OF_DAEMON, HostProblem, crash_message


def crash_problems(run: Path | str) -> dict[str, HostProblem]:
    """Return the problem of each daemon that keeps crashing, by its name."""
    return {
        problem.id.removeprefix(OF_DAEMON): problem
        for problem in HostProblems(run).all()
        if problem.id.startswith(OF_DAEMON)
    }


def crashing_daemons(run: Path | str, since: datetime | None = None) -> dict[str, str]:
    """Return an error message for each such daemon, unless it was reported before `since`."""
    return {
        name: crash_message(problem)
        for name, problem in crash_problems(run).items()
        if since is None or (problem.since or since) >= since
    }
