"""Virtual IPs: one for each service on each of its networks and IP families. Pure.

A service keeps its virtual IPs across updates. When it leaves a network, it keeps the address
there until its last task on that network has ended, so that clients still find it.
It has none where it has a fixed address, or where its app's `AddressPlan` leaves no room.
"""

from collections.abc import Iterable
from datetime import datetime

import msgspec

from manager.orchestration.allocator.addresses import (
    AddressAllocator,
    no_free_address,
    pools_by_family,
)
from manager.state.kept_networks import kept_networks
from manager.state.view import View, ingress_of
from shoal.model.apps.address_plan import AddressPlan
from shoal.model.apps.versions import app_of
from shoal.model.changes import NOTHING, Decision, Group, Update
from shoal.model.defaults import endpoint_of, ingress_ports
from shoal.model.formats.addresses import family_of, network_of
from shoal.model.ids import IdSource, NetworkID, ServiceID
from shoal.model.objects import Network, NetworkPool, Service, VirtualIP
from shoal.model.services.endpoint_options import fixed_addresses
from shoal.model.states import TaskState

DNSRR = "dnsrr"
Pools = tuple[NetworkPool, ...]
"""A network's subnets of one IP family."""


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Assign the virtual IPs that a service lacks, and release those it no longer needs."""
    del ids
    service = view.service(ServiceID(key))
    if service is None:
        return NOTHING
    allocator = AddressAllocator(view)
    found: list[VirtualIP] = []
    for network, pools in _wanted(view, service):
        have = _held(service, network, pools)
        address = have or allocator.allocate(network, pools)
        if address is not None:
            found.append(VirtualIP(network_id=network.id, addr=address))
    found.extend(_still_in_use(view, service))
    if tuple(found) == service.endpoint.virtual_ips:
        return NOTHING
    endpoint = msgspec.structs.replace(service.endpoint, virtual_ips=tuple(found))
    changed = msgspec.structs.replace(service, endpoint=endpoint, updated_at=now)
    return Decision(groups=(Group((Update(changed),), reason="virtual IPs"),))


def why_unallocated(view: View, service: Service) -> str | None:
    """Return why the service lacks a virtual IP; None if it has all of them."""
    for network, pools in _wanted(view, service):
        if not network.spec.ingress and _held(service, network, pools) is None:
            return no_free_address(network, pools)
    return None


def lacks_virtual_ip(view: View, service: Service) -> bool:
    """Whether the service lacks a virtual IP and could use a released address."""
    return any(
        _held(service, network, pools) is None for network, pools in _wanted(view, service)
    )


def _wanted(view: View, service: Service) -> Iterable[tuple[Network, Pools]]:
    """Yield each network and IP family that needs a virtual IP, ingress first."""
    if endpoint_of(service.spec).mode == DNSRR:
        return
    ingress = ingress_of(view) if ingress_ports(endpoint_of(service.spec).ports) else None
    if ingress is not None:
        yield from ((ingress, pools) for pools in pools_by_family(ingress))
    template = service.spec.task_template
    plan = view.keyed(AddressPlan, app_of(service.spec.labels))
    for target in dict.fromkeys(attachment.target for attachment in template.networks):
        found = view.network(NetworkID(target))
        if found is None or (plan is not None and target in plan.without_virtual_ips):
            continue
        fixed = set(map(family_of, fixed_addresses(template, target)))
        for pools in pools_by_family(found):
            if family_of(pools[0].subnet) not in fixed:
                yield found, pools


def _held(service: Service, network: Network, pools: Pools) -> str | None:
    family = network_of(pools[0].subnet).version
    for ip in service.endpoint.virtual_ips:
        if ip.network_id == network.id and family_of(ip.addr) == family:
            return ip.addr
    return None


def _still_in_use(view: View, service: Service) -> Iterable[VirtualIP]:
    """Return the virtual IPs on networks that the service has left but still has tasks on."""
    if endpoint_of(service.spec).mode == DNSRR:
        return ()
    named = {attachment.target for attachment in service.spec.task_template.networks}
    left = [ip for ip in service.endpoint.virtual_ips if ip.network_id not in named]
    if not left:
        return ()
    in_use = {
        attachment.network_id
        for task in view.tasks_of_service(service.id)
        if not task.ended
        for attachment in task.networks
    }
    tasks = view.tasks_of_service(service.id)
    if any(task.wanted and task.status.state is TaskState.NEW for task in tasks):
        in_use.update(kept_networks(view, service))  # such a task is about to join them
    return [ip for ip in left if ip.network_id in in_use]
