"""The last step of a stored rollout: checks that its services respond."""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from datetime import timedelta
from typing import override

from msgspec.structs import replace

from manager.apps.api_views.app import service_status
from manager.apps.plan.steps import Action
from manager.apps.rollout.expected_urls import expected_of, judged_urls, left_owing
from manager.apps.rollout.local_cluster import LocalCluster
from manager.apps.rollout.reporting.progress import POLL_SECONDS
from manager.apps.rollout.reporting.results import (
    after_server_errors,
    server_error_summary,
    unanswered_summary,
)
from manager.apps.services.alarm import Alarm
from manager.cluster_objects.operations import ClusterOperations
from manager.ingress.status import ingress_status
from manager.orchestration.tasks.readiness import readiness_of
from manager.state.cut_off_nodes import BrokenPaths
from manager.state.serving import gets_requests, is_down
from manager.state.view import View
from shoal.common.aio.concurrent import alongside, run_all
from shoal.common.clock import Clock, monotonic
from shoal.common.deploy_checks.answers import (
    DEFAULT_SECONDS,
    ERROR_SECONDS,
    Expected,
    failed_probes,
    new_errors,
    note_slow_probes,
)
from shoal.common.deploy_checks.ingress_switch import await_traefik
from shoal.common.deploy_checks.verification import (
    await_answers,
    prepare_routing,
    unchecked_summary,
)
from shoal.model.api.apps.deploys import Progress, ServiceFailure
from shoal.model.api.apps.probes import Probe
from shoal.model.api.apps.status import ServiceStatus
from shoal.model.apps.versions import SHOAL_DOMAIN, short_name
from shoal.model.apps.warnings import ChangeWarning, Note, warnings_among
from shoal.model.defaults import ingress_ports
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.ingress.routes import urls_of
from shoal.model.ingress.settings import IngressSettings
from shoal.model.objects import Service
from shoal.model.rollouts import (
    AppRollout,
    Phase,
    RolloutCheck,
    RolloutResult,
    RolloutTimers,
    StepState,
)

DOMAIN_SECONDS = 30
"""How long a new domain may take to respond; its service is running already."""
_PATH_SECONDS = 10.0
"""Within this time, two nodes report that the path between them works again."""


class _Transcript:
    """A `Display` that keeps each note once, and the last line of each state."""

    def __init__(self, lines: Iterable[Progress | Note] = ()) -> None:
        self.lines = {self._key(line): line for line in lines}

    @property
    def stored(self) -> tuple[Progress | str, ...]:
        lines = self.lines.values()
        return tuple(line if isinstance(line, Progress) else str(line) for line in lines)

    @staticmethod
    def _key(line: Progress | Note) -> object:
        return (line.kind, line.name, line.state) if isinstance(line, Progress) else line

    def update(self, progress: Progress) -> None:
        self.lines[self._key(progress)] = progress

    def note(self, text: Note) -> None:
        self.lines[text] = text


