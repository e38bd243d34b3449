"""Lets one task of an update migrate the data, while its other new tasks wait. Pure."""

from manager.state.app_policies.first_starts import (
    first_start_of,
    is_silent_node,
    may_start_slowly,
    migrating_tasks,
    started_service,
    stored_migrations,
)
from manager.state.serving import is_on_down_node, is_up
from manager.state.slot_marks import kept_predecessor
from manager.state.view import View, creation_order
from shoal.model.apps.members.label import has_member_replicas
from shoal.model.apps.versions import app_of
from shoal.model.canary.records import is_candidate
from shoal.model.defaults import image_content, is_job, update_rule
from shoal.model.objects import Service, Task
from shoal.model.sidecars import is_sidecar
from shoal.model.states import TaskState


def starts_in_turn(view: View, task: Task) -> bool:
    """Whether a task belongs to an update to an image that has yet to migrate the data.

    The tasks of a new service and the members of a cluster may need each other to get ready.
    """
    spec = task.service_spec
    start, image = first_start_of(view, spec), image_content(spec)
    if start is None or start.has_new_data or image in start.finished.values():
        return False
    if is_job(spec) or is_sidecar(spec) or has_member_replicas(spec):
        return False
    service = view.service(task.service_id)
    if service is None or not may_start_slowly(view, task):
        return False
    tasks = [other for other in view.tasks_of_service(service.id) if other.wanted]
    new = [other for other in tasks if image_content(other.service_spec) == image]
    is_update = is_candidate(spec.labels) or service.update is not None or new != tasks
    return is_update and not any(map(is_up, new))


def awaited_migration(view: View, task: Task) -> Task | None:
    """Return the task that has to be ready, or to end, before a held task may start."""
    if task.desired_state is not TaskState.READY or not starts_in_turn(view, task):
        return None
    spec, turn = task.service_spec, _turn(view, task)
    for entry in stored_migrations(view, app_of(spec.labels)):
        other = view.task(entry.task) if entry.service == started_service(spec) else None
        if other and not (other.wanted or other.ended or is_silent_node(view, other.node_id)):
            return other
    together = task.created_at if update_rule(spec).parallelism != 1 else None
    ahead = (
        other
        for other in view.tasks_of_service(task.service_id)
        if other.wanted and not other.ended and other.spec == task.spec
        if other.created_at != together and not is_on_down_node(view, other)
        if other.status.state >= TaskState.ASSIGNED or not other.status.err
        if kept_predecessor(view, other) is None and _turn(view, other) < turn
    )
    return min(ahead, key=creation_order, default=None)


def _turn(view: View, task: Task) -> tuple[bool, bool, bool, tuple[object, str]]:
    """Sort key: started tasks, successors, added replicas, then prepared-first tasks."""
    is_held = task.desired_state is TaskState.READY
    return (
        is_held,
        kept_predecessor(view, task) is not None,
        not task.replaces,
        creation_order(task),
    )


def keeps_old_release(view: View, service: Service, task: Task) -> bool:
    """Whether a crashed or lost task gets a successor of its own, older spec.

    One of the new release could not start before the migration in another slot has ended.
    """
    if image_content(task.service_spec) == image_content(service.spec):
        return False
    return not may_start_slowly(view, task) and any(
        other.service_id == service.id and starts_in_turn(view, other)
        for other in migrating_tasks(view, [service])
        if other.slot != task.slot or (not task.slot and other.node_id != task.node_id)
        if not is_on_down_node(view, other)
    )
