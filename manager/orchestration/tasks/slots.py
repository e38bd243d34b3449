"""Groups tasks by slot, and provides queries on a slot's tasks. Pure.

A slot is a replica number in a replicated service, or a node in a global one. Called by the
deciders of the service modes, the updater and the reaper.
"""

from collections.abc import Iterable, Sequence

import msgspec

from manager.orchestration.tasks import constraint_waivers
from manager.orchestration.tasks.sidecar_pairs import why_it_follows_owner
from manager.state.app_policies.restart_policy import OWN_ENDS, ended_by_itself, may_restart
from manager.state.slot_marks import stays_ended
from manager.state.view import View, creation_order
from shoal.model.defaults import endpoint_of
from shoal.model.errors import InvalidArgument
from shoal.model.objects import Node, Service, Task
from shoal.model.run_options import run_options
from shoal.model.services.constraints import without_constraints
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import TaskSpec
from shoal.model.states import Availability, NodeState, TaskState
from shoal.model.stored_causes import Why, parse_cause

SlotKey = tuple[int, str]
"""(slot number, "") in replicated services, (0, node id) in global ones."""


def slot_key_of(task: Task) -> SlotKey:
    """Return the slot that a task belongs to."""
    return (task.slot, "") if task.slot else (0, task.node_id or "")


def by_slot(tasks: Iterable[Task]) -> dict[SlotKey, list[Task]]:
    """Return the tasks of each slot, oldest first; the slots are sorted."""
    tasks_by_slot: dict[SlotKey, list[Task]] = {}
    for task in tasks:
        tasks_by_slot.setdefault(slot_key_of(task), []).append(task)
    for found in tasks_by_slot.values():
        if len(found) > 1:
            found.sort(key=creation_order)
    return dict(sorted(tasks_by_slot.items()))


def stopping(task: Task) -> bool:
    """Whether the task should stop but may still be running."""
    return not task.wanted and not task.ended and task.status.state >= TaskState.ASSIGNED


def awaits_reboot(task: Task) -> bool:
    """Whether the task has no node, and one that is rebooting may take it."""
    rebooting = parse_cause(task.status.err).find(Why.REBOOTING, Why.STARTS_AFTER_REBOOT)
    return task.status.state is TaskState.PENDING and rebooting is not None


def why_it_must_leave(view: View, task: Task) -> str | None:
    """Return why a task cannot stay on its node, as shown to users; None if it can."""
    if task.node_id is None:
        return None
    node = view.node(task.node_id)
    if node is None:
        return f"node {task.node_id} was removed"
    if node.state is NodeState.DOWN:
        return f"node {node.name} is down"
    if node.spec.availability == Availability.DRAIN:
        return f"node {node.name} is drained"
    if task.moves:
        return task.moves
    if _never_accepted(node, task):
        return f"node {node.name} lost its session before it took the task"
    return why_it_follows_owner(view, task)


def _never_accepted(node: Node, task: Task) -> bool:
    """Whether the node lost its session before its agent accepted the task.

    Such a task can be moved immediately, without waiting until the node is down. If the agent
    did start it, the agent stops it after reconnecting.
    """
    return node.lost_since is not None and task.status.state <= TaskState.ASSIGNED


def unreachable(view: View, task: Task) -> bool:
    """Whether no agent can stop the task: its node is down, gone or never accepted it."""
    node = view.node(task.node_id) if task.node_id is not None else None
    return node is None or node.state is NodeState.DOWN or _never_accepted(node, task)


def last_task(tasks: Sequence[Task]) -> Task | None:
    """Return the task whose exit decides whether the slot needs a restart.

    That is the newest task not marked for removal, or the task it was meant to replace if that
    one ended later.
    """
    kept = [task for task in tasks if task.desired_state < TaskState.REMOVE]
    if not kept:
        return None
    last = kept[-1]
    for task in reversed(kept):
        outlived = ended_by_itself(task) and task.status.timestamp > last.status.timestamp
        if task.id == last.replaces and ended_by_itself(last) and outlived:
            last = task
    return last


def is_finished(view: View, tasks: Sequence[Task]) -> bool:
    """Whether the slot's last task has ended, and nothing but a command replaces it."""
    # COMPAT(stored 0.2): A slot that version 0.2 abandoned after a power loss stays finished,
    # so an upgrade reruns no job.
    last = last_task(tasks)
    return last is not None and (
        stays_ended(last)
        or (last.status.state in OWN_ENDS and not may_restart(view, last, tasks))
    )


class OutdatedTasks(msgspec.Struct):
    """Finds tasks outdated by a spec change; caches by spec version, for one decision only."""

    view: View
    service: Service
    seen: dict[int, tuple[bool, bool]] = msgspec.field(default_factory=dict)

    def includes(self, task: Task) -> bool:
        """Whether the task must be replaced by one of the service's current spec."""
        if task.spec_version == self.service.spec_version:
            return False
        known = self.seen.get(task.spec_version)
        if known is None:
            known = self.seen[task.spec_version] = compare_specs(
                task.service_spec, self.service.spec
            )
        same, but_for_constraints = known
        if same:
            return False
        return not (but_for_constraints and self._still_fits(task))

    def _still_fits(self, task: Task) -> bool:
        if task.node_id is None:
            return False
        node = self.view.node(task.node_id)
        if node is None:
            return False
        try:
            return constraint_waivers.may_stay(self.view, task, self.service.spec, node)
        except InvalidArgument:
            return False


def compare_specs(old: ServiceSpec, new: ServiceSpec) -> tuple[bool, bool]:
    """Return whether two specs give equal tasks: (exactly, ignoring constraints)."""
    if endpoint_of(old) != endpoint_of(new):
        return False, False
    if run_options(old.labels) != run_options(new.labels):
        return False, False
    before, after = comparable_template(old), comparable_template(new)
    if before == after:
        return True, True
    return False, without_constraints(before) == without_constraints(after)


def has_same_tasks(one: ServiceSpec, other: ServiceSpec) -> bool:
    """Whether two specs give equal tasks, apart from restarts."""
    restarts = other.task_template.force_update
    template = msgspec.structs.replace(one.task_template, force_update=restarts)
    return compare_specs(msgspec.structs.replace(one, task_template=template), other)[0]


def comparable_template(spec: ServiceSpec) -> TaskSpec:
    """Return the task template with mounts sorted, as `docker service update` reorders them."""
    template, container = spec.task_template, spec.task_template.container_spec
    if container is None or len(container.mounts) < 2:
        return template
    mounts = tuple(sorted(container.mounts, key=lambda mount: mount.target))
    container = msgspec.structs.replace(container, mounts=mounts)
    return msgspec.structs.replace(template, container_spec=container)
