"""Checks a membership before it reaches the device and the firewall rules. Pure.

Topologies come from other hosts. A damaged peer is left out, so that the others keep working.
"""

from ipaddress import IPv4Address, IPv4Network

from msgspec.structs import replace

from agent.network.encryption.wireguard import is_key
from shoal.model.api.mesh import MeshMembership
from shoal.model.errors import InvalidArgument
from shoal.model.mesh import MESH_PREFIX_LENGTH, MeshPeer

_LAST_PORT = 65535


def own_peer(membership: MeshMembership) -> MeshPeer:
    """Return this host's entry in a membership that `checked` has returned."""
    return next(p for p in membership.topology.peers if p.address == membership.address)


def checked(membership: MeshMembership, public_key: str) -> tuple[MeshMembership, list[str]]:
    """Return the membership without its unusable peers, and why each was left out.

    Raises:
        InvalidArgument: the subnet is wrong, or the topology lacks this host with its key.
    """
    subnet = _subnet(membership.topology.subnet)
    peers = membership.topology.peers
    identity = (membership.address, public_key)
    own = next((peer for peer in peers if (peer.address, peer.public_key) == identity), None)
    if own is None:
        raise InvalidArgument(
            f"the mesh has no peer with the address {membership.address!r} and this host's"
            f" public key {public_key}",
            field="Topology",
        )
    if defect := _defect(own, subnet):
        raise InvalidArgument(f"this host's {defect}", field="Topology")
    usable, keys, reasons = {own.address: own}, {own.public_key}, []
    for peer in (peer for peer in peers if peer is not own):
        defect = _defect(peer, subnet)
        if not defect and (peer.address in usable or peer.public_key in keys):
            defect = "address or public key belongs to another peer"
        if defect:
            reasons.append(f"peer {peer.name or peer.address!r}: its {defect}")
        else:
            usable[peer.address] = peer
            keys.add(peer.public_key)
    kept = tuple(sorted(usable.values(), key=lambda peer: IPv4Address(peer.address)))
    return replace(membership, topology=replace(membership.topology, peers=kept)), reasons


def check_port(port: int) -> None:
    if not 0 < port <= _LAST_PORT:
        raise InvalidArgument(f"{port} is not a UDP port from 1 to {_LAST_PORT}", field="Port")


def _subnet(text: str) -> IPv4Network:
    try:
        subnet = IPv4Network(text)
    except ValueError:
        subnet = None
    if (
        subnet is None
        or str(subnet) != text
        or subnet.prefixlen < MESH_PREFIX_LENGTH
        or subnet.is_global
        or subnet.is_loopback
        or subnet.is_multicast
        or subnet.network_address.is_unspecified
    ):
        raise InvalidArgument(
            f"the mesh subnet {text!r} must be a private IPv4 subnet such as"
            f" 10.63.0.0/{MESH_PREFIX_LENGTH}",
            field="Subnet",
        )
    return subnet


def _defect(peer: MeshPeer, subnet: IPv4Network) -> str:
    try:
        address = IPv4Address(peer.address)
    except ValueError:
        return f"address {peer.address!r} is not an IPv4 address"
    if not subnet.network_address < address < subnet.broadcast_address:
        return f"address {address} is not a host address of {subnet}"
    if not is_key(peer.public_key):
        return f"public key {peer.public_key!r} is not a WireGuard key"
    if not 0 < peer.port <= _LAST_PORT:
        return f"port {peer.port} is not from 1 to {_LAST_PORT}"
    return ""