class ResponseCheck(LocalCluster):
    """One attempt at the check. It waits for no certificate, since none changes the verdict.

    Attributes:
        timers: the rollout's, with the time of the first probe.
        unanswered: the failures of the services that do not respond, by full name.
        obstacle: why the check has failed through no fault of the version.
    """

    def __init__(
        self,
        operations: ClusterOperations,
        clock: Clock,
        rollout: AppRollout,
        timers: RolloutTimers,
    ) -> None:
        super().__init__(operations)
        self._clock = clock
        self._rollout = rollout
        self.timers = timers
        view = self._view
        names = (n for n, step in rollout.services.items() if step.action != Action.REMOVE)
        services = list(filter(None, map(view.service_named, sorted(names))))
        self._statuses = [
            service_status(view, s, readiness_of(view, s), operations.me) for s in services
        ]
        self._services = {rollout.services[s.spec.name].key: s for s in services}
        self._is_silent: dict[str, bool] = {}
        self._has_errors: dict[str, bool] = {}
        self._expected = expected_of(view, rollout, timers)
        self._last_probes: dict[str, list[Probe]] = {}
        begun = view.keyed(RolloutCheck, rollout.app)
        shown = (
            list(begun.read(begun.ingress)) if begun and begun.rollout == rollout.uid else []
        )
        self._was_starting_ingress = any(isinstance(line, Progress) for line in shown)
        self._ingress, self._answers = _Transcript(shown), _Transcript()
        self._domains: tuple[str, ...] = ()
        self.unanswered: dict[str, ServiceFailure] = {}
        self.obstacle = ""

    @property
    def record(self) -> RolloutCheck:
        return RolloutCheck(
            id=RolloutCheck.id_for(self._rollout.app),
            rollout=self._rollout.uid,
            app_version=self._rollout.app_version,
            silent=tuple(sorted(filter(self._is_silent.get, self._rollout.services))),
            email=self._rollout.ingress_email or "",
            ingress=self._ingress.stored,
            domains=self._domains,
            answers=self._answers.stored,
            warnings=warnings_among((*self._ingress.lines, *self._answers.lines)),
            bystanders=tuple(
                failure
                for name, failure in self.unanswered.items()
                if name not in self._rollout.services
            ),
        )

    async def run(self, source: str) -> None:
        """Check a version of this `source`. Start a new attempt after `Unavailable`."""
        seconds = self._rollout.timeout or (
            DOMAIN_SECONDS if source == SHOAL_DOMAIN else DEFAULT_SECONDS
        )
        try:
            problems = await self._prepare(
                is_new=self.timers.enabled_ingress or self._was_starting_ingress
            )
        except Unavailable:
            raise
        except ClusterError as error:
            self.obstacle = str(error)
            return
        now = self._clock.now()
        since = self.timers.checked_since or now
        self.timers = replace(self.timers, checked_since=since)
        end = Alarm(self._view, now, self.timers.taken_over_at).end_of(
            since, timedelta(seconds=seconds)
        )
        waited = seconds - (end - now).total_seconds()
        failures, of_bystanders = await run_all(
            (
                await_answers(
                    self,
                    self._statuses,
                    self._answers,
                    seconds,
                    problems,
                    waited,
                    self._expected,
                ),
                self._check_bystanders(seconds, waited),
            )
        )
        self._note_cut_off_nodes()
        stranded = await self._stranded_services()
        if stranded:
            self.obstacle = f"{stranded[min(stranded)]}. See `shoal status`"
        for failure in (*failures, *of_bystanders):
            service = self._services[failure.service]
            if service.spec.name in stranded:
                continue
            if excuse := _excuse(self._view, service):
                self.obstacle = f"{failure.service} does not respond: {excuse}"
            elif self._has_errors[service.spec.name]:
                outcome = after_server_errors(self._view, self._rollout, urls_of(service.spec))
                self.unanswered[service.spec.name] = replace(failure, outcome=outcome)
            else:
                self.unanswered[service.spec.name] = failure

    def _note_cut_off_nodes(self) -> None:
        """Name the nodes that were not probed, because they reach no task of a service."""
        paths = BrokenPaths(self._view)
        for key, service in self._services.items():
            is_public = urls_of(service.spec) or ingress_ports(service.endpoint.ports)
            if is_public and (nodes := paths.cut_off_from(service)):
                names = " and ".join(sorted(node.name for node in nodes))
                message = (
                    f"visitors of {names} do not reach {key}, because no container"
                    " traffic passes from there to its tasks. See `shoal status`"
                )
                self._answers.note(ChangeWarning(message))

    async def _stranded_services(self) -> dict[str, str]:
        """Return why tasks cannot reach their backends, by service, unless that ends soon."""
        view, end = self._view, monotonic() + _PATH_SECONDS
        while True:
            paths = BrokenPaths(view)
            found = {
                service.spec.name: why
                for service in self._services.values()
                for task in view.tasks_of_service(service.id)
                if gets_requests(view, task) and (why := paths.why_stranded(task))
            }
            if not found or monotonic() >= end:
                return found
            await asyncio.sleep(POLL_SECONDS)

    async def _check_bystanders(
        self, seconds: int, waited: float
    ) -> tuple[ServiceFailure, ...]:
        """Check the app's other services, if a URL of theirs has turned to errors."""
        view, expected = self._view, self._expected
        others = {
            short_name(service.spec): service
            for service in view.services_of_app(self._rollout.app)
            if service.spec.name not in self._rollout.services
            if any(
                url in expected.urls or url in expected.statuses
                for url in urls_of(service.spec)
            )
        }
        self._services |= others
        me = self._operations.me
        statuses = [service_status(view, s, readiness_of(view, s), me) for s in others.values()]
        await run_all(self._probe_once(status) for status in statuses if status.running)
        broken = [s for s in statuses if self._has_errors.get(others[s.name].spec.name)]
        return await await_answers(self, broken, self._answers, seconds, {}, waited, expected)

    async def _probe_once(self, service: ServiceStatus) -> None:
        """Probe a service that gets a progress line only if that takes a while."""
        async with alongside(note_slow_probes(service.name, self._answers)):
            await self.probe(service)
        if ("address", service.name, "Waiting") in self._answers.lines:
            line = Progress(kind="address", name=service.name, state="Checked", done=True)
            self._answers.update(line)

    async def _prepare(self, *, is_new: bool) -> Mapping[str, str]:
        """Wait for the ingress; return its problems with the services' routes."""
        email, specs = self._rollout.ingress_email, [s.spec for s in self._services.values()]
        if (
            email is None
            and not self._rollout.caller.is_limited
            and not self._view.all_keyed(IngressSettings)
            and any(DOMAIN_LABEL in spec.labels for spec in specs)
        ):
            # The request has not asked to turn the ingress on.
            if self._rollout.is_rollback or self._rollout.is_of_settings:
                self._ingress.note(
                    "No domain is reachable until an admin runs: shoal ingress on"
                )
            return {}
        self._domains, problems = await prepare_routing(
            self, self._statuses, self._ingress, email or "", is_new=is_new
        )
        if any(map(urls_of, specs)) and _lacks_traefik(self._view):
            status = await self.ingress()
            if any(host.state == "starting" for host in status.hosts):
                await await_traefik(self, status)
        return problems

    @override
    async def probe(self, service: ServiceStatus) -> list[Probe]:
        """A service that was removed or scaled to zero meanwhile need not respond."""
        present = self._view.service(self._services[service.name].id)
        tasks = readiness_of(self._view, present) if present is not None else None
        is_wanted = tasks is not None and (tasks.desired or tasks.lacks_nodes)
        probes = await super().probe(service) if is_wanted else []
        name, is_mute = self._services[service.name].spec.name, bool(failed_probes(probes))
        self._has_errors[name] = not is_mute and bool(new_errors(probes, self._expected))
        self._last_probes[name] = probes
        self._is_silent[name] = is_mute or self._has_errors[name]
        return probes

    def applied_to(self, view: View, rollout: AppRollout, result: RolloutResult) -> AppRollout:
        """Return the ended rollout; `result` is what it would be without the check."""
        steps = dict(rollout.services)
        for name in steps.keys() & self.unanswered.keys():
            failed = StepState(phase=Phase.FAILED, state="Error", failure=self.unanswered[name])
            steps[name] = replace(steps[name], now=failed)
        if self.unanswered and all(map(self._has_errors.get, self.unanswered)):
            names = [failure.service for failure in self.unanswered.values()]
            result = replace(
                result, succeeded=False, summary=server_error_summary(view, rollout, names)
            )
        elif self.unanswered:
            summary = unanswered_summary(view, rollout)
            result = replace(result, succeeded=False, summary=summary)
        elif self.obstacle:
            summary = unchecked_summary(rollout.app, self.obstacle)
            result = replace(result, succeeded=False, summary=summary)
        ended = replace(rollout, services=steps, result=result)
        probes = [probe for own in self._last_probes.values() for probe in own]
        return replace(ended, owed=left_owing(view, ended, self._expected, probes))


