"""Connects the mesh's device to this host's configuration, addresses and ports. Blocking."""

import socket
from ipaddress import IPv4Network
from pathlib import Path

from agent.mesh.device import MeshDevice
from shoal.common.cluster import advertise
from shoal.common.host.config import HostConfig
from shoal.common.host.mesh_file import mesh_directory
from shoal.common.host.swarm_ports import beside_swarm, is_swarm_here
from shoal.model.api.mesh import MeshMembership
from shoal.model.errors import FailedPrecondition
from shoal.model.mesh import MESH_PREFIX_LENGTH, MeshPeer, MeshTopology


class HostSetup:
    """Opens the device's sockets at their first use, and knows which ports to guard."""

    def __init__(self, config: HostConfig) -> None:
        self._config = config
        self._device: MeshDevice | None = None

    @property
    def device(self) -> MeshDevice:
        if self._device is None:
            self._device = MeshDevice(self._config.link_prefix)
        return self._device

    @property
    def is_userspace(self) -> bool:
        return self._device is not None and self._device.is_userspace

    def advertised_address(self) -> str:
        """Return the node's address if its cluster has a mesh, else ""."""
        return advertise.mesh_address(self._config)

    def guard(self, membership: MeshMembership) -> None:
        """Guard the ports that this host uses, or will use after init or join."""
        config = advertise.with_advertised_addresses(self._config)
        if advertise.load_choice(self._config) is None and is_swarm_here():
            config = beside_swarm(config)
        self.device.guard(membership, config)

    def guard_without_peers(self) -> str:
        """Guard a node that has lost its membership; return the error to show."""
        address = self.advertised_address()
        subnet = IPv4Network((address, MESH_PREFIX_LENGTH), strict=False)
        own = MeshPeer(address=address, public_key="")
        topology = MeshTopology(subnet=str(subnet), peers=(own,))
        self.guard(MeshMembership(address=address, topology=topology))
        return (
            f"the list of peers in {mesh_directory(self._config)} is missing or damaged: run"
            " `shoal node repair` for this host"
        )

    def lost_key(self, path: Path) -> str:
        """Return the error for a missing private key."""
        remedy = "repeat the command that adds this host"
        if self.advertised_address():
            remedy = (
                "remove this node with `shoal node rm` and add it again; that deletes its"
                " tasks and keeps its volumes"
            )
        return f"the mesh's private key {path} is missing or damaged: {remedy}"

    def remove(self) -> None:
        """Delete the device, its route and its rules."""
        self.device.remove()
        self.close()

    def close(self) -> None:
        if self._device is not None:
            self._device.close()
            self._device = None


def check_route(membership: MeshMembership) -> None:
    """Raise FailedPrecondition if another route takes the mesh's packets. Sends nothing."""
    for peer in membership.topology.peers:
        with socket.socket(type=socket.SOCK_DGRAM) as probe:
            probe.connect_ex((peer.address, peer.port))
            if probe.getsockname()[0] != membership.address:
                subnet = membership.topology.subnet
                raise FailedPrecondition(
                    f"another route, such as a VPN's, takes the packets for the mesh address"
                    f" {peer.address} (see `ip route get {peer.address}`): remove it, or exempt"
                    f" the mesh with `ip rule add to {subnet} lookup main priority 100`"
                )
