"""Collects the inputs of a diagnosis on demand, for the dashboard and for alerts."""

import asyncio
import math
from collections.abc import Mapping, Sequence
from datetime import datetime
from functools import partial

from msgspec.structs import replace

from manager.access.app_views import visible_certificates, visible_problems
from manager.access.ownership import owner_of
from manager.agents import agent_http
from manager.agents.connector import AgentConnector
from manager.apps.history.git_deploys import HIDDEN_REASON, is_of_commit
from manager.ca.rotation_steps import root_expiry
from manager.cluster_objects.operations import ClusterOperations
from manager.ingress.floating_ip.reports import current_status
from manager.ingress.status import ingress_status
from manager.ingress.traefik_service import active_settings
from manager.monitoring.crash_loops import CrashLoops
from manager.monitoring.disk_surveys import DiskSurveys
from manager.monitoring.firewall_findings import FirewallFindings
from manager.monitoring.host_usages import HostUsages
from manager.monitoring.other_managers import ask_other_managers
from manager.monitoring.partial_apps import PartialApps
from manager.monitoring.problems.diagnosis import diagnose
from manager.monitoring.problems.facts import Facts, OtherManagers
from manager.monitoring.problems.readers import with_raised_roles
from manager.monitoring.problems.service_state import Standing, standing_of
from manager.monitoring.task_outputs import TaskOutputs
from manager.state.serving import is_wanted_and_running
from manager.state.view import is_lost
from manager.store.kv import NoSpace
from shoal.common.clock import Clock, monotonic
from shoal.common.engine_http.callers import caller_apps, caller_sees, current_caller
from shoal.model.api.problems import OF_GIT, Problem
from shoal.model.errors import Unavailable
from shoal.model.git.sources import GitBranch
from shoal.model.ids import ServiceID, TaskID
from shoal.model.ingress.api import RouteProblem
from shoal.model.ingress.certificates import CertificateStatus
from shoal.model.ingress.floating_ip import FloatingIPStatus
from shoal.model.spec.service import ServiceSpec

_MANY_SUSPECTS = 50
_GIT_LINES = 20
_QUORUM_SECONDS = 1.5
_WRITE_SECONDS = 30.0
"""Seconds between test writes while they succeed; each one wears flash memory a little."""
_USAGE_SECONDS, _URGENT_USAGE_SECONDS = 30.0, 10.0
"""Minimum seconds between node polls. Shorter with the ingress on, as routes fail fast, and
while a report is missing."""
_FLOATING_IP_SECONDS = 5.0
_INGRESS_SECONDS, _QUIET_INGRESS_SECONDS = 3.0, 60.0


