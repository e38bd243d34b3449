"""Checks a service's fixed IP and MAC addresses against the cluster. Pure."""

from collections.abc import Container, Iterator
from ipaddress import ip_address

from manager.orchestration.allocator.fixed_addresses import (
    describe_holder,
    has_chosen_subnet,
    holders_of,
)
from manager.orchestration.allocator.networks import chosen_pools
from manager.state.view import View
from shoal.model.apps.address_plan import AddressPlan
from shoal.model.apps.versions import app_of
from shoal.model.formats.addresses import family_of, network_of
from shoal.model.ids import NetworkID
from shoal.model.objects import Network, Service, Task
from shoal.model.services.endpoint_options import (
    MAC_ADDRESS,
    fixed_addresses,
    fixed_mac,
    option_of,
    options_on,
)
from shoal.model.spec.service import ServiceSpec
from shoal.model.validate.spec_errors import invalid


def check_fixed_addresses(view: View, spec: ServiceSpec) -> None:
    """Refuse addresses that are outside their network or already in use.

    Availability is not checked if the service already has the address, or if a deploy has
    reserved it: the deploy checked the whole app, whose services may swap addresses.
    """
    plan = view.keyed(AddressPlan, app_of(spec.labels))
    present = view.service_named(spec.name)
    for network in networks_with_options(view, spec):
        _check_mac(view, spec, network)
        kept = fixed_addresses(present.spec.task_template, network.id) if present else ()
        planned = plan.reserved.get(network.id, ()) if plan is not None else ()
        for address in fixed_addresses(spec.task_template, network.id):
            _check_in_subnet(network, address)
            if address not in (*kept, *planned):
                check_address_free(view, spec, network, address)


def networks_with_options(view: View, spec: ServiceSpec) -> Iterator[Network]:
    """Yield the networks on which the service may have fixed addresses."""
    for attachment in spec.task_template.networks:
        if attachment.driver_opts and (network := view.network(NetworkID(attachment.target))):
            yield network


def _check_mac(view: View, spec: ServiceSpec, network: Network) -> None:
    if not (mac := option_of(options_on(spec.task_template, network.id), MAC_ADDRESS)):
        return
    what = f"MAC address {mac} on network {network.name}"
    if network.spec.driver == "ipvlan":
        raise invalid("", f"{what}: ipvlan uses the parent's; remove it, or use macvlan")
    for other in view.services_on_network(network.id):
        if (
            other.spec.name != spec.name
            and fixed_mac(other.spec.task_template, network.id) == mac
        ):
            raise invalid("", f"{what} belongs to service {other.spec.name}: choose another")


def _check_in_subnet(network: Network, address: str) -> None:
    what, family = f"fixed address {address}", family_of(address)
    pools = [pool for pool in chosen_pools(network) if family_of(pool.subnet) == family]
    if not pools or not has_chosen_subnet(network):
        ipv6 = "enable_ipv6 and " if family == 6 else ""
        raise invalid(
            "",
            f"{what} needs a network with an IPv{family} subnet of your choice, and"
            f" {network.name} has none: give it {ipv6}a subnet under ipam.config",
        )
    pool = next(
        (pool for pool in pools if ip_address(address) in network_of(pool.subnet)), None
    )
    if pool is None:
        subnets = ", ".join(pool.subnet for pool in pools)
        raise invalid(
            "", f"{what} is outside network {network.name}: choose an address in {subnets}"
        )
    subnet = network_of(pool.subnet)
    roles = {
        **{
            ip_address(aux): f"the auxiliary address {name}"
            for name, aux in pool.reserved.items()
        },
        **({subnet.broadcast_address: "the broadcast address"} if family == 4 else {}),
        subnet.network_address: "the network address",
        ip_address(pool.gateway): "the gateway",
    }
    if role := roles.get(ip_address(address)):
        raise invalid("", f"{what} is {role} of network {network.name}: choose another")


def check_address_free(
    view: View,
    spec: ServiceSpec,
    network: Network,
    address: str,
    releasing: Container[str] = (),
) -> None:
    """Refuse an address that another service, app or container holds.

    `releasing` names services that are about to release their current addresses.
    """
    what = f"fixed address {address} on network {network.name}"
    for other in view.services_on_network(network.id):
        claimed = fixed_addresses(other.spec.task_template, network.id)
        if other.spec.name != spec.name and address in claimed:
            raise invalid(
                "",
                f"{what} belongs to service {other.spec.name}: choose another, or remove that",
            )
    for plan in view.all_keyed(AddressPlan):
        app = plan.id.partition("/")[2]
        if app != app_of(spec.labels) and address in plan.reserved.get(network.id, ()):
            raise invalid(
                "", f"{what} is reserved by app {app}: choose another, or remove that app"
            )
    for holder in holders_of(view, network, address):
        if _keeps_address(view, holder, spec.name, releasing):
            how = "the virtual IP of" if isinstance(holder, Service) else "in use by"
            raise invalid(
                "",
                f"{what} is {how} {describe_holder(holder)}: choose another, or remove that"
                " first",
            )


def _keeps_address(
    view: View, holder: Task | Service, asking: str, releasing: Container[str]
) -> bool:
    if isinstance(holder, Task) and holder.attached is not None:
        return True
    if isinstance(holder, Task) and not holder.wanted:
        return False
    service = holder if isinstance(holder, Service) else view.service(holder.service_id)
    if service is None:
        return False
    return service.spec.name != asking and service.spec.name not in releasing
