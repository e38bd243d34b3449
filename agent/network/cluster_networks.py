"""Tracks the cluster networks in use on this host, and their VXLAN entries.

`assign` takes the managers' assignment and returns only the differences, so a change costs the
same in a small and in a large network. `overlay_plans` returns everything, for the full
comparison. No I/O.
"""

from collections.abc import Collection, Mapping
from ipaddress import ip_address, ip_interface, ip_network

import msgspec

from agent.network.desired_state import Attachment, ClusterNetworks, Interface
from agent.network.link_plan import Overlay, VxlanEntries
from agent.network.local_networks import LocalNetwork, interface_type
from shoal.model.assignment import AssignedNetwork, NetworkEndpoint
from shoal.model.errors import InvalidArgument, Unavailable
from shoal.model.formats.addresses import mac_of
from shoal.model.ids import NetworkID, NodeID, ServiceID

MAX_MTU = 65535
_NO_NETWORKS = ClusterNetworks(
    node_id=NodeID(""), underlay="", networks={}, endpoints={}, services={}
)


class EntryChange(msgspec.Struct, frozen=True, kw_only=True):
    """VXLAN entries to remove and add for the changed endpoints of one overlay network."""

    vni: int
    removed: VxlanEntries
    added: VxlanEntries


class _ActiveNetwork:
    """A network with a container on this host, as last assigned, and its remote endpoints."""

    def __init__(self, network: AssignedNetwork) -> None:
        self.network = network
        self.remote: dict[str, NetworkEndpoint] = {}
        self.macvlan_ipvlan = _macvlan_ipvlan(network)


def _macvlan_ipvlan(network: AssignedNetwork) -> LocalNetwork | None:
    """Return the settings of a macvlan or ipvlan network; None for an overlay network."""
    driver, mode, flag = interface_type(network.driver, network.options)
    if driver == "bridge":
        return None
    return LocalNetwork(
        id=network.id,
        name=network.name,
        number=0,
        driver=driver,
        pools=(),
        mtu=network.mtu or MAX_MTU,
        parent=network.options.get("parent", ""),
        mode=mode,
        flag=flag,
    )


