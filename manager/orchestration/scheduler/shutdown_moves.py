"""Marks the tasks that can leave a node before it shuts down. Pure.

Keyed by node. As rebalancing does, it only sets `Task.moves`, and the orchestrator replaces the
task in its update order. A task stays if it has local data, also outside volumes, is a job, or
has no room elsewhere. Sidecars follow their owners. The marks are removed if the shutdown is
cancelled.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from datetime import datetime

from msgspec.structs import replace

from manager.orchestration.scheduler.app_nodes import AppNodes
from manager.orchestration.scheduler.schedule import SchedulingPass
from manager.orchestration.scheduler.sidecars import SidecarPlacement
from manager.orchestration.scheduler.volume_hosts import VolumeHosts, has_local_data
from manager.state.app_policies.found_data import has_found_data
from manager.state.node_fit.nodeinfo import Load
from manager.state.sidecars import is_living
from manager.state.view import View
from shoal.model.changes import NOTHING, Decision, Group, Update
from shoal.model.defaults import is_job
from shoal.model.ids import IdSource, NodeID, ServiceID, TaskID
from shoal.model.objects import Service, Task, TaskStatus
from shoal.model.shutdowns import NodeShutdown, Stage
from shoal.model.sidecars import is_sidecar
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why, parse_cause


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Mark the tasks of a node that is shutting down, or unmark those of one that is not."""
    del ids
    node, record = view.node(NodeID(key)), view.keyed(NodeShutdown, key)
    if node is None:
        return NOTHING
    tasks = [task for task in view.tasks_of_node(node.id) if is_living(task)]
    if record is None:
        marked = (task for task in tasks if parse_cause(task.moves).kind is Why.SHUTTING_DOWN)
        return _marking(marked, "", "its node does not shut down", now)
    if record.stage not in (Stage.MOVING, Stage.MOVED):
        return NOTHING
    free = [task for task in tasks if not task.moves and _is_portable(view, task)]
    why = Why.SHUTTING_DOWN(node.name).text
    return _marking(_with_room_elsewhere(view, free, now), why, why, now)


def _is_portable(view: View, task: Task) -> bool:
    spec = task.service_spec
    is_replica = bool(task.slot) and not is_job(spec) and not is_sidecar(spec)
    service = view.service(task.service_id)
    if service is not None and has_found_data(view, service):
        return False
    return is_replica and not has_local_data(view, task) and _can_take_sidecars(view, task)


def _can_take_sidecars(view: View, task: Task) -> bool:
    """The scheduler would place an owner without them, which is only right after a loss."""
    if not view.sidecars_of(task.service_spec.name):
        return True
    placement = SidecarPlacement(view, Load(view), VolumeHosts(view), AppNodes(view))
    return bool(placement.suitable_nodes(task))


def _with_room_elsewhere(view: View, tasks: Iterable[Task], now: datetime) -> Iterator[Task]:
    """Yield the tasks whose replacements the scheduler could place, all at the same time."""
    by_service = defaultdict[ServiceID, dict[TaskID, Task]](dict)
    for task in tasks:
        by_service[task.service_id][task.id] = task
    trial = SchedulingPass(view, now, trial=lambda *_: None)
    for identity, own in sorted(by_service.items()):
        if (service := view.service(identity)) is None:
            continue
        for group in trial.schedule([_replacement(t, service, now) for t in own.values()]):
            placed = group.changes[0].object
            if isinstance(placed, Task) and placed.id in own and placed.node_id is not None:
                yield own[placed.id]


def _replacement(task: Task, service: Service, now: datetime) -> Task:
    return replace(
        task,
        service_spec=service.spec,
        spec_version=service.spec_version,
        node_id=None,
        replaces=None,
        status=TaskStatus(state=TaskState.PENDING, timestamp=now),
    )


def _marking(tasks: Iterable[Task], moves: str, reason: str, now: datetime) -> Decision:
    changes = (Update(replace(task, moves=moves, updated_at=now)) for task in tasks)
    return Decision(groups=tuple(Group((change,), reason) for change in changes))
