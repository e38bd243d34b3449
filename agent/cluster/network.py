"""Translates assignments for the host's network: mesh, cluster networks and published ports.

Implements `agent.cluster.tasks.worker.ClusterNetwork` with
`agent.network.host_network.HostNetwork`.
"""

from collections.abc import Iterable
from typing import cast

from msgspec.structs import replace

from agent.network import desired_state
from agent.network.host_network import HostNetwork
from shoal.model.assignment import Assignments, Backend, IngressSet, MeshPart
from shoal.model.ids import NodeID


class HostClusterNetwork:
    """The cluster's network on this host; other hosts' packets arrive at `underlay`.

    `underlay_mtu` is given for the WireGuard mesh, whose device may be missing for a while.
    """

    def __init__(
        self, host_network: HostNetwork, underlay: str, node: NodeID, underlay_mtu: int
    ) -> None:
        self._underlay_mtu = underlay_mtu
        self._host_network = host_network
        self._underlay = underlay
        self._node = node

    async def set_mesh(self, mesh: MeshPart, *, is_booting: bool = False) -> None:
        """Join the mesh as assigned; leave it if the subnet is empty."""
        network = mesh_of(mesh, self._underlay, self._underlay_mtu)
        if network is not None:
            network = replace(network, is_booting=is_booting)
        await self._host_network.set_gateway_network(network)

    async def set_networks(self, assignments: Assignments) -> None:
        """Set up the cluster networks of this host's containers, synchronously."""
        await self._host_network.set_networks(
            desired_state.ClusterNetworks(
                node_id=self._node,
                underlay=self._underlay,
                networks=assignments.networks,
                endpoints=assignments.endpoints,
                services=assignments.services,
            )
        )

    async def set_ingress(self, ingress: IngressSet) -> None:
        """Publish exactly these ports; conflicts are reported to the managers."""
        await self._host_network.set_ingress(ingress_of(ingress))


def mesh_of(
    mesh: MeshPart, underlay: str, underlay_mtu: int = 0
) -> desired_state.GatewayNetwork | None:
    """Convert the mesh assignment to the host network's desired state."""
    if not mesh.subnet:
        return None
    return desired_state.GatewayNetwork(
        subnet=mesh.subnet,
        underlay=underlay,
        underlay_mtu=underlay_mtu,
        peers=tuple(
            desired_state.Peer(
                node=peer.node_id,
                underlay=peer.address,
                subnet=peer.subnet,
                tunnel=peer.tunnel,
            )
            for peer in mesh.peers
            # COMPAT(stored 0.2): Versions before 0.3 let a host with an IPv6 address join.
            if ":" not in peer.address
        ),
        udp_port=mesh.port,
        prefix6=mesh.prefix6,
    )


def ingress_of(ingress: IngressSet) -> tuple[desired_state.IngressPort, ...]:
    """Convert the published ports to the host network's desired state."""

    def converted(backends: Iterable[Backend]) -> tuple[desired_state.Backend, ...]:
        return tuple(desired_state.Backend(address=b.address, port=b.port) for b in backends)

    return tuple(
        desired_state.IngressPort(
            protocol=cast("desired_state.Protocol", port.protocol),
            published_port=port.published,
            backends=converted(port.backends),
            local_only=port.local_only,
            draining=converted(port.draining),
            ip_version=port.ip_version,
        )
        for port in ingress.ports
    )
