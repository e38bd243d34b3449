"""Adds the order of its steps, and the warnings about downtime, to a plan."""

import asyncio
from collections.abc import Container, Iterable, Sequence
from datetime import datetime

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.apps.plan.dry_run import after_changes, fits_dry_run
from manager.apps.plan.order.additions import with_providers
from manager.apps.plan.order.canary_waits import unchanged_originals, with_canary_waits
from manager.apps.plan.order.change import AppChange, Circumstances
from manager.apps.plan.order.conflicts import (
    DEFAULT_STOP_FIRST,
    has_reservations,
    stops_first_by_default,
)
from manager.apps.plan.order.downtime import downtime, may_be_interrupted
from manager.apps.plan.order.drops import Drops
from manager.apps.plan.order.migration_waits import with_migration_waits
from manager.apps.plan.order.refusals import refused_pairs
from manager.apps.plan.order.route_waits import with_route_waits
from manager.apps.plan.order.stop_first import gets_first_volume
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.render.target import Target
from manager.state.app_policies.lone_workers import is_lone_worker
from manager.state.app_policies.roles import is_reachable
from manager.state.slot_marks import is_prepared_first
from manager.state.view import View
from manager.store.draft import Draft
from manager.store.tables import Tables
from shoal.common.aio.concurrent import run_all
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.audit import SHOAL
from shoal.model.api.routes.shoal_routes import LISTENING_PORTS
from shoal.model.changes import Change, Update
from shoal.model.defaults import has_health_check, update_rule
from shoal.model.ids import IdSource
from shoal.model.objects import Service
from shoal.model.shoal_labels import OVERLAP
from shoal.model.sidecars import is_sidecar
from shoal.model.states import TaskState, UpdateOrder
from shoal.model.stored_causes import NO_ROOM, parse_cause

_ANSWER_SECONDS = 2.0


async def with_order(
    view: Tables, target: Target, plan: DeployPlan, ask: AskAgent, now: datetime, ids: IdSource
) -> DeployPlan:
    """Return the plan as add, switch, remove."""
    known = Circumstances(
        stops_app=target.intent.swap is not None,
        guards=plan.guards,
        built=_built(target),
        is_held=target.intent.canary.holds,
        is_whole=target.is_whole,
        left_out=frozenset(s.name for s in (target.deploy.unchosen if target.deploy else ())),
        may_start_first=_may_start_first(target),
    )
    ordering = _Ordering(view, (*plan.placement_changes, *plan.all_changes), now, ids)
    steps, warnings = await ordering.of(plan.services, known, ask)
    return replace(plan, services=steps, downtime=tuple(warnings))


def _built(target: Target) -> frozenset[str]:
    """A dry run has not built its images."""
    unbuilt = (name for name, service in target.app.services.items() if service.awaits_build)
    return frozenset((*unbuilt, *(target.deploy.built if target.deploy else ())))


def _may_start_first(target: Target) -> frozenset[str]:
    """A project leaves the default unset, and the spec of an earlier version has it."""
    return frozenset(
        name
        for name, service in target.app.services.items()
        if ((config := service.spec.update_config) is None and target.deploy)
        or (config is not None and config.order == UpdateOrder.START_FIRST)
        or (not target.deploy and stops_first_by_default(service.spec))
    )


async def update_downtime(
    view: Tables, steps: Sequence[ServiceStep], ask: AskAgent, now: datetime, ids: IdSource
) -> list[str]:
    """Return the warnings about downtime for updates that have no plan, such as a restart."""
    changes = [
        Update(replace(step.before, spec=step.spec, spec_version=step.before.spec_version + 1))
        for step in steps
        if step.before is not None and step.action is Action.UPDATE
    ]
    _, warnings = await _Ordering(view, changes, now, ids).of(steps, Circumstances(), ask)
    return warnings


