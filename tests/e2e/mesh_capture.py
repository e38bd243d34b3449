"""Packet captures that show whether the hosts of a mesh send anything in the clear."""

import socket
import struct
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from ipaddress import IPv4Address, IPv4Network, IPv6Address

from shoal.cli.sandbox import network
from shoal.cli.sandbox.plan import HOME_NETWORK, SandboxPlan
from shoal.model.mesh import DEFAULT_MESH_PORT
from shoal.model.mesh_addresses import MESH_POOLS
from tests.e2e.mesh_cluster import MeshCluster
from tests.e2e.mesh_network import ip
from tests.integration.network.lab import inside
from tests.integration.network.sniffing import Seen, packet_socket, sniffing

_SO_RCVBUFFORCE = 33
_SOL_PACKET, _PACKET_STATISTICS = 263, 6
_HTTP_PORT = 80
_IPV4, _IPV6 = b"\x08\x00", b"\x86\xdd"
_WIREGUARD_TYPES = {bytes([number, 0, 0, 0]) for number in (1, 2, 3, 4)}
_LINK_LOCAL_ICMPV6 = range(130, 144)


@contextmanager
def capturing(netns: str, device: str) -> Iterator[Seen]:
    """Capture all packets of a device during the block; fail if one was missed."""
    sniffer = inside(f"/run/netns/{netns}", lambda: packet_socket(device))
    sniffer.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 256 << 20)
    with sniffing(sniffer) as seen:
        yield seen
        _, missed = struct.unpack("II", sniffer.getsockopt(_SOL_PACKET, _PACKET_STATISTICS, 8))
    assert not missed, f"the capture on {device} of {netns} missed {missed} packets"


@contextmanager
def capturing_hosts(plan: SandboxPlan) -> Iterator[Seen]:
    """Capture on every host's `eth0`, so also the packets that its router would drop."""
    everything = Seen(frames=[])
    with ExitStack() as stack:
        parts = [stack.enter_context(capturing(host.netns, "eth0")) for host in plan.hosts]
        yield everything
    everything.frames = [frame for part in parts for frame in part.frames]


@contextmanager
def without_power(cluster: MeshCluster) -> Iterator[None]:
    """Cut the power of all hosts, and prepare their networks so that a capture sees the boot.

    Every host gets a default route, as on a real server; it ends at the sandbox's bridge.
    """
    plan = cluster.plan
    gateway = f"10.77.{plan.subnet}.254"
    reachable = [host for host in plan.hosts if not host.is_behind_nat]
    cluster.on_all("kill")
    ip(plan.link_netns, f"address replace {gateway}/24 dev shoal")
    for host in plan.hosts:
        network.create_host_network(plan, host)
    for host in reachable:
        ip(host.netns, f"route add default via {gateway}")
    try:
        yield
    finally:
        for host in reachable:
            ip(host.netns, "route del default")


def clear_packets(plan: SandboxPlan, frames: Sequence[bytes]) -> list[str]:
    """Describe the IP packets between hosts that are not WireGuard messages.

    TCP port 80 is left out: the leader requests it as a visitor would, to find the public
    addresses of the ingress.
    """
    networks = [IPv4Network(text) for text in (plan.network, HOME_NETWORK, *MESH_POOLS)]
    found = []
    for frame in frames:
        kind, packet = frame[12:14], frame[14:]
        if kind == _IPV4:
            source, target = IPv4Address(packet[12:16]), IPv4Address(packet[16:20])
            is_for_host = any(target in subnet for subnet in networks)
            if plan.machine_address in (str(source), str(target)):
                continue
            if is_for_host and not _is_sealed(packet) and not _is_visit(packet):
                found.append(f"{source} > {target}: {packet[:48].hex()}")
        elif kind == _IPV6 and not _is_sealed(packet):
            found.append(f"> {IPv6Address(packet[24:40])}: {packet[:64].hex()}")
    return found


def _is_visit(packet: bytes) -> bool:
    ports = struct.unpack_from("!HH", packet, 4 * (packet[0] & 15))
    return packet[9] == socket.IPPROTO_TCP and _HTTP_PORT in ports


def _is_sealed(packet: bytes) -> bool:
    """Whether this is a WireGuard message, an ICMP error about one, or neighbor discovery.

    Only the first fragment of a packet has a header, so it is judged for all of them.
    """
    if packet[0] >> 4 == 4:
        protocol, payload = packet[9], packet[4 * (packet[0] & 15) :]
        offset = int.from_bytes(packet[6:8], "big") & 0x1FFF
    elif packet[6] == socket.IPPROTO_FRAGMENT:
        protocol, payload = packet[40], packet[48:]
        offset = int.from_bytes(packet[42:44], "big") >> 3
    elif packet[6] == socket.IPPROTO_HOPOPTS:  # multicast listener reports
        protocol, payload, offset = packet[40], packet[48:], 0
    else:
        protocol, payload, offset = packet[6], packet[40:], 0
    if protocol == socket.IPPROTO_UDP:
        return offset > 0 or (
            DEFAULT_MESH_PORT in struct.unpack("!HH", payload[:4])
            and payload[8:12] in _WIREGUARD_TYPES
        )
    if protocol == socket.IPPROTO_ICMP:
        return payload[0] in (3, 11) and _is_sealed(payload[8:])
    if protocol == socket.IPPROTO_ICMPV6:
        return payload[0] in _LINK_LOCAL_ICMPV6 or (
            payload[0] < 128 and _is_sealed(payload[8:])
        )
    return False
