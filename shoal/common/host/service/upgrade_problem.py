"""Shows a failed upgrade of the package as a problem of the host. Blocking."""

from pathlib import Path

from shoal.common.host.host_problems import HostProblems
from shoal.common.host.service.package_builds import upgrade_failure
from shoal.model.api.host_problems import HostProblem, Remedy
from shoal.model.api.problems import ProblemKind, Severity

_PROBLEM_ID = "upgrade/failed"


def report_upgrade_failure(run: Path | str) -> None:
    """Make the recorded failure a problem of this host, or end that problem."""
    if not (failure := upgrade_failure()):
        HostProblems(run).end(_PROBLEM_ID)
        return
    label = "Install a corrected package, or the previous one, with `shoal cluster upgrade`"
    problem = HostProblem(
        id=_PROBLEM_ID,
        kind=ProblemKind.ROLLED_BACK,
        severity=Severity.WARNING,
        title="The upgrade of Shoal has failed",
        reason=f"{failure} {label}.",
        remedies=(Remedy(label="Read the log", command="journalctl -u shoal -n 200"),),
    )
    HostProblems(run).report(problem)
