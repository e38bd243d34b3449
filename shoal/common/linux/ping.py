"""Ping a host with packets of a given size, without the program `ping`."""

import os
import select
import socket
import struct

from shoal.common.clock import monotonic

REQUEST, REPLY = 8, 0
_HEADER = struct.Struct("!BBHHH")
_MTU_DISCOVER, _NEVER_FRAGMENT = 10, 2
SECONDS = 1.0


def answers(address: str, size: int) -> bool:
    """Whether the host answers a ping with an IPv4 packet of this size, without fragments.

    Raises:
        PermissionError: needs root.
    """
    with open_socket() as raw_socket:
        return send(raw_socket, address, size) and _replied(raw_socket, address)


def send(raw_socket: socket.socket, address: str, size: int) -> bool:
    """Send a ping of this size; return False if no route or firewall rule lets it out."""
    data = bytes(max(0, size - 20 - _HEADER.size))
    try:
        raw_socket.sendto(request(os.getpid() & 0xFFFF, data), (address, 0))
    except OSError:
        return False
    return True


def is_reply(packet: bytes) -> bool:
    """Whether an IP packet answers a `send` of this process."""
    icmp = packet[(packet[0] & 0xF) * 4 :]
    if len(icmp) < _HEADER.size:
        return False
    kind, _, _, identifier, _ = _HEADER.unpack_from(icmp)
    return (kind, identifier) == (REPLY, os.getpid() & 0xFFFF)


def open_socket() -> socket.socket:
    """Return a raw ICMP socket whose packets are never fragmented."""
    raw_socket = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP)
    raw_socket.setsockopt(socket.IPPROTO_IP, _MTU_DISCOVER, _NEVER_FRAGMENT)
    return raw_socket


def _replied(raw_socket: socket.socket, address: str) -> bool:
    until = monotonic() + SECONDS
    while (left := until - monotonic()) > 0:
        if not select.select([raw_socket], [], [], left)[0]:
            break
        packet, (source, _) = raw_socket.recvfrom(65535)
        if source == address and is_reply(packet):
            return True
    return False


def request(identifier: int, data: bytes) -> bytes:
    """Return an echo request, without its IP header."""
    header = _HEADER.pack(REQUEST, 0, 0, identifier, 1)
    return _HEADER.pack(REQUEST, 0, checksum(header + data), identifier, 1) + data


def checksum(data: bytes) -> int:
    """Return the checksum of internet protocols (RFC 1071)."""
    data += b"\0" * (len(data) % 2)
    total: int = sum(struct.unpack(f"!{len(data) // 2}H", data))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return ~total & 0xFFFF
