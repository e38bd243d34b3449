"""Resolves slot and IP address conflicts with the backup in favor of running tasks. Pure."""

from collections.abc import Container, Iterator
from datetime import datetime

from msgspec.structs import replace

from manager.backup.cluster_restore.node_records import States
from manager.orchestration.slots.transitions import remove
from manager.orchestration.tasks.slots import by_slot, slot_key_of
from manager.state.replicas import effective_replicas
from manager.state.view import View
from shoal.model.changes import Change, Delete, Update
from shoal.model.defaults import Mode, mode_of
from shoal.model.ids import TaskID
from shoal.model.objects import Task
from shoal.model.states import TaskState


def free_slots_and_addresses(
    view: View, states: States, known: Container[TaskID]
) -> Iterator[Change]:
    """Drop tasks and virtual IPs whose slot or IP address an adopted task now uses."""
    adopted = [task for task in view.tasks() if task.id not in known]
    slots = {(task.service_id, slot_key_of(task)) for task in adopted if task.wanted}
    # A standalone container that the backup knows can have new addresses too.
    containers = [task for task in view.tasks() if task.attached and task.node_id in states]
    addresses = {address for task in (*adopted, *containers) for address in _addresses(task)}
    for task in view.tasks():
        has_successor = (task.service_id, slot_key_of(task)) in slots
        if task.ended:
            # A later run of a job: the slot must not count as done.
            if has_successor and task.job_iteration is not None:
                yield Delete(task)
        elif task.node_id not in states and (has_successor or addresses & _addresses(task)):
            yield Delete(task)
    for service in view.services():
        held = service.endpoint.virtual_ips
        free = tuple(
            virtual_ip
            for virtual_ip in held
            if (virtual_ip.network_id, virtual_ip.addr) not in addresses
        )
        if free != held:
            yield Update(replace(service, endpoint=replace(service.endpoint, virtual_ips=free)))


def remove_surplus(
    view: View, states: States, known: Container[TaskID], now: datetime
) -> Iterator[Change]:
    """Scale down to the backup's replica count, preferring running and known tasks."""

    def rank(tasks: list[Task]) -> tuple[bool, bool]:
        runs = (t.node_id in states and t.status.state is TaskState.RUNNING for t in tasks)
        return not any(runs), not any(task.id in known for task in tasks)

    for service in view.services():
        if mode_of(service.spec) is not Mode.REPLICATED:
            continue
        slots = by_slot(task for task in view.tasks_of_service(service.id) if task.wanted)
        for tasks in sorted(slots.values(), key=rank)[effective_replicas(view, service) :]:
            yield from remove(tasks, "the backup has fewer replicas", now)


def _addresses(task: Task) -> set[tuple[str, str]]:
    return {
        (attachment.network_id, address)
        for attachment in task.networks
        for address in attachment.addresses
    }
