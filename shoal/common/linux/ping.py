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
    identifier = os.getpid() & 0xFFFF
    data = bytes(max(0, size - 20 - _HEADER.size))
    with open_socket() as raw_socket:
        try:
            raw_socket.sendto(request(identifier, data), (address, 0))
        except PermissionError:
            raise
        except OSError:  # no route to it, or not for packets of that size
            return False
        return _replied(raw_socket, address, identifier)


def open_socket() -> socket.socket:
    """Return a raw ICMP socket whose packets are never fragmented."""
    raw_socket = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP)
    raw_socket.setsockopt(socket.IPPROTO_IP, _MTU_DISCOVER, _NEVER_FRAGMENT)
    return raw_socket


def _replied(raw_socket: socket.socket, address: str, identifier: int) -> bool:
    until = monotonic() + SECONDS
    while (left := until - monotonic()) > 0:
        if not select.select([raw_socket], [], [], left)[0]:
            break
        packet, (source, _) = raw_socket.recvfrom(65535)
        icmp = (packet[0] & 0xF) * 4
        kind, _, _, found, _ = _HEADER.unpack_from(packet, icmp)
        if (kind, found, source) == (REPLY, identifier, address):
            return True
    return False


def request(identifier: int, data: bytes) -> bytes:
    """Return an echo request, without its IP header."""
    header = _HEADER.pack(REQUEST, 0, 0, identifier, 1)
    return _HEADER.pack(REQUEST, 0, _checksum(header + data), identifier, 1) + data


def _checksum(data: bytes) -> int:
    """Return the checksum of internet protocols (RFC 1071)."""
    data += b"\0" * (len(data) % 2)
    total: int = sum(struct.unpack(f"!{len(data) // 2}H", data))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return ~total & 0xFFFF
