"""Allocates IP addresses on this host's local networks and its gateway subnet.

Managers allocate the addresses on cluster networks. Nothing is stored on disk: after a restart
`restore` fills the pools from the containers' records.
"""

from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Network, ip_address, ip_network

from msgspec.structs import replace

from agent.network.desired_state import (
    BRIDGE,
    GWBRIDGE,
    Attachment,
    Endpoint,
    GatewayNetwork,
    Interface,
)
from agent.network.ipam import Address, AddressPool
from agent.network.link_plan import KernelNames, ipv6_of
from agent.network.local_networks import ON_LINK, LocalNetwork, Pool
from agent.network.tunnel_plan import inner_addresses
from shoal.model.errors import Conflict, FailedPrecondition, InvalidArgument
from shoal.model.formats.addresses import mac_of


class AddressPools:
    """Address pools of the host's networks."""

    def __init__(self, names: KernelNames, local: IPv4Network, *, ipv6: bool) -> None:
        self._names = names
        self._pools = {BRIDGE: AddressPool(local)}
        self._ipv6 = ipv6
        self._prefix6 = ""
        self._reserved: dict[str, Address] = {}
        self._local: dict[str, tuple[LocalNetwork, tuple[AddressPool, ...]]] = {}

    @property
    def local(self) -> tuple[LocalNetwork, ...]:
        """Return the local networks except `bridge`, sorted by network number."""
        known = (network for network, _ in self._local.values())
        return tuple(sorted(known, key=lambda each: each.number))

    def find_local_network(self, network: str) -> LocalNetwork | None:
        """Return a local network by its id."""
        known = self._local.get(network)
        return known[0] if known is not None else None

    def set_local_networks(self, networks: Iterable[LocalNetwork], used: Iterable[str]) -> None:
        """Set all local networks; containers keep their addresses.

        Raises:
            FailedPrecondition: a network in `used` would be removed.
        """
        new = {network.id: network for network in networks}
        gone = [
            network_id
            for network_id in self._local
            if network_id not in new and network_id in {*used}
        ]
        if gone:
            name = self._local[gone[0]][0].name
            raise FailedPrecondition(f"network {name} has active endpoints")
        self._local = {
            key: self._local[key] if key in self._local else (network, _make_pools(network))
            for key, network in new.items()
        }

    def set_gateway_network(
        self, gateway_network: GatewayNetwork | None, endpoints: Iterable[Endpoint]
    ) -> None:
        """Set the task subnet; FailedPrecondition if tasks still use the old subnet."""
        self._prefix6 = (
            gateway_network.prefix6 if gateway_network is not None and self._ipv6 else ""
        )
        new = IPv4Network(gateway_network.subnet) if gateway_network is not None else None
        old = self._pools.get(GWBRIDGE)
        if new == (old.subnet if old is not None else None):
            return
        attached = [
            (endpoint.container, interface)
            for endpoint in endpoints
            if (interface := endpoint.on(GWBRIDGE)) is not None
        ]
        outside = sorted(
            container
            for container, interface in attached
            if new is None or IPv4Address(interface.ipv4) not in new
        )
        if outside:
            raise FailedPrecondition(
                f"the subnet for service tasks cannot change to {new} while these are "
                f"attached to the old one: {', '.join(outside)}"
            )
        self._pools.pop(GWBRIDGE, None)
        if new is not None:
            self._pools[GWBRIDGE] = AddressPool(new, reserved=inner_addresses(new))
        for container, interface in attached:
            self.restore(container, interface)

    def reserve(self, container: str, address: str | None) -> None:
        """Give a gateway address to no other container; None ends the reservation."""
        if address is None:
            self._reserved.pop(container, None)
        else:
            self._reserved[container] = ip_address(address.partition("/")[0])

    def allocate(self, container: str, attachment: Attachment) -> Interface:
        """Return a new interface with addresses, a MAC address and gateways.

        Raises:
            ResourceExhausted: no address is left.
            FailedPrecondition: this host has no such network now.
            InvalidArgument, Conflict: a requested address is not available.
        """
        network = attachment.network
        if network in self._local:
            return self._allocate_local(container, attachment)
        pool = self._pools.get(network)
        if pool is None:
            raise FailedPrecondition(
                "this host has no subnet for service tasks yet: no manager has assigned one"
            )
        others = self._reserved.keys() - {container} if network == GWBRIDGE else ()
        avoided = {self._reserved[other] for other in others}
        address = pool.allocate(container, _preferred(attachment), avoided)
        addresses = [f"{address}/{pool.subnet.prefixlen}"]
        if network == GWBRIDGE and self._prefix6 and attachment.ipv6:
            length = IPv6Network(self._prefix6).prefixlen + pool.subnet.prefixlen
            addresses.append(f"{ipv6_of(self._prefix6, str(address))}/{length}")
        interface = Interface(
            network=network,
            link=self._names.veth(str(address)),
            addresses=tuple(addresses),
            mac=attachment.mac or mac_of(str(address)),
        )
        return replace(interface, gateways=self.gateways(interface))

    def _allocate_local(self, container: str, attachment: Attachment) -> Interface:
        network, pools = self._local[attachment.network]
        versions = sorted({pool.subnet.version for pool in pools})
        for text in attachment.addresses:
            if ip_address(text.partition("/")[0]).version not in versions:
                raise InvalidArgument(
                    f"address {text} is not available on network {network.name}, which has"
                    " no subnet of its family"
                )
        allocated: list[tuple[AddressPool, str]] = []
        try:
            for version in versions if attachment.ipv6 else (4,):
                candidates = [pool for pool in pools if pool.subnet.version == version]
                allocated.append(_allocate_address(network, candidates, container, attachment))
        except BaseException:
            for pool, address in allocated:
                pool.free(ip_address(address))
            raise
        first = allocated[0][1]
        interface = Interface(
            network=network.id,
            link=self._names.veth(first) if network.has_bridge else "",
            addresses=tuple(
                f"{address}/{pool.subnet.prefixlen}" for pool, address in allocated
            ),
            mac=attachment.mac or mac_of(first),
        )
        return replace(interface, gateways=self.gateways(interface))

    def gateways(self, interface: Interface) -> tuple[str, ...]:
        """Return gateways for an interface's default routes; an internal network has none."""
        known = self.find_local_network(interface.network)
        if known is None:
            return self._own_gateways(interface)
        if known.internal:
            return ()
        if known.is_l3:
            return tuple(ON_LINK[":" in address] for address in interface.addresses)
        inside = {str(pool.subnet) for pool, _ in self._own_addresses(interface)}
        return tuple(p.gateway for p in known.pools if p.gateway and p.subnet in inside)

    def _own_gateways(self, interface: Interface) -> tuple[str, ...]:
        """Return the gateways on `bridge` or the gateway network."""
        pool = self._pools.get(interface.network)
        if pool is None:
            return ()
        gateway = str(pool.gateway)
        if interface.ipv6 and self._prefix6:
            return gateway, ipv6_of(self._prefix6, gateway)
        return (gateway,)

    def restore(self, container: str, interface: Interface) -> None:
        """Mark the addresses of an existing interface as used, after a restart.

        Raises:
            FailedPrecondition: another container has the address, or it is not in the subnet.
        """
        for pool, address in self._own_addresses(interface):
            if not pool.take(container, ip_address(address)):
                raise FailedPrecondition(
                    f"address {address} of container {container} is in use or not in"
                    f" {pool.subnet}"
                )

    def free(self, interface: Interface) -> None:
        """Free an interface's addresses, except those that managers allocated."""
        for pool, address in self._own_addresses(interface):
            pool.free(ip_address(address))

    def _own_addresses(self, interface: Interface) -> list[tuple[AddressPool, str]]:
        """Return (pool, IP address) for each address that this host allocated."""
        pool = self._pools.get(interface.network)
        if pool is not None:
            return [(pool, interface.ipv4)]
        _, pools = self._local.get(interface.network, (None, ()))
        addresses = [address.partition("/")[0] for address in interface.addresses]
        return [(p, a) for a in addresses for p in pools if ip_address(a) in p.subnet]


