"""Tells a node that cannot start tasks from a release that cannot start. Pure.

An error's text does not say which it is, so an app's task that never ran is replaced at once,
and the scheduler prefers another node. The failure counts only when no other node is left.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta
from itertools import takewhile

from manager.state.serving import is_deployed_app
from manager.state.view import View
from shoal.model.apps.lifecycle import is_one_off
from shoal.model.apps.versions import app_of
from shoal.model.ids import NodeID
from shoal.model.objects import Task
from shoal.model.sidecars import is_sidecar
from shoal.model.states import TaskState
from shoal.model.stored_causes import EXITS, Why, parse_cause

SPARE_TRIES = 3
"""How many tasks of a slot may fail to start in a row before a failure counts."""
AVOIDED_FOR = timedelta(minutes=5)
_WHILE_STARTING = (Why.STARTING, Why.STARTING_PROGRESS, Why.WILL_RETRY)
_OF_THE_PROGRAM = (*EXITS, Why.STOPPED_UNHEALTHY, Why.STOPPED_DAMAGED, Why.POST_START_FAILED)


def start_error(task: Task) -> str:
    """Return why the task's node did not start its program; "" if it did, or still may."""
    if (move := parse_cause(task.moves)).kind is Why.STALLED:
        return move.detail
    status = task.status
    never_ran = status.state is TaskState.REJECTED or (
        status.state is TaskState.FAILED
        and parse_cause(status.message).kind in _WHILE_STARTING
        and parse_cause(status.err).kind not in _OF_THE_PROGRAM
        and not (status.container and status.container.pid)
    )
    return status.err if never_ran else ""


def is_blamed_on_node(view: View, task: Task) -> bool:
    """Whether the task failed to start, and the next one may succeed on another node."""
    return bool(start_error(task)) and has_spare_try(view, task)


def has_spare_try(view: View, task: Task) -> bool:
    """Whether the slot's tries so far were few, and all on different nodes."""
    if not _may_change_node(view, task):
        return False
    earlier = [
        other
        for other in _same_version(view, task)
        if other.slot == task.slot and other.created_at <= task.created_at
        if other.id != task.id and not other.wanted
    ]
    earlier.sort(key=lambda other: other.created_at, reverse=True)
    nodes = [other.node_id for other in takewhile(start_error, earlier)]
    return len(nodes) < SPARE_TRIES and len({*nodes, task.node_id}) > len(nodes)


def avoided_nodes(view: View, task: Task, now: datetime) -> set[NodeID]:
    """Return the nodes that recently failed to start a task like this one."""
    if not _may_change_node(view, task):
        return set()
    return {
        other.node_id
        for other in _same_version(view, task)
        if other.node_id and start_error(other) and now < other.updated_at + AVOIDED_FOR
    }


def _may_change_node(view: View, task: Task) -> bool:
    spec = task.service_spec
    if not task.slot or is_sidecar(spec) or is_one_off(spec.labels):
        return False
    return is_deployed_app(view, app_of(spec.labels))


def _same_version(view: View, task: Task) -> Sequence[Task]:
    return [
        other
        for other in view.tasks_of_service(task.service_id)
        if (other.spec_version, other.job_iteration) == (task.spec_version, task.job_iteration)
    ]
