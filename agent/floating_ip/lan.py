"""This host's LANs, and the floating IP on them. Blocking."""

import contextlib
import fcntl
import os
import socket
import struct
import time
from collections.abc import Iterator
from ipaddress import IPv4Address, IPv4Interface

import msgspec

from agent.network.link_plan import KernelNames
from shoal.common.cluster.host_addresses import (
    FLOATING_SUFFIX,
    is_for_containers,
    labelled_addresses,
)
from shoal.common.linux.programs import run_program
from shoal.model.errors import Unavailable

_ARP = 0x0806
_ARP_PACKET = struct.Struct("!HHBBH6s4s6s4s")
_PROBES, _PROBE_SECONDS = 3, 0.3
_SIOCGIFFLAGS, _SIOCGIFHWADDR, _IFF_RUNNING = 0x8913, 0x8927, 0x40


class Lan(msgspec.Struct, frozen=True):
    """An address of this host on an interface that uses ARP."""

    interface: str
    own: IPv4Interface


def lans(names: KernelNames) -> list[Lan]:
    """Return the subnets that this host shares with other machines, the smallest first."""
    listed = run_program(("ip", "-json", "address", "show"))
    if listed.status:
        raise Unavailable(f"cannot list this host's IP addresses: {listed.output}")
    found = [
        Lan(link["ifname"], IPv4Interface((info["local"], info["prefixlen"])))
        for link in msgspec.json.decode(listed.output)
        if link.get("link_type") == "ether" and "NOARP" not in link["flags"]
        if not names.owns(link["ifname"], link.get("ifalias", ""))
        and not is_for_containers(link["ifname"])
        for info in link["addr_info"]
        if info.get("family") == "inet" and info["prefixlen"] < 31
    ]
    return sorted(found, key=lambda lan: -lan.own.network.prefixlen)


def lan_of(address: str, found: list[Lan]) -> Lan | None:
    return next((lan for lan in found if IPv4Address(address) in lan.own.network), None)


def interface_indexes(*addresses: str) -> dict[str, int]:
    """Return the interfaces of these IP addresses, by name; none if an address is missing."""
    names = {ip: label.partition(":")[0] for label, ip in labelled_addresses()}
    try:
        return {names[ip]: socket.if_nametoindex(names[ip]) for ip in addresses}
    except KeyError, OSError:
        return {}


def has_carrier(interface: str) -> bool:
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            answer = fcntl.ioctl(probe, _SIOCGIFFLAGS, struct.pack("40s", interface.encode()))
    except OSError:  # the interface is gone
        return False
    return bool(struct.unpack_from("H", answer, 16)[0] & _IFF_RUNNING)


def who_has(address: str, interface: str) -> str:
    """Return the MAC address of another machine with this IP address; "" if none answers.

    The requests have no sender address (RFC 5227), so they change nobody's ARP cache.
    """
    wanted = socket.inet_aton(address)
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as link:
        link.bind((interface, _ARP))
        own = link.getsockname()[4]
        request = _ARP_PACKET.pack(1, 0x0800, 6, 4, 1, own, bytes(4), bytes(6), wanted)
        for _ in range(_PROBES):
            link.sendto(request, (interface, _ARP, 0, 0, b"\xff" * 6))
            deadline = time.monotonic() + _PROBE_SECONDS
            while (left := deadline - time.monotonic()) > 0:
                link.settimeout(left)
                try:
                    packet = link.recv(_ARP_PACKET.size).ljust(_ARP_PACKET.size, b"\0")
                except TimeoutError:
                    break
                mac, sender = _ARP_PACKET.unpack(packet)[5:7]
                if sender == wanted and mac != own and mac not in _own_macs(link):
                    return str(mac.hex(":"))
    return ""


def _own_macs(probe: socket.socket) -> Iterator[bytes]:
    """A second interface on the same LAN answers for all addresses of this host."""
    for _, name in socket.if_nameindex():
        with contextlib.suppress(OSError):  # the interface is gone
            yield fcntl.ioctl(probe, _SIOCGIFHWADDR, struct.pack("40s", os.fsencode(name)))[
                18:24
            ]


def remove_floating_ips() -> None:
    """Remove the addresses that Shoal's keepalived has left."""
    if not any(label.endswith(FLOATING_SUFFIX) for label, _ in labelled_addresses()):
        return
    result = run_program(("ip", "-4", "address", "flush", "label", f"*{FLOATING_SUFFIX}"))
    if result.status:
        raise Unavailable(f"cannot remove the floating IP: {result.output}")
