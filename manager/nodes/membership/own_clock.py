"""Follows changes of this manager's clock: renews its certificate, and reports a wrong date."""

from datetime import datetime, timedelta

from manager.cluster_objects.clock_reports import ClockReports
from manager.nodes.membership.own_certificates import OwnCertificates
from manager.state.view import View
from shoal.common.clock import Clock, monotonic
from shoal.common.cluster.certificate_renewal import is_valid_at
from shoal.common.host.host_problems import HostProblems
from shoal.common.linux.libc import is_clock_synchronized
from shoal.common.pki.certificates import load_chain
from shoal.common.pki.identity import Identity
from shoal.model.api.host_problems import HostProblem
from shoal.model.problems.wrong_clocks import (
    BEHIND,
    JUMPED,
    before_cluster_problem,
    jump_problem,
)

CHECK_SECONDS = 10.0
_ACCEPT_SECONDS = 24 * 3600.0


class OwnClock:
    """The only manager has no other clock to compare with, only its own past.

    `identity` is the one that the manager started with. If the clock is outside its dates, the
    right time may be any of them.
    """

    def __init__(
        self,
        identity: Identity,
        view: View,
        clock: Clock,
        problems: HostProblems,
        reports: ClockReports,
    ) -> None:
        self._me = identity.node_id
        self._view = view
        self._clock = clock
        self._problems = problems
        self._reports = reports
        earliest = latest = clock.now()
        if not is_valid_at(identity, earliest):
            earliest, latest = min(earliest, identity.not_before), identity.not_after
        self._expected = earliest, latest, monotonic()
        self._plausible_at = monotonic()

    async def check(self, certificates: OwnCertificates) -> float:
        """Controller: check the clock against the cluster's creation and the certificate."""
        behind = self._before_cluster(now := self._clock.now())
        jumped = None if behind else self._jump(now)
        for problem_id, problem in ((BEHIND, behind), (JUMPED, jumped)):
            if problem is None:
                self._problems.end(problem_id)
            else:
                self._problems.report(problem)
                self._reports.note(self._me, problem, CHECK_SECONDS, self._reports.challenge())
        await certificates.renew_node_if_invalid()
        return CHECK_SECONDS

    def _before_cluster(self, now: datetime) -> HostProblem | None:
        """If NTP confirms the clock, the creation's date matters only while the root has it."""
        cluster = self._view.cluster()
        if not cluster or not (problem := before_cluster_problem(now, cluster.created_at)):
            return None
        root = load_chain(cluster.root_ca.encode())[0]
        return None if root.not_valid_before_utc <= now and is_clock_synchronized() else problem

    def _jump(self, now: datetime) -> HostProblem | None:
        """Compare with the expected time, or accept the clock if there is a reason to."""
        earliest, latest, expected_at = self._expected
        passed = timedelta(seconds=monotonic() - expected_at)
        if (problem := jump_problem(now, earliest + passed, latest + passed)) is None:
            self._plausible_at = monotonic()
            return None
        is_lasting = monotonic() - self._plausible_at > _ACCEPT_SECONDS
        if is_lasting or len(self._view.manager_nodes()) > 1 or is_clock_synchronized():
            self._expected, self._plausible_at = (now, now, monotonic()), monotonic()
            return None
        return problem