class ActiveClusterNetworks:
    """The cluster networks that have a container on this host ("active")."""

    def __init__(self) -> None:
        self._assigned = _NO_NETWORKS
        self._active: dict[NetworkID, _ActiveNetwork] = {}
        self._tunnel_addresses: Mapping[NodeID, str] = {}

    @property
    def assigned(self) -> ClusterNetworks:
        """Return the latest assignment from the managers."""
        return self._assigned

    def assign(self, new: ClusterNetworks) -> tuple[bool, list[EntryChange]]:
        """Apply the managers' assignment; return (devices changed, VXLAN changes).

        A network that is no longer assigned is kept unchanged while a container is on it.
        """
        old, self._assigned = self._assigned, new
        rebuilt = old.underlay != new.underlay and bool(self._active)
        for key, active in self._active.items():
            network = new.networks.get(key)
            if network is None or network is active.network:
                continue
            before = (active.network.vni, active.network.mtu)
            rebuilt = rebuilt or (network.vni, network.mtu) != before
            active.network = network
        return rebuilt, self._changes()

    def activate(self, network: NetworkID) -> bool:
        """Add a network that a container joins; return whether it was not active before.

        Raises:
            Unavailable: no manager has assigned it to this host.
        """
        if network in self._active:
            return False
        known = self._assigned.networks.get(network)
        if known is None:
            raise Unavailable(
                f"network {network} is not known on this host yet: no manager has assigned it"
            )
        active = self._active[network] = _ActiveNetwork(known)
        active.remote = {
            key: endpoint
            for key, endpoint in self._assigned.endpoints.items()
            if endpoint.network_id == network and endpoint.node_id != self._assigned.node_id
        }
        return True

    def keep_only(self, networks: Collection[str]) -> bool:
        """Keep only the given networks active; return whether any were removed."""
        removed = [key for key in self._active if key not in networks]
        for key in removed:
            del self._active[key]
        return bool(removed)

    def overlay_plans(self) -> Mapping[NetworkID, Overlay]:
        """Return the active overlay networks with all their VXLAN entries."""
        return {
            key: Overlay(
                vni=active.network.vni,
                underlay=self._assigned.underlay,
                mtu=active.network.mtu,
                entries=self._entries(active, active.remote.values()),
                encrypted=active.network.encrypted,
            )
            for key, active in self._active.items()
            if not active.macvlan_ipvlan
        }

    def set_tunnel_addresses(self, destinations: Mapping[NodeID, str]) -> bool:
        """Set peers' WireGuard addresses; return whether this affects any network."""
        changed = destinations != self._tunnel_addresses
        self._tunnel_addresses = destinations
        return changed and bool(self.encrypted())

    def encrypted(self) -> Mapping[NetworkID, str]:
        """Return ids and names of the active encrypted networks."""
        return {
            key: active.network.name
            for key, active in self._active.items()
            if active.network.encrypted
        }

    def vnis(self) -> Mapping[NetworkID, int]:
        """Return the VNIs of the active overlay networks."""
        return {
            k: active.network.vni
            for k, active in self._active.items()
            if not active.macvlan_ipvlan
        }

    def macvlan_ipvlan(self) -> tuple[LocalNetwork, ...]:
        """Return the active macvlan and ipvlan networks."""
        return tuple(
            active.macvlan_ipvlan for active in self._active.values() if active.macvlan_ipvlan
        )

    def is_macvlan_ipvlan(self, network: str) -> bool:
        """Whether an active network is a macvlan or ipvlan network."""
        return self._active[NetworkID(network)].macvlan_ipvlan is not None

    def other_subnets(self, interface: Interface) -> tuple[str, ...]:
        """Return the network's subnets in which this interface has no address."""
        network = self._assigned.networks.get(NetworkID(interface.network))
        own = [ip_interface(address).network for address in interface.inner_addresses]
        subnets = [ip_network(pool.subnet) for pool in network.subnets] if network else []
        families = {subnet.version for subnet in own}
        return tuple(str(s) for s in subnets if s not in own and s.version in families)

    def routers(self, interface: Interface) -> tuple[str, ...]:
        """Return the gateways for an interface on a macvlan or ipvlan network, else none."""
        active = self._active[NetworkID(interface.network)]
        if active.macvlan_ipvlan is None or active.network.internal:
            return ()
        own = {ip_interface(address).network for address in interface.addresses}
        pools = active.network.subnets
        return tuple(p.gateway for p in pools if p.gateway and ip_network(p.subnet) in own)

    def own_virtual_ips(self, interface: Interface) -> tuple[str, ...]:
        """Return the virtual IPs for a task's interface, if it is its service's single task."""
        assigned, network = self._assigned, NetworkID(interface.network)
        services = (
            assigned.services.get(f"{network}/{task.service_id}")
            for task in assigned.endpoints.values()
            if task.network_id == network and interface.ipv4 in task.addresses
        )
        service = next(services, None)
        if service is None or not service.is_single:
            return ()
        versions = {ip_interface(address).version for address in interface.addresses}
        subnets = [ip_network(pool.subnet) for pool in assigned.networks[network].subnets]
        return tuple(
            f"{address}/{subnet.prefixlen}"
            for address in map(ip_address, service.virtual_ips)
            for subnet in subnets
            if address.version in versions and address in subnet
        )

    def needs_gateway_network(self, networks: Collection[str], service: ServiceID) -> bool:
        """Whether a task on these networks also needs the gateway network.

        It does unless all of them are internal and the service publishes no port.
        """
        known = [self._assigned.networks.get(NetworkID(network)) for network in networks]
        if not known or any(network is None or not network.internal for network in known):
            return True
        entries = (self._assigned.services.get(f"{network}/{service}") for network in networks)
        return any(entry is not None and entry.ports for entry in entries)

    def _changes(self) -> list[EntryChange]:
        removed: dict[NetworkID, list[NetworkEndpoint]] = {}
        added: dict[NetworkID, list[NetworkEndpoint]] = {}
        active, assigned, own = self._active, self._assigned, self._assigned.node_id
        for key, endpoint in assigned.endpoints.items():
            network = active.get(endpoint.network_id)
            if network is None or network.macvlan_ipvlan:
                continue
            known = network.remote.get(key)
            if known is endpoint or (endpoint.node_id == own and known is None):
                continue
            if known is not None and known != endpoint:
                removed.setdefault(endpoint.network_id, []).append(known)
                del network.remote[key]
            if endpoint.node_id != own:
                if known is None or known != endpoint:
                    added.setdefault(endpoint.network_id, []).append(endpoint)
                network.remote[key] = endpoint
        for identity, network in active.items():
            if identity not in assigned.networks or network.macvlan_ipvlan:
                continue
            for key in [key for key in network.remote if key not in assigned.endpoints]:
                removed.setdefault(identity, []).append(network.remote.pop(key))
        changes = [
            EntryChange(
                vni=active[key].network.vni,
                removed=self._entries(active[key], removed.get(key, ())),
                added=self._entries(active[key], added.get(key, ())),
            )
            for key in {**removed, **added}
        ]
        return [change for change in changes if change.removed != change.added]

    def _entries(
        self, active: _ActiveNetwork, endpoints: Collection[NetworkEndpoint]
    ) -> VxlanEntries:
        """Return endpoints' VXLAN entries; encrypted networks need a tunnel address."""
        # COMPAT(stored 0.2): Versions before 0.3 let hosts join with an IPv6 data path, which
        # VXLAN cannot reach.
        forwarding = {
            endpoint.mac: endpoint.underlay
            for endpoint in endpoints
            if ":" not in endpoint.underlay
        }
        if active.network.encrypted:
            inner = self._tunnel_addresses
            forwarding = {e.mac: inner[e.node_id] for e in endpoints if e.node_id in inner}
        return VxlanEntries(
            neighbours={
                address: endpoint.mac
                for endpoint in endpoints
                for address in endpoint.addresses
            },
            forwarding=forwarding,
            in_bridge_fdb=True,
        )


def cluster_interface(attachment: Attachment, name: str, link: str) -> Interface:
    """Return a container's interface on a cluster network; managers allocated the addresses.

    Raises:
        InvalidArgument: neither an IPv4 address nor a MAC address is given.
    """
    ipv4 = [address.partition("/")[0] for address in attachment.addresses if ":" not in address]
    if not attachment.mac and not ipv4:
        raise InvalidArgument(
            f"network {attachment.network}: an IPv4 address or a hardware address is needed"
        )
    return Interface(
        network=attachment.network,
        name=name,
        link=link,
        addresses=attachment.addresses,
        mac=attachment.mac or mac_of(ipv4[0]),
    )
