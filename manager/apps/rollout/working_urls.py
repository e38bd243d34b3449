"""Finds the app's URLs that work when a rollout begins. Its response check expects them to."""

import asyncio
from contextlib import suppress
from http import HTTPStatus

from msgspec.structs import replace

from manager.apps.plan.steps import Action
from manager.apps.rollout.states import Rollout, States
from manager.ingress.handover import kept_labels
from manager.operations.operations import Operations
from manager.state.serving import gets_requests
from manager.state.view import View, adopted_volumes
from shoal.common.aio.concurrent import run_all
from shoal.common.aio.waiting import wait_for_event
from shoal.model.api.apps.probes import ProbeOutcome
from shoal.model.defaults import update_rule
from shoal.model.ingress.routes import urls_of
from shoal.model.objects import Service
from shoal.model.rollouts import AppRollout, RolloutTimers
from shoal.model.states import UpdateOrder

_HEAD_START_SECONDS = 1.0
"""How long a rollout that stops a task first waits for the answers of the old tasks."""


class WorkingUrls:
    """Probes beside the rollout's first steps, and puts the result into its timers."""

    def __init__(self, operations: Operations, rollout: AppRollout) -> None:
        self._operations = operations
        view = operations.memory
        self._rollout = rollout
        self._is_done = asyncio.Event()
        timers = view.keyed(RolloutTimers, rollout.app)
        is_own = timers is not None and timers.rollout == rollout.uid
        # A superseded rollout leaves its timers. It may have broken a URL already.
        has_written = timers is not None and any(
            t.restarts is not None for t in timers.services.values()
        )
        self._urls = set(timers.working_urls if timers and (is_own or has_written) else ())
        is_known = rollout.canary.skip or not rollout.changed or (is_own and self._urls)
        self._unprobed = [] if is_known else _visited(view, rollout.app)
        # The timers are first stored after the head start, so a new leader gives no second one.
        self._needs_head_start = bool(self._unprobed) and not is_own

    async def find(self) -> None:
        await run_all(_probe(self._operations, s, self._urls) for s in self._unprobed)
        self._is_done.set()

    async def precede(self, rollout: Rollout) -> None:
        """Wait only if the first writes may end an old task before it has answered."""
        if self._needs_head_start and any(
            step.action in (Action.REMOVE, Action.RECREATE)
            or update_rule(step.spec).order is not UpdateOrder.START_FIRST
            or adopted_volumes(self._operations.memory, step.before)
            for step in rollout.steps.values()
            if step.before is not None and step.action is not Action.KEEP
        ):
            await wait_for_event(self._is_done, _HEAD_START_SECONDS)

    def noted_in(self, states: States) -> States:
        urls = () if self._rollout.canary.skip else tuple(sorted(self._urls))
        return replace(states, timers=replace(states.timers, working_urls=urls))


async def urls_working_now(operations: Operations, app: str) -> tuple[str, ...]:
    """Return the app's URLs that answer at once. This is for a command without a rollout."""
    urls = set[str]()
    with suppress(TimeoutError):
        async with asyncio.timeout(_HEAD_START_SECONDS):
            await run_all(_probe(operations, s, urls) for s in _visited(operations.memory, app))
    return tuple(sorted(urls))


async def _probe(operations: Operations, service: Service, working: set[str]) -> None:
    probes = await operations.probe_service(service)
    answered = {p.address for p in probes if p.outcome is ProbeOutcome.ANSWERED}
    failed = {p.address for p in probes if p.status >= HTTPStatus.INTERNAL_SERVER_ERROR}
    working |= answered.intersection(urls_of(service.spec)) - failed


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