class ProblemWatch:
    """Diagnoses problems, caching unchanged results. For `eager`, see `Facts`.

    It sees only the caller's apps, so callers with different roles cannot share one.
    """

    def __init__(
        self,
        operations: ClusterOperations,
        agents: AgentConnector,
        clock: Clock,
        *,
        eager: bool = False,
    ) -> None:
        self._is_eager = eager
        self._operations = operations
        self._view = operations.memory
        self._clock = clock
        self._outputs = TaskOutputs(agents, eager=eager)
        self._firewalls = FirewallFindings(self._view, partial(agent_http.get, agents))
        self._disks = DiskSurveys(partial(agent_http.get, agents))
        self._loops = CrashLoops(operations.audit)
        self._partial = PartialApps(self._view)
        # Held during a diagnosis, so that a second caller reuses the result.
        self._looking = asyncio.Lock()
        self._sources: dict[ServiceID, object] = {}
        self._surroundings: object = None
        self._revision = self._ingress_revision = -1
        self._asked_at = self._ingress_at = -math.inf
        self._suspects: Sequence[Standing] = ()
        self._certificates: Sequence[CertificateStatus] = ()
        self._routes: Sequence[RouteProblem] = ()
        self._read_floating_ip = partial(
            current_status, self._view, partial(agent_http.get, agents)
        )
        self._floating_ip, self._floating_ip_at = FloatingIPStatus(), -math.inf
        self._confirmed_at: datetime | None = None
        self._ask_others = partial(ask_other_managers, self._view, agents, operations.me)
        self._others: OtherManagers | None = None
        self._write_failure, self._written_at = "", -math.inf
        self.knows_quorum = asyncio.Event()
        self.hosts = HostUsages(self._view, agents)
        self.standings: Mapping[ServiceID, Standing] = {}
        self.lost_quorum_at: datetime | None = None

    async def current(self) -> tuple[Problem, ...]:
        """Query the store and the nodes, and return the problems."""
        had_quorum = self.lost_quorum_at is None
        await self._check_quorum()
        await self._check_writes()
        now = monotonic()
        is_urgent = active_settings(self._view) or self.hosts.unreported
        pause = _URGENT_USAGE_SECONDS if is_urgent else _USAGE_SECONDS
        if now - self._asked_at >= pause or (had_quorum and self.lost_quorum_at):
            self._asked_at = now  # first: a short term must not spend all its time waiting
            await self.hosts.ask(searches=self._is_eager)
        else:
            await self.hosts.ask_reconnected(searches=self._is_eager)
        return await self.look()

    async def follow(self) -> None:
        """Track the quorum and the nodes' usage for `look`, until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self.hosts.follow(), name="host usages")
            while True:
                await self._check_quorum()
                await self._check_writes()
                await asyncio.sleep(_QUORUM_SECONDS)

    async def _check_quorum(self) -> None:
        asked_at = self._clock.now()
        others = None if await self._can_read() else await self._ask_others()
        # The others may have a quorum only because an election has just ended.
        if others is None or (others.have_quorum and await self._can_read()):
            self.lost_quorum_at, self._confirmed_at, self._others = None, asked_at, None
        else:
            self.lost_quorum_at = self.lost_quorum_at or self._last_known(asked_at)
            self._others = others
        self.knows_quorum.set()

    async def _can_read(self) -> bool:
        try:
            await self._operations.barrier.wait()
        except Unavailable:
            return False
        return True

    async def _check_writes(self) -> None:
        if self.lost_quorum_at or monotonic() - self._written_at < _WRITE_SECONDS:
            return
        failure = await self._operations.probe_write()
        if failure is None or isinstance(failure, NoSpace):  # a full store has its own problem
            self._write_failure, self._written_at = "", monotonic()
        else:
            await self._check_quorum()  # its loss would explain the failure
            self._write_failure = "" if self.lost_quorum_at else str(failure)

    def _last_known(self, now: datetime) -> datetime:
        """Estimate when the quorum was lost, from the time of the last known change."""
        times = [stored.updated_at for stored in (*self._view.nodes(), *self._view.services())]
        times += [task.status.timestamp for task in self._view.tasks()]
        times += [self._confirmed_at] if self._confirmed_at else []
        return min(max(times, default=now), now)

    async def look(self) -> tuple[Problem, ...]:
        """Return the problems, based on the cached quorum and node state."""
        async with self._looking:
            await self._update_standings()
            self._update_ingress()
            await self._update_floating_ip()
            now = self.lost_quorum_at or self._clock.now()
            suspects = self._with_ailing() if self._is_eager else self._suspects
            witnesses = (standing.witness(now) for standing in suspects)
            answering = {n.id for n in self._view.nodes() if not is_lost(n)} - self.hosts.silent
            await self._outputs.fetch(
                [task for task in witnesses if task and task.node_id in answering]
            )
            await self._loops.update(suspects, now)
            await self._firewalls.update(self.hosts.usages, answering)
            if not caller_apps():  # they name the volumes of other apps
                await self._disks.update(self.hosts.usages, answering)
            facts = Facts(
                now=now,
                eager=self._is_eager,
                shows_nodes=not caller_apps(),
                quorum=self.lost_quorum_at is None,
                other_managers=self._others,
                write_failure=self._write_failure,
                silent=frozenset(self.hosts.silent),
                long_silent=frozenset(self.hosts.long_silent),
                unreported=self.hosts.unreported,
                usages=dict(self.hosts.usages),
                clock_problems=self._operations.clock_reports.current(),
                firewalls=self._firewalls.found,
                disks=self._disks.found,
                stores=dict(self._view.store_usages),
                outputs=self._outputs.known,
                loop_starts=self._loops.starts,
                crashes=self._loops.crashes,
                root_expiry=root_expiry(self._view.cluster()),
                certificates=self._certificates,
                routes=self._routes,
                floating_ip=self._floating_ip,
                partial_apps=self._partial.found,
                git_logs=self._git_logs(),
            )
            if len(suspects) < _MANY_SUSPECTS:
                problems = self._diagnosed(suspects, facts)
            else:
                problems = await self._view.read_in_thread(
                    lambda: self._diagnosed(suspects, facts)
                )
            if current_caller().is_viewer:
                problems = tuple(
                    replace(problem, reason=HIDDEN_REASON, logs=(), exit_code=None)
                    if is_of_commit(problem.id)
                    else problem
                    for problem in problems
                )
            return visible_problems(self._view, problems)

    def _diagnosed(self, suspects: Sequence[Standing], facts: Facts) -> tuple[Problem, ...]:
        """Return the problems, masked, because viewers and alert channels get them."""
        found = diagnose(self._view, suspects, facts)
        problems = tuple(
            with_raised_roles(self._view, problem, self._is_privileged) for problem in found
        )
        if not any(problem.task_id or problem.id.startswith(OF_GIT) for problem in problems):
            return problems
        from manager.apps.message_masking import masked_problems  # an idle manager needs none

        return tuple(masked_problems(self._view, self._operations.sealer, problems))

    def _is_privileged(self, spec: ServiceSpec) -> bool:
        return bool(self._operations.checks.known_privileges(self._view, spec))

    def _git_logs(self) -> dict[str, tuple[str, ...]]:
        """Return the last lines of failed deploys from git, by app."""
        failed = [
            branch for branch in self._view.all_keyed(GitBranch) if branch.reported.failures
        ]
        if not failed:
            return {}
        from manager.automation.git.logs import stored_lines

        read = partial(stored_lines, self._view, self._operations.sealer)
        return {branch.app: read(branch.app)[-_GIT_LINES:] for branch in failed}

    def _with_ailing(self) -> list[Standing]:
        """Add services with failing health checks to the suspects.

        The store shows a failing health check only after all its retries have failed.
        """
        found = {standing.service.id: standing for standing in self._suspects}
        for usage in self.hosts.usages.values():
            for task in filter(None, map(self._view.task, map(TaskID, usage.failing_tasks))):
                if task.service_id in self.standings and is_wanted_and_running(task):
                    found[task.service_id] = replace(
                        self.standings[task.service_id], ailing=task
                    )
        return list(found.values())

    async def _update_standings(self) -> None:
        view, revision = self._view, self._view.revision
        if revision == self._revision:
            return
        nodes = [
            (n.id, n.state, n.spec, n.lost_since, n.addr, n.description) for n in view.nodes()
        ]
        surroundings = nodes, active_settings(view)
        known = self._sources if surroundings == self._surroundings else {}
        standings: dict[ServiceID, Standing] = {}
        sources: dict[ServiceID, object] = {}
        listed = [service.id for service in view.services() if caller_sees(owner_of(service))]
        for service in filter(None, map(view.service, listed)):
            sources[service.id] = service, tuple(view.tasks_of_service(service.id))
            if sources[service.id] == known.get(service.id):
                standings[service.id] = self.standings[service.id]
            else:
                standings[service.id] = standing_of(view, service)
                await asyncio.sleep(0)  # do not block the event loop in a large cluster
        await self._partial.update()
        self.standings, self._sources = standings, sources
        self._revision, self._surroundings = revision, surroundings
        self._suspects = [standing for standing in standings.values() if not standing.is_calm]

    async def _update_floating_ip(self) -> None:
        if monotonic() - self._floating_ip_at >= _FLOATING_IP_SECONDS:
            self._floating_ip = await self._read_floating_ip(self.hosts.silent)
            self._floating_ip_at = monotonic()

    def _update_ingress(self) -> None:
        is_quiet, now = self._view.revision == self._ingress_revision, monotonic()
        if active_settings(self._view) is None:
            self._certificates = self._routes = ()
        elif now - self._ingress_at >= (
            _QUIET_INGRESS_SECONDS if is_quiet else _INGRESS_SECONDS
        ):
            self._certificates = visible_certificates(
                self._view, self._operations.certificates.statuses()
            )
            self._routes = ingress_status(self._view).problems
            self._ingress_revision, self._ingress_at = self._view.revision, now
