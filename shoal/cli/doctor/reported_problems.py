"""Shows the problems that this host's daemons have reported."""

from collections.abc import Iterator

from shoal.cli.doctor.finding import CheckedHost, Finding, problem, warning
from shoal.common.host.damaged_files import DamagedFiles
from shoal.model.api.host_problems import advice_of
from shoal.model.api.problems import Severity


def reported_problems(host: CheckedHost) -> Iterator[Finding]:
    for reported in DamagedFiles(host.config.state, host.config.run).problems():
        finding = warning if reported.severity == Severity.WARNING else problem
        yield finding(f"{reported.title}. {reported.reason}", advice_of(reported.remedies))
