"""Finds the app's URLs that work when a rollout begins. Its response check expects them to.

A rollback also learns here which sites are broken.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from msgspec.structs import replace

from manager.apps.plan.steps import Action
from manager.apps.rollout.expected_urls import expected_of, left_owing, working_urls
from manager.apps.rollout.states import Rollout, States
from manager.cluster_objects.operations import ClusterOperations
from manager.ingress.handover import kept_labels
from manager.state.serving import gets_requests
from manager.state.view import View, adopted_volumes
from shoal.common.aio.concurrent import run_all
from shoal.common.aio.waiting import wait_for_event
from shoal.common.deploy_checks.answers import Expected, broken_probes, new_errors
from shoal.model.api.apps.probes import Probe, ProbeOutcome
from shoal.model.apps.versions import AppVersion, VersionState
from shoal.model.defaults import update_rule
from shoal.model.ingress.answers import is_error, serves_page
from shoal.model.ingress.routes import urls_of
from shoal.model.objects import Service
from shoal.model.rollouts import AppRollout, OwedUrls, RolloutTimers
from shoal.model.states import UpdateOrder

_HEAD_START_SECONDS = 1.0
"""How long a rollout that needs the answers of the old tasks waits for them."""


class WorkingUrls:
    """Probes beside the rollout's first steps, and puts the result into its timers."""

    def __init__(self, operations: ClusterOperations, rollout: AppRollout) -> None:
        self._operations = operations
        view = operations.memory
        self._rollout = rollout
        self._is_done = asyncio.Event()
        timers = view.keyed(RolloutTimers, rollout.app)
        is_own = timers is not None and timers.rollout == rollout.uid
        # A superseded rollout leaves its timers. It may have broken a URL already.
        known = timers if timers and (is_own or timers.has_written) else None
        self._urls = set(known.working_urls if known else ())
        self._served = set(known.served_urls if known else ())
        self._statuses = dict(known.url_statuses if known else {})
        self._is_untouched = known is None or not known.has_written
        self._broken = set(timers.broken if timers and is_own else ())
        is_known = rollout.canary.skip or not rollout.changed or (is_own and self._urls)
        self._unprobed = [] if is_known else _visited(view, rollout.app)
        # The timers are first stored after the head start, so a new leader gives no second one.
        self._needs_head_start = bool(self._unprobed) and not is_own

    async def find(self) -> None:
        await run_all(map(self._note, self._unprobed))
        self._is_done.set()

    async def _note(self, service: Service) -> None:
        probes = await _probe(self._operations, service)
        working = working_urls(probes)
        self._urls |= working
        if self._is_broken(service, probes):
            self._broken.add(service.spec.name)
        is_return = _restores_deployed_version(self._operations.memory, self._rollout)
        if not is_return:
            self._served |= working & {p.address for p in probes if serves_page(p.status)}
        if self._is_untouched and not _has_newer_task(self._operations.memory, service):
            for url, status in _own_statuses(probes).items():
                if url not in self._served and (is_error(status) or not is_return):
                    self._statuses.setdefault(url, status)

    def _is_broken(self, service: Service, probes: Sequence[Probe]) -> bool:
        """Whether a rollback is to replace tasks that answer each probe with an error."""
        rollout = self._rollout
        step = rollout.services.get(service.spec.name)
        if not rollout.is_rollback or step is None or step.action != Action.UPDATE:
            return False
        urls = frozenset(probe.address for probe in probes)
        errors = broken_probes(probes, Expected(urls, frozenset(rollout.owed_urls.served)))
        failed = [p for p in probes if p in errors or p.outcome is ProbeOutcome.BAD_GATEWAY]
        return bool(failed) and all(probe in failed for probe in probes if probe.status)

    async def precede(self, rollout: Rollout) -> None:
        """Wait only if the first writes may end an old task, or depend on the answers."""
        if self._needs_head_start and any(
            step.action in (Action.REMOVE, Action.RECREATE)
            or step.is_at_once
            or update_rule(step.spec).order is not UpdateOrder.START_FIRST
            or adopted_volumes(self._operations.memory, step.before)
            for step in rollout.steps.values()
            if step.before is not None and step.action is not Action.KEEP
        ):
            await wait_for_event(self._is_done, _HEAD_START_SECONDS)

    def noted_in(self, states: States) -> States:
        if self._rollout.canary.skip:
            return states
        urls, served = tuple(sorted(self._urls)), tuple(sorted(self._served))
        broken = tuple(sorted(self._broken))
        timers = replace(
            states.timers,
            working_urls=urls,
            served_urls=served,
            url_statuses=dict(self._statuses),
            broken=broken,
        )
        return replace(states, timers=timers)

    async def owed_without_check(self, timers: RolloutTimers) -> OwedUrls:
        """Return what the rollout owes if it fails before its response check."""
        operations, rollout = self._operations, self._rollout
        expected = expected_of(operations.memory, rollout, timers)
        if not ((expected.urls or expected.others) and timers.has_written):
            return rollout.owed_urls
        probes = await _quick_probes(operations, rollout.app)
        return left_owing(operations.memory, rollout, expected, probes)


