"""Decides from a series of observations whether a new build works. Pure."""

from enum import Enum, auto

from msgspec import Struct

_STEADY_SECONDS = 20.0
_MANAGER_SECONDS = 90.0
_AGENT_SECONDS = 300.0
_SUPERVISOR_CRASHES = 3
_IN_A_ROW_SECONDS = 120.0


class Service(Enum):
    """How far the daemons have started."""

    NONE = auto()
    AGENT = auto()
    LOCKED = auto()
    ALL = auto()


class Observation(Struct, frozen=True, kw_only=True):
    """The unit at one moment.

    Attributes:
        is_started: it runs the new build, or is about to.
        restarts: how often systemd has restarted it since its last manual start.
        pids: of the supervisor, the agent and the manager.
        crash: the supervisor's report of a child that keeps crashing.
    """

    is_started: bool = True
    restarts: int = 0
    pids: tuple[int | None, ...] = ()
    service: Service = Service.NONE
    crash: str = ""


class BuildVerdict(Enum):
    """`DELAYED` is undecided too, but the installation need not wait any longer."""

    UNDECIDED = auto()
    DELAYED = auto()
    NOT_STARTED = auto()
    SERVES = auto()
    CHILD_CRASHES = auto()
    SUPERVISOR_CRASHES = auto()


class Judge:
    """Only crashes fail a build. Being slow, locked or without a quorum delays the verdict."""

    def __init__(self) -> None:
        self._last: Observation | None = None
        self._since = 0.0
        self._crashes = 0

    def add(self, seen: Observation, now: float) -> BuildVerdict:
        last, self._last = self._last, seen
        if last is None or (last.pids, last.service) != (seen.pids, seen.service):
            self._since = now
        if last is not None and seen.restarts > last.restarts:
            self._crashes += seen.restarts - last.restarts
            self._since = now
        steady = now - self._since
        if steady > _IN_A_ROW_SECONDS:
            self._crashes = 0
        if self._crashes >= _SUPERVISOR_CRASHES:
            return BuildVerdict.SUPERVISOR_CRASHES
        if not seen.is_started:
            return BuildVerdict.NOT_STARTED
        if seen.crash:
            return BuildVerdict.CHILD_CRASHES
        patience = {Service.NONE: _AGENT_SECONDS, Service.AGENT: _MANAGER_SECONDS}
        if steady < patience.get(seen.service, _STEADY_SECONDS):
            return BuildVerdict.UNDECIDED
        return BuildVerdict.SERVES if seen.service is Service.ALL else BuildVerdict.DELAYED
