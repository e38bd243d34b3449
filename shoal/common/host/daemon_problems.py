"""The problems that the supervisor reports about daemons that keep crashing. Blocking."""

from pathlib import Path

from shoal.common.host.host_problems import HostProblems
from shoal.model.api.host_problems import HostProblem

OF_DAEMON = "daemon/"
"""With `agent`, `manager` or `etcd`, the ID of the problem that this daemon keeps crashing."""


def crashing_daemons(run: Path | str) -> dict[str, str]:
    """Return an error message for each daemon that keeps crashing, by its name."""
    return {
        problem.id.removeprefix(OF_DAEMON): crash_message(problem)
        for problem in HostProblems(run).all()
        if problem.id.startswith(OF_DAEMON)
    }


def crash_message(problem: HostProblem) -> str:
    """Return the error for a request that a crashing daemon cannot answer."""
    return f"{problem.title}. {problem.reason} See `journalctl -u shoal` on that host"