class _Ordering:
    """Collects the facts that `Drops` needs. The pure work runs in threads."""

    def __init__(
        self, view: Tables, changes: Sequence[Change], now: datetime, ids: IdSource
    ) -> None:
        self._view = view
        self._changes = changes
        self._now = now
        self._ids = ids

    async def of(
        self, steps: Sequence[ServiceStep], known: Circumstances, ask: AskAgent
    ) -> tuple[tuple[ServiceStep, ...], list[str]]:
        """Return the steps with their order, and the warnings about downtime."""
        change, known, unknown = await asyncio.to_thread(self._examine, steps, known)
        known = await _with_ports(change, known, unknown, ask)
        if known.guards:
            known = known._replace(new_workers=await _new_workers(change, ask))
        return await asyncio.to_thread(_decide, change, known)

    def _examine(
        self, steps: Sequence[ServiceStep], known: Circumstances
    ) -> tuple[AppChange, Circumstances, list[ServiceStep]]:
        """Return what the store shows, and the services about which nodes must be asked."""
        after = Draft(self._view)
        after.apply(self._changes)
        change = self._with_first_volumes(AppChange(self._view, after, steps), known)
        known = self._with_room(change, known)._replace(refused=refused_pairs(change))
        servers = {s.spec.name for s in steps if s.before and is_reachable(s.before.spec)}
        affected = [s for s in change.steps.values() if may_be_interrupted(change, known, s)]
        servers.update(
            step.spec.name
            for step in affected
            if step.spec.name not in servers and step.spec.name in change.present_callers
        )
        unknown = [
            step
            for step in affected
            if step.spec.name not in servers
            or (step.action is Action.REMOVE and is_sidecar(step.spec))
        ]
        return change, known._replace(listening=frozenset(servers)), unknown

    def _with_first_volumes(self, change: AppChange, known: Circumstances) -> AppChange:
        """Let a task with its service's first volume start first, if there is room."""
        names = {
            name
            for name, step in change.steps.items()
            if name in known.may_start_first and gets_first_volume(change, step)
        }
        if not (names and fits_dry_run(self._view, self._changes)):
            return change
        changes = [_as_start_first(planned, names) for planned in self._changes]
        later = after_changes(self._view, changes, self._now, self._ids)
        names -= _without_room(later, names)
        steps = (
            replace(step, order=replace(step.order, starts_first=True))
            if name in names and not self._has_exchanged(later, step)
            else step
            for name, step in change.steps.items()
        )
        return AppChange(change.view, change.after, steps)

    def _with_room(self, change: AppChange, known: Circumstances) -> Circumstances:
        """Run the scheduler on a copy of the cluster, if the plan may lack room."""
        steps = [step for step in change.steps.values() if change.running(step)]
        dropped = {s.before.id for s in steps if s.before and s.is_dropped}
        reserving = [s for s in steps if s.replaces_tasks and has_reservations(s.spec)]
        if not (dropped or reserving) or not fits_dry_run(self._view, self._changes):
            return known
        beside = [planned for planned in self._changes if planned.object.id not in dropped]
        later = after_changes(self._view, beside, self._now, self._ids)
        crowded = _without_room(later, change.steps) if dropped else frozenset()
        in_place = self._in_place(later, reserving)
        if not (dropped and (crowded or in_place)):
            return known._replace(in_place=in_place)
        later = after_changes(self._view, self._changes, self._now, self._ids)
        crowded -= _without_room(later, change.steps)
        anyway = self._in_place(later, reserving)
        if crowded:
            return known._replace(crowded=crowded | (in_place - anyway), in_place=anyway)
        return known._replace(in_place=in_place, tight=in_place - anyway)

    def _in_place(self, later: View, steps: Iterable[ServiceStep]) -> frozenset[str]:
        return frozenset(step.spec.name for step in steps if self._stopped_first(later, step))

    def _stopped_first(self, later: View, step: ServiceStep) -> bool:
        """Whether a start-first update had to stop an old task to make room."""
        is_start_first = update_rule(step.spec).order is UpdateOrder.START_FIRST
        return is_start_first and self._has_exchanged(later, step)

    def _has_exchanged(self, later: View, step: ServiceStep) -> bool:
        return step.before is not None and any(
            is_prepared_first(task) and not self._view.task(task.id)
            for task in later.tasks_of_service(step.before.id)
        )


