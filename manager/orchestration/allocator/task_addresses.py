"""Assigns network addresses to new tasks: from NEW to PENDING. Pure.

Runs before the scheduler, when a service or one of its new tasks changes, or an address that
they wait for is released. If a port, subnet or address is missing, the tasks stay NEW and
report why. A task keeps its addresses until it has ended.
"""

from collections.abc import Iterator, Sequence
from datetime import datetime
from ipaddress import ip_address

import msgspec

from manager.orchestration.allocator import networks, ports, virtual_ips
from manager.orchestration.allocator.addresses import (
    AddressAllocator,
    no_free_address,
    pools_by_family,
    range_of_pool,
)
from manager.orchestration.allocator.fixed_addresses import (
    describe_holder,
    holders_of,
    reserved_addresses,
)
from manager.state.kept_networks import kept_networks
from manager.state.serving import is_on_down_node
from manager.state.view import View
from shoal.model.changes import NOTHING, Decision, Group, Update
from shoal.model.defaults import is_on_host_network
from shoal.model.formats.addresses import address_to_int, family_of, network_of
from shoal.model.ids import IdSource, NetworkID, ServiceID
from shoal.model.objects import (
    Network,
    NetworkAttachment,
    NetworkPool,
    Service,
    Task,
    TaskStatus,
)
from shoal.model.services.endpoint_options import fixed_addresses
from shoal.model.services.reserved_nodes import ReservedNode
from shoal.model.states import TaskState

MESSAGE = "pending task scheduling"


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Move one service's new tasks to PENDING, or record why they must wait."""
    del ids
    service = view.service(ServiceID(key))
    if service is None:
        return NOTHING
    new = [
        task
        for task in view.tasks_of_service(service.id)
        if task.status.state is TaskState.NEW and task.wanted
    ]
    if not new:
        return NOTHING
    why = _why_unallocated(view, service)
    allocator = AddressAllocator(view)
    kept = kept_networks(view, service)
    groups = []
    new.sort(key=lambda task: _turn(view, task))
    for other in _earlier_tasks(view, new[0]):
        allocate_addresses(view, allocator, other)
    for task in new:
        found = why or allocate_addresses(view, allocator, task)
        if kept and not isinstance(found, str):
            found += tuple(_kept_attachments(view, allocator, task, kept))
        changed = _with_addresses(task, found, now)
        if changed is not None:
            reason = found if isinstance(found, str) else "nothing to wait for"
            groups.append(Group((Update(changed),), reason=reason))
    return Decision(groups=tuple(groups)) if groups else NOTHING


def _turn(view: View, task: Task) -> tuple[bool, str]:
    """A task for which an old one has stopped gets an address before all others."""
    is_reserved = view.keyed(ReservedNode, task.id) is not None
    return not is_reserved, task.id if is_reserved else ""


def _earlier_tasks(view: View, task: Task) -> Iterator[Task]:
    """Yield the tasks without addresses whose turn comes before this one's."""
    for record in view.all_keyed(ReservedNode):
        other = view.task(record.task_id)
        is_waiting = other is not None and other.wanted and other.status.state is TaskState.NEW
        if other is not None and is_waiting and _turn(view, other) < _turn(view, task):
            yield other


def address_holders(view: View, task: Task, old: Task) -> list[Task] | None:
    """Return the tasks whose end gives a new task its addresses; None if no stop does.

    On a full network, only `old`, the task that it replaces, makes room for it.
    """
    service = view.service(task.service_id)
    if service is None or _why_unallocated(view, service) is not None:
        return None
    allocator, found = AddressAllocator(view), list[Task | Service]()
    for attachment in task.requested_networks:
        if (network := view.network(NetworkID(attachment.target))) is None:
            return None
        fixed = {family_of(text): text for text in fixed_addresses(task.spec, network.id)}
        for pools in pools_by_family(network):
            if address := fixed.get(family_of(pools[0].subnet)):
                found += _other_holders(view, network, address, task)
            elif allocator.allocate(network, pools) is None:
                if not _frees_address(view, old, network, pools):
                    return None
                found.append(old)
    tasks = [holder for holder in found if isinstance(holder, Task)]
    return tasks if len(tasks) == len(found) else None


