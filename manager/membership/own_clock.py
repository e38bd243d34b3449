"""Follows changes of this manager's clock: renews its certificate, and reports a past date."""

from manager.control.clock_reports import ClockReports
from manager.membership.own_certificates import OwnCertificates
from manager.view import View
from shoal.common.clock import Clock
from shoal.common.host.host_problems import HostProblems
from shoal.model.ids import NodeID
from shoal.model.wrong_clocks import BEHIND, before_cluster_problem

CHECK_SECONDS = 10.0


class OwnClock:
    """The only manager has no other clock to compare with, only the cluster's age."""

    def __init__(
        self,
        me: NodeID,
        view: View,
        clock: Clock,
        problems: HostProblems,
        reports: ClockReports,
    ) -> None:
        self._me = me
        self._view = view
        self._clock = clock
        self._problems = problems
        self._reports = reports

    async def check(self, certificates: OwnCertificates) -> float:
        """Controller: check the clock against the cluster's creation and the certificate."""
        now, cluster = self._clock.now(), self._view.cluster()
        if cluster and (problem := before_cluster_problem(now, cluster.created_at)):
            self._problems.report(problem)
            self._reports.note(self._me, problem, CHECK_SECONDS)
        else:
            self._problems.end(BEHIND)
        await certificates.renew_node_if_invalid()
        return CHECK_SECONDS
