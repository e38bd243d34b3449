"""Reconciles the tasks of a restored store with those running on the nodes. Pure.

A task that matches its service's spec gets the service's spec version and keeps running. Any
other task gets a separate version, so a normal rolling update replaces it. Tasks of unknown
services are not adopted, and their agents remove them.
"""

from collections.abc import Iterator
from datetime import datetime

from msgspec.structs import replace

from manager.backup.cluster_restore.node_records import States
from manager.dispatcher.assignments.builder import DecryptedSecrets, TaskAssignments
from manager.orchestration.tasks.new_tasks import iteration_of
from manager.state.view import View
from shoal.model.assignment import AssignedTask
from shoal.model.changes import Change, Create, Delete, Update
from shoal.model.formats.numbers import parse_integer
from shoal.model.objects import (
    NetworkAttachment,
    Node,
    Service,
    ServiceVersion,
    Task,
    TaskStatus,
    UserContainer,
)
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import DiscreteResource, GenericResource, NamedResource
from shoal.model.states import TaskState

ADOPTED = "found running when the cluster was restored"
_NO_SECRETS = DecryptedSecrets({}, lambda _: b"")


def forget_past_tasks(view: View, states: States) -> Iterator[Change]:
    """Delete tasks that have finished since the backup, so they do not start twice.

    Unassigned tasks are deleted too, then adopted or recreated.
    """
    for task in view.tasks():
        state = states.get(task.node_id) if task.node_id is not None else None
        is_gone = state is not None and task.id not in state.assignments.tasks
        if not task.ended and (is_gone or task.status.state < TaskState.ASSIGNED):
            yield Delete(task)
        elif task.ended and task.wanted and (is_gone or state is None):
            # An agent that has forgotten a completed job would run it again.
            yield Update(replace(task, desired_state=TaskState.SHUTDOWN))


def adopt_tasks(view: View, states: States, now: datetime) -> Iterator[Change]:
    """Update the backup's tasks from node state, and add newer tasks still running."""
    outdated: dict[str, list[Task]] = {}
    for node in view.nodes():
        state = states.get(node.id)
        if state is None:
            continue
        for found in state.assignments.tasks.values():
            status = state.statuses.get(found.id) or _first_status(found, now)
            task = _task_of(view, node, found, status)
            if (known := view.task(found.id)) is not None:
                if known.node_id == node.id:
                    yield _caught_up(_with_current_endpoint(known, task), found, status)
            elif task is None or task.ended:
                continue
            elif found.attached or _is_current(view, node, task, found):
                yield Create(task)
            else:
                task = replace(task, service_spec=_spec_of(found, task.service_spec))
                outdated.setdefault(task.service_id, []).append(task)
    for service in view.services():
        yield from _with_own_versions(service, outdated.get(service.id, []))


def _first_status(found: AssignedTask, now: datetime) -> TaskStatus:
    state = TaskState.RUNNING if found.attached else TaskState.ASSIGNED
    return TaskStatus(state=state, timestamp=now)


def _with_current_endpoint(known: Task, on_node: Task | None) -> Task:
    """A standalone container keeps its task id when it restarts, but not its addresses."""
    if on_node is None or on_node.attached is None:
        return known
    return replace(known, networks=on_node.networks, attached=on_node.attached)


def _caught_up(known: Task, found: AssignedTask, status: TaskStatus) -> Change:
    desired = max(known.desired_state, found.desired_state)
    newest = max(known.status, status, key=lambda each: each.state)
    return Update(replace(known, desired_state=desired, status=newest))


def _task_of(view: View, node: Node, found: AssignedTask, status: TaskStatus) -> Task | None:
    """Return the task with its service's current spec; None if the service is unknown."""
    networks = tuple(
        NetworkAttachment(
            network_id=attachment.network_id,
            addresses=attachment.addresses,
            aliases=attachment.aliases,
        )
        for attachment in found.networks
        if view.network(attachment.network_id) is not None
    )
    task = Task(
        id=found.id,
        service_id=found.service_id,
        spec_version=0,
        service_spec=ServiceSpec(),
        created_at=status.timestamp,
        updated_at=status.timestamp,
        slot=found.slot,
        node_id=node.id,
        desired_state=found.desired_state,
        status=status,
        networks=networks,
        generic_resources=tuple(_generic_resources(found, node)),
        log_driver=found.log_driver,
        reason=ADOPTED,
    )
    if found.attached and networks:
        container = UserContainer(
            network_id=networks[0].network_id,
            container_id=found.attached,
            container_name=found.name,
            aliases=networks[0].aliases,
        )
        return replace(task, attached=container)
    if (service := view.service(found.service_id)) is None:
        return None
    task = replace(task, spec_version=service.spec_version, service_spec=service.spec)
    return replace(task, job_iteration=iteration_of(service))


def _generic_resources(found: AssignedTask, node: Node) -> Iterator[GenericResource]:
    """Recover the task's assigned generic resources from its environment variables."""
    offered = node.description.resources.generic_resources if node.description else ()
    specs = (
        resource.named_resource_spec or resource.discrete_resource_spec for resource in offered
    )
    by_variable = {
        f"DOCKER_RESOURCE_{resource.kind.upper()}": resource for resource in specs if resource
    }
    for name, _, values in (entry.partition("=") for entry in found.container.env):
        spec = by_variable.get(name)
        for value in values.split(","):
            if isinstance(spec, NamedResource):
                yield GenericResource(named_resource_spec=replace(spec, value=value))
            elif isinstance(spec, DiscreteResource) and parse_integer(value) is not None:
                yield GenericResource(discrete_resource_spec=replace(spec, value=int(value)))


def _is_current(view: View, node: Node, task: Task, found: AssignedTask) -> bool:
    """Whether the node's assignment matches what the dispatcher would send for `task`.

    Fields that nodes do not get, such as constraints or `--force`, make no difference.
    """
    wanted, _ = TaskAssignments().of(view, task, node, _NO_SECRETS, drained=False)
    requested = {attachment.target: attachment.aliases for attachment in task.spec.networks}
    attached = {str(attachment.network_id): attachment.aliases for attachment in found.networks}
    same_networks = found.host_network or requested == attached
    return same_networks and _comparable(wanted) == _comparable(found)


def _comparable(task: AssignedTask) -> AssignedTask:
    mounts = tuple(sorted(task.container.mounts, key=lambda mount: mount.target))
    container = replace(task.container, mounts=mounts)
    return replace(task, container=container, registry_auth="", drained=False, routed=False)


def _spec_of(found: AssignedTask, current: ServiceSpec) -> ServiceSpec:
    """Rebuild a task's spec from its assignment. It always differs from `current`."""
    template = replace(
        current.task_template,
        container_spec=found.container,
        resources=found.resources,
        force_update=current.task_template.force_update + 1,
    )
    return replace(current, task_template=template)


def _with_own_versions(service: Service, tasks: list[Task]) -> Iterator[Change]:
    """Store adopted tasks under new spec versions, keeping the service's newest."""
    specs: list[ServiceSpec] = []
    for task in tasks:
        spec = task.service_spec
        if is_new := spec not in specs:
            specs.append(spec)
        number = service.spec_version + 1 + specs.index(spec)
        if is_new:
            name = f"{service.id}/{number}"
            yield Create(
                ServiceVersion(id=name, service_id=service.id, number=number, spec=spec)
            )
        yield Create(replace(task, spec_version=number))
    if specs:
        number = service.spec_version + len(specs) + 1
        # An update that was paused stays paused.
        update = replace(service.update, spec_version=number) if service.update else None
        yield Update(replace(service, spec_version=number, update=update))