def _frees_address(
    view: View, task: Task, network: Network, pools: Sequence[NetworkPool]
) -> bool:
    """Whether a task has an address that these pools can assign after its end."""
    attachments = (held for held in task.networks if held.network_id == network.id)
    numbers = {address_to_int(address) for held in attachments for address in held.addresses}
    ranges = [range_of_pool(network, pool) for pool in pools]
    return any(
        span.first <= number <= span.last
        for number in numbers - reserved_addresses(view, network).keys()
        for span in ranges
    )


def _why_unallocated(view: View, service: Service) -> str | None:
    """Return the reason that blocks all tasks of the service, if any."""
    why = ports.why_unallocated(view, service)
    if why is not None:
        return why
    if is_on_host_network(service.spec.task_template):
        return None
    for attachment in service.spec.task_template.networks:
        network = view.network(NetworkID(attachment.target))
        why = networks.why_unallocated(view, network, attachment.target)
        if why is not None:
            return why
    return virtual_ips.why_unallocated(view, service)


def allocate_addresses(
    view: View, allocator: AddressAllocator, task: Task
) -> tuple[NetworkAttachment, ...] | str:
    """Return the task's addresses on each network, or why a network has none left."""
    if is_on_host_network(task.spec):
        return ()
    found: list[NetworkAttachment] = []
    for attachment in task.requested_networks:
        network = view.network(NetworkID(attachment.target))
        why = networks.why_unallocated(view, network, attachment.target)
        if network is None or why is not None:
            return why or f"network {attachment.target} was removed"
        addresses: list[str] = []
        fixed = {family_of(text): text for text in fixed_addresses(task.spec, network.id)}
        for pools in pools_by_family(network):
            if address := fixed.get(family_of(pools[0].subnet)):
                if why := _why_in_use(view, network, address, task):
                    return why
                addresses.append(_with_prefix(address, pools))
            elif address := allocator.allocate(network, pools):
                addresses.append(address)
            else:
                return no_free_address(network, pools)
        found.append(
            NetworkAttachment(
                network_id=network.id, addresses=tuple(addresses), aliases=attachment.aliases
            )
        )
    return tuple(found)


def _kept_attachments(
    view: View, allocator: AddressAllocator, task: Task, kept: Sequence[NetworkID]
) -> Iterator[NetworkAttachment]:
    """Yield a task's addresses on its service's kept networks, except on full ones."""
    requested = {attachment.target for attachment in task.requested_networks}
    for network in filter(None, map(view.network, kept)):
        if network.id in requested or not network.allocated:
            continue
        addresses = [allocator.allocate(network, pools) for pools in pools_by_family(network)]
        if all(addresses):
            yield NetworkAttachment(
                network_id=network.id, addresses=tuple(filter(None, addresses))
            )


def _why_in_use(view: View, network: Network, address: str, task: Task) -> str | None:
    """Return an error message if a task's fixed IP address is still in use."""
    for holder in _other_holders(view, network, address, task):
        return (
            f"fixed address {address} of network {network.name} is still in use by"
            f" {describe_holder(holder)}"
        )
    return None


def _other_holders(
    view: View, network: Network, address: str, task: Task
) -> Iterator[Task | Service]:
    """Yield the holders of a fixed IP address with which a task cannot share it.

    A task may share the address with the task it replaces, so its image can be pulled early, or
    with a task on a down node. The dispatcher sends only one such task to the nodes.
    """
    awaited = task.replaces if task.desired_state is TaskState.READY else None
    for holder in holders_of(view, network, address):
        if not isinstance(holder, Task) or not (
            holder.id == awaited or is_on_down_node(view, holder)
        ):
            yield holder


def _with_prefix(address: str, pools: Sequence[NetworkPool]) -> str:
    subnets = [network_of(pool.subnet) for pool in pools]
    subnet = next(
        (candidate for candidate in subnets if ip_address(address) in candidate), subnets[0]
    )
    return f"{address}/{subnet.prefixlen}"


def _with_addresses(
    task: Task, found: tuple[NetworkAttachment, ...] | str, now: datetime
) -> Task | None:
    if not isinstance(found, str):
        status = TaskStatus(state=TaskState.PENDING, timestamp=now, message=MESSAGE)
        return msgspec.structs.replace(task, networks=found, status=status, updated_at=now)
    if task.status.err == found:
        return None
    status = TaskStatus(state=TaskState.NEW, timestamp=now, message=found, err=found)
    return msgspec.structs.replace(task, status=status, updated_at=now)
