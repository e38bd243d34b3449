"""Dry run of a deploy: simulates the leader's control loop on a copy of the cluster state.

The clock is frozen in the copy, so no deadline expires and no node is lost.
"""

from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from typing import NamedTuple

from msgspec.structs import replace

from manager.apps.plan.dry_run_copies import copy_reports
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.services.waiting_notices import waiting_warnings
from manager.orchestration.control_loop.table import TABLE
from manager.orchestration.nodes import node_health
from manager.orchestration.tasks.readiness import NO_NODE, readiness_of, waiting_of
from manager.orchestration.tasks.slots import OutdatedTasks, stopping
from manager.state.view import View
from manager.store.draft import Draft
from manager.store.tables import Tables
from shoal.model.api.apps.deploys import PlannedChange
from shoal.model.apps.spec_differences import differing_fields
from shoal.model.apps.versions import short_name
from shoal.model.changes import Change, Update
from shoal.model.defaults import is_job
from shoal.model.errors import InvalidArgument
from shoal.model.ids import IdSource, TaskID
from shoal.model.objects import Node, Service, Task, TaskStatus
from shoal.model.sidecars import is_sidecar
from shoal.model.spec.service import ServiceSpec, UpdateConfig
from shoal.model.states import TaskState

MAX_TASKS = 5000
_UPDATE_STEPS = 20
"""Longer rolling updates are simulated in larger steps, since each step reads all tasks."""
_MAX_PASSES = 10 * _UPDATE_STEPS
_ROWS = tuple(row for row in TABLE if row.decide is not node_health.decide)


class Forecast(NamedTuple):
    """What a plan would do.

    Attributes:
        later: the cluster afterwards.
        starts: the services that would get new tasks, with those tasks' nodes.
        warnings: about the replicas that would wait for a node that is down, drained or paused.
    """

    changes: tuple[PlannedChange, ...]
    later: View
    starts: list[tuple[ServiceSpec, list[Node]]]
    warnings: list[str]


def forecast(today: Tables, plan: DeployPlan, now: datetime, ids: IdSource) -> Forecast:
    """Simulate a plan on a copy of the cluster; `today` is not changed."""
    later = after_changes(today, (*plan.placement_changes, *plan.all_changes), now, ids)
    changes = (
        *(PlannedChange(kind=s.kind, name=s.name, action=s.action) for s in plan.objects),
        *(_service_change(step, today, later) for step in plan.services),
    )
    services = [found for s in plan.services if (found := later.service_named(s.spec.name))]
    warnings = [
        warning
        for service in services
        for warning in waiting_warnings(later, service, waiting_of(later, service))
    ]
    starts = [(service.spec, _new_nodes(service, today, later)) for service in services]
    return Forecast(
        changes, later, [(spec, nodes) for spec, nodes in starts if nodes], warnings
    )


def _new_nodes(service: Service, today: Tables, later: Tables) -> list[Node]:
    new = (task for task in later.tasks_of_service(service.id) if today.task(task.id) is None)
    return list(filter(None, map(later.node, {task.node_id for task in new if task.node_id})))


def service_forecast(
    today: Tables,
    steps: Sequence[ServiceStep],
    changes: Sequence[Change],
    now: datetime,
    ids: IdSource,
) -> tuple[PlannedChange, ...]:
    """Return what the changes would do to the service of each step."""
    later = after_changes(today, changes, now, ids)
    return tuple(_service_change(step, today, later) for step in steps)


def after_changes(
    today: Tables, changes: Sequence[Change], now: datetime, ids: IdSource
) -> Tables:
    """Return a copy of the cluster once the control loop has acted on the changes."""
    if (tasks := _task_count(today, changes)) > MAX_TASKS:
        raise InvalidArgument(
            f"a dry run follows at most {MAX_TASKS} tasks, and this one has {tasks}; name"
            " fewer services"
        )
    simulation = Simulation(today, now, ids)
    simulation.run([without_pauses(today, change) for change in changes])
    return simulation.view


