"""Words the problem of a copy that makes no progress. Pure."""

from datetime import datetime

from shoal.model.api.host_problems import HostProblem
from shoal.model.api.problems import ProblemKind, Severity
from shoal.model.volumes.copy_progress import ENDED_SECONDS, CopyKind, RunningCopy

_MAY_KEEP_SERVICES_STOPPED = (
    CopyKind.RESTORE,
    CopyKind.ROLLBACK,
    CopyKind.UPGRADE,
    CopyKind.MOVE,
    CopyKind.IMPORT,
    CopyKind.IMAGE_RESTORE,
)


def stall_problem(identity: str, copy: RunningCopy, since: datetime) -> HostProblem:
    """Return the problem as its host reports it. A manager adds the ways out."""
    place = f" on {copy.node}" if copy.node else ""
    step = f" Its last step: {copy.step}." if copy.step else ""
    outlook = f"Shoal ends it after {ENDED_SECONDS / 60:.0f} minutes without progress."
    if copy.replaces_data:
        outlook = "It is replacing data, so Shoal does not end it."
    is_outage = copy.kind in _MAY_KEEP_SERVICES_STOPPED
    return HostProblem(
        id=identity,
        kind=ProblemKind.BACKUP_FAILED,
        severity=Severity.ERROR if is_outage else Severity.WARNING,
        title=f"The {copy.subject} makes no progress",
        reason=f"It moves no data, and uses no processor or disk{place}.{step} {outlook}",
        since=since,
        copy=copy,
    )
