"""Counts a child's crashes, and reports it as a problem of the host while they repeat."""

import contextlib

from shoal.common.host.host_problems import HostProblems
from shoal.model.api.host_problems import OF_DAEMON, HostProblem, Remedy
from shoal.model.api.problems import ProblemKind, Severity

_CRASHES = 3
_IN_A_ROW_SECONDS = 120.0
"""A crash after a longer run starts a new count."""
_STEADY_SECONDS = 15.0
_EFFECTS = {
    "agent": "Containers keep running, but nothing starts or stops them.",
    "manager": "The node cannot work as a manager.",
    "etcd": "The node's copy of the cluster store is unavailable.",
}


class CrashRecord:
    """The crashes in a row of the child `name`.

    Attributes:
        problem: set while the child keeps crashing.
    """

    def __init__(self, name: str, problems: HostProblems) -> None:
        self.problem: HostProblem | None = None
        self._name = name
        self._problems = problems
        self._count = 0
        self._longest = 0.0
        self._is_published = False
        self.clear()  # an earlier supervisor's report

    @property
    def steady_seconds(self) -> float:
        """How long the child must run for its problem to end."""
        return max(_STEADY_SECONDS, 2 * self._longest)

    def add(self, ending: str, error: str, lifetime: float) -> None:
        """Record a crash: how the process ended, its last error, and the seconds it ran."""
        if lifetime > _IN_A_ROW_SECONDS and self.problem is None:
            self.clear()
        else:
            self._longest = min(max(self._longest, lifetime), _IN_A_ROW_SECONDS)
        self._count += 1
        if self._count < _CRASHES:
            return
        cause = f"{error.rstrip('.')} ({ending})" if error else ending
        self.problem = HostProblem(
            id=OF_DAEMON + self._name,
            kind=ProblemKind.CRASH_LOOP,
            severity=Severity.ERROR,
            title=f"Shoal's {self._name} keeps crashing",
            reason=f"It has failed {self._count} times in a row, most recently: {cause}."
            f" {_EFFECTS[self._name]}",
            remedies=(Remedy(label="Read the log", command="journalctl -u shoal -n 200"),),
        )
        self._publish_soon()

    def clear(self) -> None:
        """End the problem, because the child runs steadily or is no longer wanted."""
        self.problem, self._count, self._longest = None, 0, 0.0
        self._publish_soon()

    def publish(self) -> None:
        """Bring the host's list of problems up to date, or raise OSError."""
        if self._is_published:
            return
        if self.problem is None:
            self._problems.end(OF_DAEMON + self._name)
        else:
            self._problems.report(self.problem)
        self._is_published = True

    def _publish_soon(self) -> None:
        self._is_published = False
        with contextlib.suppress(OSError):  # the loop calls `publish` too
            self.publish()
