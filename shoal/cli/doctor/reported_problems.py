"""Shows the problems that this host's daemons have reported."""

from collections.abc import Iterable, Iterator

from shoal.cli.doctor.finding import CheckedHost, Finding, problem, warning
from shoal.common.host.damaged_files import DamagedFiles
from shoal.model.api.host_problems import Remedy
from shoal.model.api.problems import Severity


def reported_problems(host: CheckedHost) -> Iterator[Finding]:
    for reported in DamagedFiles(host.config.state, host.config.run).problems():
        finding = warning if reported.severity == Severity.WARNING else problem
        yield finding(f"{reported.title}. {reported.reason}", advice_of(reported.remedies))


def advice_of(remedies: Iterable[Remedy]) -> str:
    return " ".join(
        f"{remedy.label}: `{remedy.command}`." if remedy.command else f"{remedy.label}."
        for remedy in remedies
    )