def _make_pools(network: LocalNetwork) -> tuple[AddressPool, ...]:
    return tuple(_make_pool(pool) for pool in network.pools)


def _make_pool(pool: Pool) -> AddressPool:
    return AddressPool(
        pool.network,
        gateway=ip_address(pool.gateway) if pool.gateway else None,
        within=ip_network(pool.within) if pool.within else None,
        reserved=[ip_address(address) for address in pool.reserved],
    )


def _preferred(attachment: Attachment) -> list[Address]:
    return [ip_address(text.partition("/")[0]) for text in attachment.preferred]


def _allocate_address(
    network: LocalNetwork, pools: list[AddressPool], container: str, attachment: Attachment
) -> tuple[AddressPool, str]:
    """Allocate the requested address, or one from the first subnet with room."""
    wanted = [
        address
        for address in (ip_address(text.partition("/")[0]) for text in attachment.addresses)
        if address.version == pools[0].subnet.version
    ]
    if not wanted:
        preferred = _preferred(attachment)
        candidates = [pool for pool in pools if any(map(pool.is_free, preferred))] or pools
        free = next((pool for pool in candidates if pool.has_free_address), pools[-1])
        return free, str(free.allocate(container, preferred))
    found = next((pool for pool in pools if wanted[0] in pool.subnet), None)
    if found is None:
        subnets = " or ".join(str(pool.subnet) for pool in pools)
        raise InvalidArgument(
            f"address {wanted[0]} is not in {subnets}, the subnet of network {network.name}"
        )
    if not found.take(container, wanted[0]):
        raise Conflict(f"Address already in use: {wanted[0]} on network {network.name}")
    return found, str(wanted[0])
