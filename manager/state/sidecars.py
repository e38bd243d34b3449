"""Pairs sidecar tasks with their owners: the tasks whose namespaces they join. Pure.

A sidecar's slot k pairs with its owner's slot k, wrapping around if there are fewer owners.
With a global owner, tasks pair by node. The scheduler records the pair (`NamespaceOwners`), and
it never changes.
"""

from collections.abc import Iterable, Iterator, Sequence

from manager.state.view import View, creation_order
from shoal.model.apps.versions import app_of
from shoal.model.defaults import Mode, is_job, mode_of, replicas_of
from shoal.model.objects import Service, Task
from shoal.model.sidecars import NamespaceOwners, is_sidecar, network_owner, owner_names
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import Availability, NodeState, TaskState
from shoal.model.stored_causes import CLOSED_PORTS, Why, parse_cause


def shares_namespaces(view: View, spec: ServiceSpec) -> bool:
    """Whether the service is a sidecar or has one."""
    return is_sidecar(spec) or bool(view.sidecars_of(spec.name))


def will_share_namespaces(
    view: View, spec: ServiceSpec, planned: Iterable[ServiceSpec]
) -> bool:
    """Whether the service is a sidecar or has one, once its app has the `planned` specs."""
    app = app_of(spec.labels)
    outside = (
        other.spec for other in view.sidecars_of(spec.name) if app_of(other.spec.labels) != app
    )
    return is_sidecar(spec) or any(
        spec.name in owner_names(other) for other in (*planned, *outside)
    )


def linked_services(view: View, spec: ServiceSpec) -> list[Service]:
    """Return the services that share namespaces with this one, transitively."""
    names, seen, found = [spec.name, *owner_names(spec)], {spec.name}, []
    for name in names:  # grows during the loop
        service = view.service_named(name)
        for other in (*filter(None, (service,)), *view.sidecars_of(name)):
            if other.spec.name not in seen:
                seen.add(other.spec.name)
                found.append(other)
                names += (other.spec.name, *owner_names(other.spec))
    return found


def linked_specs(view: View, spec: ServiceSpec) -> list[ServiceSpec]:
    """Return the linked services' specs, including old ones that tasks still use."""
    specs: list[ServiceSpec] = []
    for service in linked_services(view, spec):
        tasks = (task for task in view.tasks_of_service(service.id) if not task.ended)
        versions = {task.spec_version: task.service_spec for task in tasks}
        specs += (versions | {service.spec_version: service.spec}).values()
    return specs


def owner_cycle(view: View, spec: ServiceSpec) -> tuple[str, ...]:
    """Return the cycle of owners that leads back to the service; empty if none."""
    paths: list[tuple[str, ...]] = [(spec.name, owner) for owner in owner_names(spec)]
    seen: set[str] = set()
    for path in paths:  # grows during the loop
        if path[-1] == spec.name:
            return path
        if path[-1] not in seen and (service := view.service_named(path[-1])) is not None:
            seen.add(path[-1])
            paths += [(*path, owner) for owner in owner_names(service.spec)]
    return ()


def network_sidecars(view: View, owner: str) -> list[Service]:
    """Return the services, except jobs, that may listen on the owner's ports."""
    return [
        service
        for service in view.sidecars_of(owner)
        if network_owner(service.spec) == owner and not is_job(service.spec)
    ]


def joined_tasks(view: View, task: Task) -> dict[str, Task | None]:
    """Return a scheduled sidecar task's owner tasks by service name; None if missing."""
    names = owner_names(task.service_spec)
    if not names or task.status.state < TaskState.ASSIGNED:
        return {}
    record = view.keyed(NamespaceOwners, task.id)
    ids = record.by_service if record is not None else {}
    return {name: view.task(ids[name]) if name in ids else None for name in names}