async def silent_services(
    operations: ClusterOperations,
    services: Sequence[Service],
    working_urls: Iterable[str] = (),
    served_urls: Iterable[str] = (),
    timeout: int = 0,
) -> tuple[list[ServiceFailure], list[Note]]:
    """Check services outside of a rollout; return the failures and the warnings.

    The ingress stays as it is, and may excuse them.
    """
    view, shown = operations.memory, _Transcript()
    statuses = [
        service_status(view, service, readiness_of(view, service), operations.me)
        for service in services
        if not _excuse(view, service)
    ]
    cluster = LocalCluster(operations)
    judged = judged_urls(services)
    expected = Expected(
        judged.intersection(working_urls),
        judged.intersection(served_urls),
        timeout or ERROR_SECONDS,
    )
    seconds = timeout or DEFAULT_SECONDS
    failures = await await_answers(cluster, statuses, shown, seconds, {}, 0, expected)
    warnings = [line for line in shown.lines.values() if not isinstance(line, Progress)]
    return [replace(f, outcome="") for f in failures], warnings  # their ports are unchanged


def _lacks_traefik(view: View) -> bool:
    status = ingress_status(view)
    return status.on and not any(host.state == "running" for host in status.hosts)


def _excuse(view: View, checked: Service) -> str:
    """Return a reason for a service's silence that is not its spec, or ""."""
    service = view.service(checked.id)
    container = checked.spec.task_template.container_spec
    if service is None or service.spec.task_template.container_spec != container:
        return "another client has changed it meanwhile"
    if urls_of(service.spec) and _lacks_traefik(view):
        return "the ingress runs on no node. See `shoal ingress status`"
    if not readiness_of(view, service).running:
        for task in view.tasks_of_service(service.id):
            node = view.node(task.node_id) if task.node_id else None
            if node is not None and is_down(node) and not task.ended:
                return f"its node {node.name} is down. See `shoal node ls`"
    return ""
