"""Connects a container's interfaces to the host's devices."""

from collections.abc import Mapping, Sequence

from agent.network.cluster_networks import ActiveClusterNetworks
from agent.network.container_namespace import add_interfaces
from agent.network.desired_state import Interface
from agent.network.link_plan import (
    MIN_IPV6_MTU,
    HostFacts,
    KernelNames,
    bridge_port,
    bridges_by_network,
)
from agent.network.link_reconciler import LinkReconciler
from agent.network.local_networks import LocalNetwork
from agent.network.macvlan_ipvlan import child_device
from agent.network.netlink import rtnetlink as rt
from agent.network.netlink.channel import Channel
from shoal.model.errors import FailedPrecondition
from shoal.model.ids import NetworkID
from shoal.model.spec.network import MTU


class ContainerLinks:
    """Creates veth pairs to bridges, and macvlan and ipvlan devices on parent links."""

    def __init__(
        self,
        names: KernelNames,
        channel: Channel,
        link_reconciler: LinkReconciler,
        cluster_networks: ActiveClusterNetworks,
    ) -> None:
        self._names = names
        self._channel = channel
        self._link_reconciler = link_reconciler
        self._cluster_networks = cluster_networks

    def add(
        self,
        namespace: tuple[Channel, int],
        interfaces: Sequence[Interface],
        local: Sequence[LocalNetwork],
        facts: HostFacts,
        links: Mapping[str, rt.Link],
    ) -> None:
        """Create interfaces in a namespace, given as (netlink channel, descriptor).

        Raises:
            FailedPrecondition: a network's device is broken, or its MTU is too small for IPv6.
        """
        bridge_of = bridges_by_network(self._names, self._cluster_networks.vnis(), local, facts)
        ports = {}
        for interface in interfaces:
            if interface.link:
                port = bridge_port(self._names, interface, bridge_of, facts)
                self._check(interface, port.bridge, links)
                ports[interface.link] = port
        on_parent = {interface.network for interface in interfaces if not interface.link}
        parents = self._link_reconciler.links() if on_parent else {}
        children = {n.id: child_device(n, parents) for n in local if n.id in on_parent}
        add_interfaces(self._channel, *namespace, interfaces, ports, links, children)

    def _check(self, interface: Interface, bridge: str, links: Mapping[str, rt.Link]) -> None:
        vni, failures = self._names.vni_of(bridge), self._link_reconciler.failures
        network = self._cluster_networks.assigned.networks.get(NetworkID(interface.network))
        if network and interface.ipv6 and bridge in links and links[bridge].mtu < MIN_IPV6_MTU:
            raise FailedPrecondition(
                f"network {network.name} has IPv6, which needs an MTU of {MIN_IPV6_MTU}, but"
                f" the link between the nodes leaves {links[bridge].mtu}: create the network"
                f" without --ipv6, or with --opt {MTU}={MIN_IPV6_MTU} to fragment large packets"
            )
        is_gateway = bridge == self._names.gateway_bridge
        vxlan = self._names.vxlan if is_gateway else self._names.overlay_vxlan(vni)
        if bridge in failures:
            raise FailedPrecondition(failures[bridge])
        if vxlan in failures and vxlan not in links:
            raise FailedPrecondition(failures[vxlan])
