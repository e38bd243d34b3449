"""Finds a network's reserved fixed IP addresses and their current holders. Pure."""

from collections.abc import Iterator

from manager.state.view import View
from shoal.model.apps.address_plan import AddressPlan
from shoal.model.formats.addresses import address_to_int
from shoal.model.objects import Network, Service, Task
from shoal.model.services.endpoint_options import fixed_addresses


def has_chosen_subnet(network: Network) -> bool:
    """Whether the user gave a subnet. As in Docker, fixed addresses need one."""
    return any(config.subnet for config in network.spec.ipam.config)


def reserved_addresses(view: View, network: Network) -> dict[int, str]:
    """Map a network's fixed addresses, as integers, to a description of their owner."""
    if not has_chosen_subnet(network):
        return {}
    found = {
        address_to_int(address): f"app {plan.id.partition('/')[2]}"
        for plan in view.all_keyed(AddressPlan)
        for address in plan.reserved.get(network.id, ())
    }
    for service in view.services_on_network(network.id):
        for address in fixed_addresses(service.spec.task_template, network.id):
            found[address_to_int(address)] = f"service {service.spec.name}"
    return found


def holders_of(view: View, network: Network, address: str) -> Iterator[Task | Service]:
    """Yield the tasks and services (by virtual IP) that use an IP address."""
    number = address_to_int(address)
    if number not in view.network_use(network.id).taken:
        return
    for task in view.tasks_on_network(network.id):
        held = (
            a
            for attachment in task.networks
            if attachment.network_id == network.id
            for a in attachment.addresses
        )
        if not task.ended and number in map(address_to_int, held):
            yield task
    for service in view.services():
        virtual = (
            ip.addr for ip in service.endpoint.virtual_ips if ip.network_id == network.id
        )
        if number in map(address_to_int, virtual):
            yield service


def describe_holder(holder: Task | Service) -> str:
    """Describe the holder of an address, for messages."""
    if isinstance(holder, Service):
        return f"service {holder.spec.name}"
    return f"container {holder.name}" if holder.attached else f"task {holder.name}"