def _as_start_first(change: Change, names: Container[str]) -> Change:
    service = change.object
    if not (isinstance(change, Update) and isinstance(service, Service)):
        return change
    config = replace(DEFAULT_STOP_FIRST, order=UpdateOrder.START_FIRST.value)
    labels = {**service.spec.labels, OVERLAP: "true"}
    spec = replace(service.spec, update_config=config, labels=labels)
    return Update(replace(service, spec=spec)) if spec.name in names else change


def _decide(
    change: AppChange, known: Circumstances
) -> tuple[tuple[ServiceStep, ...], list[str]]:
    steps = with_route_waits(change, known, with_providers(change, known))
    steps = with_migration_waits(change, steps)
    steps = with_canary_waits(change, known, steps)
    change = AppChange(change.view, change.after, steps.values())
    known = _with_room_of_workers(change, known)
    drops = Drops(change, known)
    ordered = (
        replace(step, order=drops.orders[name], depends_on=drops.waits_of(step))
        for name, step in change.steps.items()
    )
    return tuple(ordered), downtime(change, known, drops)


def _with_room_of_workers(change: AppChange, known: Circumstances) -> Circumstances:
    """Let updates wait for the room of dropped services, if those go first anyway."""
    if any(
        step.is_dropped and name in known.listening and has_reservations(step.spec)
        for name, step in change.steps.items()
    ):
        return known
    return known._replace(
        crowded=known.crowded | known.tight, in_place=known.in_place - known.tight
    )


def _without_room(view: View, names: Iterable[str]) -> frozenset[str]:
    """Return the services with a task that lacks resources or an IP address."""
    return frozenset(
        service.spec.name
        for service in filter(None, map(view.service_named, names))
        for task in view.tasks_of_service(service.id)
        if task.wanted and task.status.state <= TaskState.PENDING
        if parse_cause(task.status.err).find(*NO_ROOM)
    )


async def _new_workers(change: AppChange, ask: AskAgent) -> frozenset[str]:
    """A new service has no task to ask, but the one that it copies or renames may have one."""
    originals = await asyncio.to_thread(unchanged_originals, change)
    asked = {step.spec.name: step for step in originals.values()}
    servers = (await _with_ports(change, Circumstances(), list(asked.values()), ask)).listening
    return frozenset(name for name, old in originals.items() if old.spec.name not in servers)


async def _with_ports(
    change: AppChange, known: Circumstances, steps: Sequence[ServiceStep], ask: AskAgent
) -> Circumstances:
    """Ask one node of each service on which ports its task listens."""
    queries = NodeQueries(ask, _ANSWER_SECONDS)

    async def ports_of(step: ServiceStep) -> list[int] | None:
        task = next(iter(change.running(step)), None)
        if task is None or task.node_id is None or task.status.container is None:
            return None
        if step.is_dropped and step.before and is_lone_worker(change.view, step.before):
            use = await queries.port_use(task, only_own=True)
            if use is not None and use.has_clients is False:
                return []  # such as a scheduler's port for metrics
        path = LISTENING_PORTS.path(id=task.status.container.container_id)
        return await queries.read_or_none(task.node_id, f"{path}?own=1", list[int])

    with acting_as(SHOAL):  # a deployer's plan needs the answer too
        answers = await run_all(map(ports_of, steps))
    listening, ports = set(known.listening), dict[str, list[int]]()
    for step, answer in zip(steps, answers, strict=True):
        if answer is not None:
            ports[step.spec.name] = answer
        # Without an answer, assume that a service with a health check is a server.
        if answer or (answer is None and has_health_check(step.spec)):
            listening.add(step.spec.name)
    return known._replace(listening=frozenset(listening), ports=ports)