def fits_dry_run(today: Tables, changes: Sequence[Change]) -> bool:
    """Whether `after_changes` can follow the tasks of these changes."""
    return _task_count(today, changes) <= MAX_TASKS


def _task_count(today: Tables, changes: Sequence[Change]) -> int:
    services = (change.object for change in changes if isinstance(change.object, Service))
    return sum(readiness_of(today, service).desired for service in services)


def without_pauses(view: Tables, change: Change) -> Change:
    """Give a changed service update settings that need no clock, and few passes."""
    service = change.object
    if not isinstance(change, Update) or not isinstance(service, Service):
        return change
    config = service.spec.update_config or UpdateConfig(parallelism=1)
    least = -(-readiness_of(view, service).desired // _UPDATE_STEPS)
    parallelism = config.parallelism and max(config.parallelism, least)
    config = replace(config, delay=0, parallelism=parallelism)
    return Update(replace(service, spec=replace(service.spec, update_config=config)))


class Simulation:
    """The control loop without a store, with simulated agents that act instantly."""

    def __init__(self, today: Tables, now: datetime, ids: IdSource) -> None:
        self.view = Draft(today)
        self._now = now
        self._ids = ids
        self._dirty: list[dict[str, None]] = [{} for _ in _ROWS]
        self._changed_tasks: dict[TaskID, None] = {}

    def run(
        self, changes: Sequence[Change], observe: Callable[[], None] = lambda: None
    ) -> None:
        """Apply the changes and run until the state settles; call `observe` after each pass."""
        self._apply(changes)
        for _ in range(_MAX_PASSES):
            for position, row in enumerate(_ROWS):
                keys, self._dirty[position] = self._dirty[position], {}
                for key in keys:
                    for group in row.decide(self.view, key, self._now, self._ids).groups:
                        self._apply(group.changes)
            observe()
            self._apply([*self._reports(), *copy_reports(self.view)])
            if not any(self._dirty):
                return

    def _apply(self, changes: Sequence[Change]) -> None:
        for event in self.view.apply(changes):
            if isinstance(event.after, Task):
                self._changed_tasks[event.after.id] = None
            for row, dirty in zip(_ROWS, self._dirty, strict=True):
                dirty.update(dict.fromkeys(row.keys_to_wake(event, self.view)))

    def _reports(self) -> Iterator[Change]:
        changed, self._changed_tasks = self._changed_tasks, {}
        for task in map(self.view.task, changed):
            if task is None or task.status.state < TaskState.ASSIGNED:
                continue
            state = TaskState.SHUTDOWN if stopping(task) else task.desired_state
            if not task.ended and state > task.status.state:
                yield Update(replace(task, status=TaskStatus(state=state, timestamp=self._now)))


def _follows_owner(task: Task, later: Tables) -> bool:
    after = later.task(task.id)
    is_replaced = after is None or after.desired_state is TaskState.SHUTDOWN
    return is_sidecar(task.service_spec) and is_replaced


def _service_change(step: ServiceStep, today: Tables, later: Tables) -> PlannedChange:
    change = PlannedChange(kind="service", name=short_name(step.spec), action=step.action)
    service = later.service_named(step.spec.name)
    if service is None:
        return change
    if step.before is not None:
        outdated = OutdatedTasks(today, service)
        replaces_all = step.action is Action.RECREATE or (
            step.action is Action.UPDATE and is_job(step.spec)
        )
        restarts = sum(
            replaces_all or outdated.includes(task) or _follows_owner(task, later)
            for task in today.tasks_of_service(step.before.id)
            if task.wanted and not task.ended
        )
        fields = differing_fields(step.before.spec, step.spec)
        change = replace(change, fields=fields, restarts=restarts)
    tasks = readiness_of(later, service).without(waiting_of(later, service))
    reasons = [
        task.status.err
        for task in tasks.coming
        if task.status.state <= TaskState.PENDING and task.status.err
    ]
    if tasks.lacks_nodes:
        reasons = [NO_NODE]
    return replace(change, unplaced=len(reasons), reason=reasons[0] if reasons else "")
