"""WireGuard tunnel for encrypted networks: peers, routes and key rotation. Pure.

A host has one WireGuard device per key, at most two (slots 0 and 1), each with its own port and
tunnel IP address. This lets keys rotate without packet loss: the new device is added beside the
old one, peers receive its key from the managers, and each host sends to a peer's newest tunnel
address that has completed a handshake.

The tunnel ("inner") addresses are the two highest of the host's subnet on the gateway network,
so they need no allocation. `encryption.tunnel_device` applies the decisions.
"""

from collections.abc import Iterable, Mapping
from ipaddress import IPv4Address, IPv4Network

import msgspec

from shoal.model.formats.addresses import host_and_port
from shoal.model.ids import NodeID
from shoal.model.objects import TunnelKey

SLOTS = 2
KEEPALIVE_SECONDS = 25
ROTATE_SECONDS = 12 * 3600.0
RETIRE_SECONDS = 600.0
"""How long an old key is kept for peers that have no handshake with the new key yet."""


class TunnelPeer(msgspec.Struct, frozen=True, kw_only=True):
    """A WireGuard peer: its underlay address, gateway subnet and keys (oldest first)."""

    node_id: NodeID
    underlay: str
    subnet: str
    keys: tuple[TunnelKey, ...] = ()


class TunnelDevice(msgspec.Struct, frozen=True, kw_only=True):
    """One WireGuard device of this host. The private key never leaves the host."""

    slot: int
    private_key: str
    public_key: str
    port: int
    created_at: float

    @property
    def tunnel_key(self) -> TunnelKey:
        """Return the public key, port and slot that peers need."""
        return TunnelKey(slot=self.slot, public_key=self.public_key, port=self.port)


def overhead(underlay: str) -> int:
    """Return WireGuard's overhead per packet, in bytes, for this underlay address."""
    return 80 if ":" in underlay else 60


def inner_address(subnet: str, slot: int) -> str:
    """Return the tunnel IP address of a host's WireGuard device in a slot."""
    return str(IPv4Network(subnet).broadcast_address - 1 - slot)


def inner_addresses(subnet: IPv4Network) -> tuple[IPv4Address, ...]:
    """Return the IP addresses of a subnet that are reserved for the tunnel."""
    return tuple(IPv4Address(inner_address(str(subnet), slot)) for slot in range(SLOTS))


def wireguard_config(device: TunnelDevice, peers: Iterable[TunnelPeer]) -> str:
    """Return the text for `wg syncconf`: exactly these peers, with all their keys."""
    own = f"[Interface]\nPrivateKey = {device.private_key}\nListenPort = {device.port}\n"
    return own + peer_config(peers)


def peer_config(peers: Iterable[TunnelPeer]) -> str:
    """Return the WireGuard `[Peer]` sections, one per key of each peer."""
    lines = []
    for peer in sorted(peers, key=lambda each: each.node_id):
        for key in peer.keys:
            lines += [
                "[Peer]",
                f"PublicKey = {key.public_key}",
                f"AllowedIPs = {inner_address(peer.subnet, key.slot)}/32",
                f"Endpoint = {host_and_port(peer.underlay, key.port)}",
                f"PersistentKeepalive = {KEEPALIVE_SECONDS}",
            ]
    return "".join(f"{line}\n" for line in lines)


class TunnelRoutes(msgspec.Struct, frozen=True, kw_only=True):
    """The routes to peers through the tunnel.

    Attributes:
        routes: inner address of a peer -> slot of the local device that reaches it.
        destinations: node -> the inner address to send to; nodes without a handshake are
            omitted.
    """

    routes: Mapping[str, int]
    destinations: Mapping[NodeID, str]


def choose_routes(
    devices: Iterable[TunnelDevice],
    peers: Iterable[TunnelPeer],
    handshakes: Mapping[tuple[int, str], float],
) -> TunnelRoutes:
    """Choose a route to each peer, based on completed handshakes.

    `handshakes`: (our slot, the peer's public key) -> time of the last handshake; 0 is never.
    Our newest device and the peer's newest key are preferred. Peers without a handshake get a
    route but no destination.
    """
    routes: dict[str, int] = {}
    destinations: dict[NodeID, str] = {}
    ours = sorted(devices, key=lambda each: each.created_at, reverse=True)
    for peer in peers:
        for key in reversed(peer.keys):
            inner = inner_address(peer.subnet, key.slot)
            answered = [d for d in ours if handshakes.get((d.slot, key.public_key), 0.0) > 0]
            if answered:
                routes[inner] = answered[0].slot
                destinations.setdefault(peer.node_id, inner)
            elif ours:
                routes[inner] = ours[0].slot
    return TunnelRoutes(routes=routes, destinations=destinations)


def is_rotation_due(devices: Iterable[TunnelDevice], now: float) -> bool:
    """Whether it is time for a new key."""
    found = list(devices)
    return len(found) == 1 and now - found[0].created_at >= ROTATE_SECONDS


def device_to_retire(
    devices: Iterable[TunnelDevice],
    peers: Iterable[TunnelPeer],
    handshakes: Mapping[tuple[int, str], float],
    now: float,
) -> TunnelDevice | None:
    """Return the old device once all peers have the new key, or after a timeout."""
    found = sorted(devices, key=lambda each: each.created_at)
    if len(found) < SLOTS:
        return None
    old, new = found[0], found[-1]
    answered = all(
        any(handshakes.get((new.slot, key.public_key), 0.0) > 0 for key in peer.keys)
        for peer in peers
        if peer.keys
    )
    late = now - new.created_at >= RETIRE_SECONDS
    return old if answered or late else None