def _has_newer_task(view: View, service: Service) -> bool:
    """Such a task may have answered a probe that was slow, or that the ingress has held."""
    tasks = view.tasks_of_service(service.id)
    return any(t.spec_version > service.spec_version and gets_requests(view, t) for t in tasks)


def _own_statuses(probes: Sequence[Probe]) -> dict[str, int]:
    """Return what the programs have answered at each URL: the lowest status of any node."""
    own = (p for p in probes if p.status and not p.is_refused)
    worst_first = sorted(own, key=lambda probe: probe.status, reverse=True)
    return {
        p.address: p.status for p in worst_first if p.outcome is not ProbeOutcome.BAD_GATEWAY
    }


def _restores_deployed_version(view: View, rollout: AppRollout) -> bool:
    """Such a version has worked, even if it lacks a page that a later one has added."""
    version = view.keyed(AppVersion, f"{rollout.app}/{rollout.app_version}")
    old = view.keyed(AppVersion, f"{rollout.app}/{version.restores}") if version else None
    return old is not None and old.state is VersionState.DEPLOYED


async def working_now(operations: ClusterOperations, app: str) -> OwedUrls:
    """Return the app's URLs that answer at once. This is for a command without a rollout."""
    probes = await _quick_probes(operations, app)
    working = working_urls(probes)
    served = working & {probe.address for probe in probes if serves_page(probe.status)}
    return OwedUrls(working=tuple(sorted(working)), served=tuple(sorted(served)))


async def urls_still_broken(operations: ClusterOperations, app: str) -> list[str]:
    """Return the URLs that a rollout has broken, and that answer with errors now."""
    view = operations.memory
    rollout = view.keyed(AppRollout, app)
    if rollout is None or not (owed := rollout.owed_urls).working:
        return []
    rounds = await run_all(_probe(operations, service) for service in _visited(view, app))
    expected = Expected(frozenset(owed.working), frozenset(owed.served), statuses=owed.statuses)
    return sorted({probe.address for own in rounds for probe in new_errors(own, expected)})


async def _quick_probes(operations: ClusterOperations, app: str) -> list[Probe]:
    """Return the probes of the services that answer within the head start."""
    probes: list[Probe] = []

    async def add(service: Service) -> None:
        probes.extend(await _probe(operations, service))

    with suppress(TimeoutError):
        async with asyncio.timeout(_HEAD_START_SECONDS):
            await run_all(map(add, _visited(operations.memory, app)))
    return probes


async def _probe(operations: ClusterOperations, service: Service) -> list[Probe]:
    urls = urls_of(service.spec)
    return [probe for probe in await operations.probe_service(service) if probe.address in urls]


def _visited(view: View, app: str) -> list[Service]:
    services = view.services_of_app(app)
    routed = (form for service in services for form in _with_kept_routes(view, service))
    return [service for service in routed if _is_visited(view, service)]


def _with_kept_routes(view: View, service: Service) -> list[Service]:
    """Return the service, and again with the labels of each route that a move has left it."""
    specs = (replace(service.spec, labels=kept.labels) for kept in kept_labels(view, service))
    return [service, *(replace(service, spec=spec, previous_spec=None) for spec in specs)]


def _is_visited(view: View, service: Service) -> bool:
    """A probe must not wake a sleeping service."""
    tasks = view.tasks_of_service(service.id)
    return bool(urls_of(service.spec)) and any(gets_requests(view, task) for task in tasks)
