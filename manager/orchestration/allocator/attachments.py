"""Assigns IP addresses to standalone containers on a cluster network. Pure.

Each such container is represented by a task. It gets the IP addresses it requested (or an
error), and free ones for other IP families. Its node is already known, so it skips the
scheduler and becomes ASSIGNED.
"""

from datetime import datetime

import msgspec

from manager.orchestration.allocator import networks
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
from manager.state.view import View
from shoal.model.changes import NOTHING, Decision, Group, Update
from shoal.model.formats.addresses import address_to_int, family_of, network_of
from shoal.model.ids import IdSource, TaskID
from shoal.model.objects import (
    Network,
    NetworkAttachment,
    NetworkPool,
    TaskStatus,
    UserContainer,
)
from shoal.model.states import TaskState

MESSAGE = "attached by hand"


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Assign one container's IP addresses, or record why it must wait."""
    del ids
    task = view.task(TaskID(key))
    if task is None or task.attached is None or task.status.state is not TaskState.NEW:
        return NOTHING
    found = _attach(view, task.attached)
    if isinstance(found, str):
        if task.status.err == found:
            return NOTHING
        status = TaskStatus(state=TaskState.NEW, timestamp=now, message=found, err=found)
        changed = msgspec.structs.replace(task, status=status, updated_at=now)
        return Decision(groups=(Group((Update(changed),), reason=found),))
    status = TaskStatus(state=TaskState.ASSIGNED, timestamp=now, message=MESSAGE)
    changed = msgspec.structs.replace(task, networks=(found,), status=status, updated_at=now)
    return Decision(groups=(Group((Update(changed),), reason=MESSAGE),))


def _attach(view: View, wanted: UserContainer) -> NetworkAttachment | str:
    network = view.network(wanted.network_id)
    why = networks.why_unallocated(view, network, wanted.network_id)
    if network is None or why is not None:
        return why or f"network {wanted.network_id} was removed"
    asked = {family_of(address): address for address in wanted.addresses}
    allocator = AddressAllocator(view)
    addresses: list[str] = []
    for pools in pools_by_family(network):
        address = asked.pop(network_of(pools[0].subnet).version, "")
        if address:
            pool = next(
                (candidate for candidate in pools if _is_in(address, candidate)), pools[0]
            )
            why = _why_unavailable(view, network, pool, address)
            if why is not None:
                return why
            addresses.append(f"{address}/{network_of(pool.subnet).prefixlen}")
        elif (free_address := allocator.allocate(network, pools)) is not None:
            addresses.append(free_address)
        else:
            return no_free_address(network, pools)
    for family, address in asked.items():
        return f"network {network.name} has no IPv{family} subnet for address {address}"
    return NetworkAttachment(
        network_id=network.id, addresses=tuple(addresses), aliases=wanted.aliases
    )


def _is_in(address: str, pool: NetworkPool) -> bool:
    subnet = network_of(pool.subnet)
    return (
        int(subnet.network_address) <= address_to_int(address) <= int(subnet.broadcast_address)
    )


def _why_unavailable(
    view: View, network: Network, pool: NetworkPool, address: str
) -> str | None:
    """Return why an address is unavailable to a container; None if it is free."""
    number = address_to_int(address)
    if not _is_in(address, pool):
        return f"address {address} is not in subnet {pool.subnet} of network {network.name}"
    whole_pool = msgspec.structs.replace(pool, ip_range="")
    if number in range_of_pool(network, whole_pool).excluded:
        return f"address {address} of network {network.name} is reserved"
    what = f"address {address} of network {network.name}"
    if (holder := next(holders_of(view, network, address), None)) is not None:
        return f"{what} is already in use by {describe_holder(holder)}"
    if owner := reserved_addresses(view, network).get(number):
        return f"{what} is reserved for {owner}"
    return None
