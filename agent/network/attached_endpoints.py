"""Tracks containers' networks and addresses. In memory only, with no kernel calls.

After a restart, `adopt` restores the state from container records. `reconciler` applies it to
the kernel.
"""

import zlib
from collections.abc import Sequence

from msgspec.structs import replace

from agent.network.address_pools import AddressPools
from agent.network.cluster_networks import ActiveClusterNetworks, cluster_interface
from agent.network.desired_state import (
    BRIDGE,
    GWBRIDGE,
    Attachment,
    Endpoint,
    Interface,
    PortBinding,
)
from agent.network.link_plan import KernelNames
from agent.network.local_networks import LocalNetwork
from shoal.model.errors import AlreadyExists, NotFound
from shoal.model.ids import NetworkID


class AttachedEndpoints:
    """The attached containers of one host."""

    def __init__(
        self, names: KernelNames, pools: AddressPools, cluster_networks: ActiveClusterNetworks
    ) -> None:
        self._names = names
        self._pools = pools
        self._cluster_networks = cluster_networks
        self._endpoints: dict[str, Endpoint] = {}

    def all(self) -> Sequence[Endpoint]:
        """Return all endpoints."""
        return tuple(self._endpoints.values())

    def get(self, container: str) -> Endpoint:
        """Return a container's endpoint; raise NotFound if it is not attached."""
        endpoint = self._endpoints.get(container)
        if endpoint is None:
            raise NotFound(f"container {container} is attached to no network")
        return endpoint

    def networks(self) -> set[str]:
        """Return the networks that have containers."""
        return {
            interface.network for e in self._endpoints.values() for interface in e.interfaces
        }

    def local_networks(self) -> tuple[LocalNetwork, ...]:
        """Return the local networks and the macvlan and ipvlan cluster networks."""
        return (*self._pools.local, *self._cluster_networks.macvlan_ipvlan())

    def has_unknown_networks(self) -> bool:
        """Whether a container uses a network that the restarted agent doesn't know."""
        local = (network.id for network in self.local_networks())
        return not self.networks() <= {BRIDGE, GWBRIDGE, *local, *self._cluster_networks.vnis()}

    def adopt(self, endpoint: Endpoint) -> bool:
        """Adopt an endpoint from the records; return False if it is already known."""
        if endpoint.container in self._endpoints:
            return False
        # COMPAT(stored 0.1): Agents of 0.1 stored no link.
        interfaces = tuple(
            interface
            if interface.link or interface.network not in (BRIDGE, GWBRIDGE)
            else replace(interface, link=self._names.veth(interface.ipv4))
            for interface in endpoint.interfaces
        )
        for interface in interfaces:
            self._pools.restore(endpoint.container, interface)
            if interface.network in self._cluster_networks.assigned.networks:
                self._cluster_networks.activate(NetworkID(interface.network))
        self._endpoints[endpoint.container] = replace(
            endpoint, netns_path="", interfaces=interfaces
        )
        return True

    def add(
        self, container: str, name_servers: Sequence[str], *, has_net_admin: bool = False
    ) -> None:
        """Add a container without networks; raise AlreadyExists if it is already attached."""
        if container in self._endpoints:
            raise AlreadyExists(f"container {container} is already attached to a network")
        self._endpoints[container] = Endpoint(
            container=container, name_servers=tuple(name_servers), has_net_admin=has_net_admin
        )

    def join(self, container: str, attachment: Attachment) -> bool:
        """Add an interface on a network; return whether that network is new on this host."""
        endpoint = self._endpoints[container]
        name = _free_name(endpoint, attachment)
        activated = False
        if attachment.network in (BRIDGE, GWBRIDGE) or self._pools.find_local_network(
            attachment.network
        ):
            addressed = self._pools.allocate(container, attachment)
            interface = replace(addressed, name=name, priority=attachment.priority)
            if addressed.gateways and _takes_default_route(endpoint, attachment.priority):
                others = tuple(replace(other, gateways=()) for other in endpoint.interfaces)
                endpoint = replace(endpoint, interfaces=others)
            else:
                interface = replace(interface, gateways=())
            if attachment.network == GWBRIDGE:
                interface = self._beside_lans(endpoint, interface)
        else:
            activated = self._cluster_networks.activate(NetworkID(attachment.network))
            seed = f"{container}/{attachment.network}"
            link = (
                ""
                if self._cluster_networks.is_macvlan_ipvlan(attachment.network)
                else self._free_link_name(seed)
            )
            interface = cluster_interface(attachment, name, link)
            interface = replace(
                interface, virtual_ips=self._cluster_networks.own_virtual_ips(interface)
            )
            interface = replace(
                interface, beside=self._cluster_networks.other_subnets(interface)
            )
            if attachment.is_default_route and not _has_routers(endpoint):
                routers = self._cluster_networks.routers(interface)
                interface = replace(interface, routers=routers)
        interface = replace(
            interface, link_local=attachment.link_local, sysctls=attachment.sysctls
        )
        interfaces = (*endpoint.interfaces, interface)
        self._endpoints[container] = replace(endpoint, interfaces=interfaces)
        return activated

    def _beside_lans(self, endpoint: Endpoint, gateway: Interface) -> Interface:
        """Keep replies on the gateway network, also those to a macvlan network's subnet."""
        lans = {network.id for network in self._cluster_networks.macvlan_ipvlan()}
        return replace(
            gateway,
            routes_replies=any(other.network in lans for other in endpoint.interfaces),
            only_replies=_has_routers(endpoint),
        )

    def add_port(self, container: str, binding: PortBinding) -> None:
        """Record a port that is reserved for the container."""
        endpoint = self._endpoints[container]
        self._endpoints[container] = replace(endpoint, ports=(*endpoint.ports, binding))

    def leave(self, container: str, network: str) -> None:
        """Remove the container's interface on a network and free its addresses."""
        endpoint = self._endpoints[container]
        for each in endpoint.interfaces:
            if each.network == network:
                self._pools.free(each)
        left = tuple(
            interface for interface in endpoint.interfaces if interface.network != network
        )
        self._endpoints[container] = replace(endpoint, interfaces=left)

    def move_default_route(self, container: str) -> Interface | None:
        """Give the default route to the next suitable interface; return it, or None."""
        endpoint = self._endpoints[container]
        for each in sorted(endpoint.interfaces, key=lambda each: -each.priority):
            gateways = self._pools.gateways(each)
            if gateways:
                gateway = replace(each, gateways=gateways)
                interfaces = tuple(
                    gateway if other is each else other for other in endpoint.interfaces
                )
                self._endpoints[container] = replace(endpoint, interfaces=interfaces)
                return gateway
        return None

    def remove(self, container: str) -> Endpoint | None:
        """Remove a container; its addresses stay in use until `free_addresses`."""
        return self._endpoints.pop(container, None)

    def free_addresses(self, endpoint: Endpoint) -> None:
        """Free the addresses of a removed container."""
        for interface in endpoint.interfaces:
            self._pools.free(interface)

    def without_unused_gateway_network(
        self, attachments: Sequence[Attachment]
    ) -> list[Attachment]:
        """Omit the gateway network if the task does not need it."""
        others = [
            attachment.network for attachment in attachments if attachment.network != GWBRIDGE
        ]
        return [
            attachment
            for attachment in attachments
            if not (attachment.network == GWBRIDGE and attachment.service)
            or self._cluster_networks.needs_gateway_network(others, attachment.service)
        ]

    def clear(self) -> None:
        """Forget all containers, without freeing their addresses."""
        self._endpoints.clear()

    def _free_link_name(self, seed: str) -> str:
        used = {interface.link for e in self._endpoints.values() for interface in e.interfaces}
        number = zlib.crc32(seed.encode())
        while (link := self._names.link(number)) in used:
            number += 1
        return link


def _has_routers(endpoint: Endpoint) -> bool:
    return any(interface.routers for interface in endpoint.interfaces)


def _takes_default_route(endpoint: Endpoint, priority: int) -> bool:
    """Whether a newly joined network with this priority takes the default route."""
    gateway = endpoint.default_interface
    return not gateway.gateways or priority > gateway.priority


def _free_name(endpoint: Endpoint, attachment: Attachment) -> str:
    """Return the interface's name in the container; AlreadyExists if the name is taken."""
    used = {interface.name for interface in endpoint.interfaces}
    if attachment.interface in used:
        raise AlreadyExists(
            "error renaming interface: file exists: the container has an interface"
            f" {attachment.interface}"
        )
    names = (f"{attachment.prefix}{number}" for number in range(len(used) + 1))
    return attachment.interface or next(name for name in names if name not in used)