def task_with_network(view: View, task: Task) -> Task:
    """Return the task that owns the network namespace that this task uses."""
    while owner := joined_tasks(view, task).get(network_owner(task.service_spec)):
        task = owner
    return task


def why_owner_is_gone(view: View, task: Task) -> str | None:
    """Return a reason if an owner task has ended or is stopping; otherwise None."""
    for name, owner in joined_tasks(view, task).items():
        if owner is None or not is_living(owner) or owner.node_id not in (None, task.node_id):
            return f"it shares a namespace with a task of {name} that has stopped"
    return None


def newer_owners(view: View, task: Task) -> Iterator[Task]:
    """Yield the replacements of this sidecar task's owner tasks."""
    for name, joined in joined_tasks(view, task).items():
        for owner in tasks_to_join(view, name, task.slot):
            is_for_task = bool(owner.slot) or owner.node_id == task.node_id
            if is_for_task and joined is not None and owner.id != joined.id:
                yield owner


def tasks_to_join(view: View, owner: str, slot: int) -> list[Task]:
    """Return the owner's task for a sidecar's slot; one per node if it is global."""
    service = view.service_named(owner)
    if service is None or is_job(service.spec):
        return []
    living = [task for task in view.tasks_of_service(service.id) if is_living(task)]
    if mode_of(service.spec) is Mode.GLOBAL:
        nodes = dict.fromkeys(task.node_id for task in living)
        slots = [[task for task in living if task.node_id == node] for node in nodes]
    else:
        paired = owner_slot(view, service, slot)
        slots = [[task for task in living if task.slot == paired]]
    return [_lasting_task(view, tasks) for tasks in slots if tasks]


def owner_slot(view: View, owner: Service, slot: int) -> int:
    """Return the slot of a replicated owner for a sidecar's slot; 0 if there is none."""
    slots = slots_of(view, owner)
    position = (max(slot, 1) - 1) % max(replicas_of(owner.spec), 1)
    return slots[position] if position < len(slots) else 0


def slots_of(view: View, service: Service) -> list[int]:
    """Return the service's occupied slots, which may have gaps from a scale-down."""
    tasks = view.tasks_of_service(service.id)
    return sorted({task.slot for task in tasks if task.desired_state < TaskState.REMOVE})


def is_living(task: Task) -> bool:
    """Whether the task runs or is about to."""
    return task.wanted and not task.ended


def is_healthy(task: Task) -> bool:
    """Whether the task is running, or only waits for a port that a sidecar may open."""
    state = task.status.state
    awaits_port = (
        state is TaskState.STARTING and parse_cause(task.status.err).kind in CLOSED_PORTS
    )
    return state is TaskState.RUNNING or awaits_port


def is_blocked(task: Task) -> bool:
    """Whether the task cannot be scheduled for lack of a node or an IP address."""
    return task.status.state < TaskState.ASSIGNED and bool(task.status.err)


def finds_no_node(task: Task) -> bool:
    """Like `is_blocked`, but a task that only waits for another's stop is about to get one."""
    return is_blocked(task) and parse_cause(task.status.err).kind is not Why.WAITS_FOR_TASK


def _lasting_task(view: View, living: Sequence[Task]) -> Task:
    """Return which of a slot's overlapping tasks will keep running."""
    oldest, *newer = sorted(living, key=creation_order)
    successors = [task for task in newer if not is_blocked(task)]
    if not successors:
        return oldest
    has_outlived_outage = (
        oldest.status.state is TaskState.RUNNING
        and oldest.spec_version == successors[-1].spec_version
        and not (oldest.moves or is_sidecar(oldest.service_spec))
        and _keeps_tasks(view, oldest)
    )
    return oldest if has_outlived_outage else successors[-1]


def _keeps_tasks(view: View, task: Task) -> bool:
    node = view.node(task.node_id) if task.node_id is not None else None
    return (
        node is not None
        and node.state is not NodeState.DOWN
        and node.spec.availability != Availability.DRAIN
    )
