"""The problems of a host whose clock is wrong. Pure."""

from datetime import datetime, timedelta

from msgspec import Struct

from shoal.model.api.host_problems import HostProblem, Remedy
from shoal.model.api.problems import ProblemKind, Severity

MAX_SKEW = timedelta(seconds=60)
"""A larger difference between two hosts' clocks is a problem."""
TOLERATED_SKEW = timedelta(seconds=2)
"""`shoal doctor` and an installation warn of a larger difference."""
SKEW, BEHIND, JUMPED = "clock/skew", "clock/behind", "clock/jumped"
SET_CLOCK = Remedy(
    label="Set the clock with NTP; Shoal then recovers by itself",
    command="timedatectl set-ntp true",
)
_HOUR = 3600
_LARGEST_STEP = 30 * 24 * _HOUR
"""A smaller step forward may follow a suspension of the machine."""
_UNITS = (("days", 24 * _HOUR), ("hours", _HOUR), ("minutes", 60))


class ClockSkew(Struct, frozen=True, kw_only=True):
    """How far a node's clock is ahead of the manager at an IP address; negative if behind."""

    seconds: int
    manager: str


def amount(seconds: float) -> str:
    """Return the size of a time difference, in the largest unit that it has twice."""
    size = abs(seconds)
    name, unit = next((row for row in _UNITS if size >= 2 * row[1]), ("s", 1))
    return f"{size / unit:.0f} {name}"


def skew_problem(skew: ClockSkew) -> HostProblem:
    side = "ahead of" if skew.seconds > 0 else "behind"
    return HostProblem(
        id=SKEW,
        kind=ProblemKind.CERTIFICATE,
        severity=Severity.ERROR if abs(skew.seconds) > _HOUR else Severity.WARNING,
        title=f"The clock is {amount(skew.seconds)} {side} manager {skew.manager}",
        reason="One of the two clocks is wrong. Logs and schedules have wrong times, and with"
        " a difference of over an hour, nodes may refuse each other's certificates.",
        remedies=(Remedy(label="Compare the time on both hosts", command="date -u"), SET_CLOCK),
    )


def before_cluster_problem(now: datetime, created_at: datetime) -> HostProblem | None:
    """Return a problem if a manager's clock is earlier than the creation of its cluster."""
    if (seconds := (created_at - now).total_seconds()) <= _HOUR:
        return None
    return HostProblem(
        id=BEHIND,
        kind=ProblemKind.CERTIFICATE,
        severity=Severity.WARNING,
        title=f"The clock is {amount(seconds)} behind the creation of the cluster",
        reason=f"The cluster was created on {created_at:%Y-%m-%d at %H:%M} UTC. Either the"
        " clock is wrong now, so certificates may be refused, or it was ahead then, and this"
        " warning ends at that time.",
        remedies=(SET_CLOCK,),
    )


def jump_problem(now: datetime, earliest: datetime, latest: datetime) -> HostProblem | None:
    """Return a problem if an unsynchronized clock is far from the times that were expected."""
    if (seconds := (earliest - now).total_seconds()) > _HOUR:
        side = "back"
    elif (seconds := (now - latest).total_seconds()) > _LARGEST_STEP:
        side = "ahead"
    else:
        return None
    return HostProblem(
        id=JUMPED,
        kind=ProblemKind.CERTIFICATE,
        severity=Severity.WARNING,
        title=f"The clock has jumped {side} by {amount(seconds)}, and NTP does not confirm it",
        reason="If the date is wrong, certificates may be refused, and schedules run at wrong"
        " times. If it is right, because it was corrected or the host was off for months, this"
        " warning ends in a day or with `shoal restart`.",
        remedies=(Remedy(label="Check the date", command="date -u"), SET_CLOCK),
    )
