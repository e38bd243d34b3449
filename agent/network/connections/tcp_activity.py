"""Reads the activity of a container's TCP connections from sock_diag(7). Blocking."""

import errno
import os
import socket
import struct
from contextlib import closing
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Any

import msgspec

from agent.network.connections.tcp_states import (
    CLOSE_WAIT,
    CLOSED_BY_PROGRAM,
    LISTEN,
    OPEN,
    SYN_SENT,
    is_delivering,
)
from agent.network.netlink.channel import Channel, Request, attributes
from shoal.common.linux.netns import in_namespace

_NETLINK_SOCK_DIAG = 4
_DUMP_BY_FAMILY, _DESTROY = 20, 21
_TCP_INFO = 2
_REQUEST = struct.Struct("=BBBxI48s")
_ANSWER = struct.Struct("=BBxB48s8xI8x")
_ADDRESSES = struct.Struct("!HH16x16s")
_ACTIVITY = struct.Struct("=44xI4xI72xQ16xII")  # of `struct tcp_info`


class Connection(msgspec.Struct, frozen=True, kw_only=True):
    """A connection that can still deliver data to its peer, as the container sees it.

    Attributes:
        key: the kernel's identifier of the socket; never reused.
        is_inbound: its local port is one that the container listens on.
        sent_ago: seconds since the container last sent data, or since the connection opened.
        received_ago: seconds since the container last received data, or since the connection
            opened.
        received: total bytes received.
        packets_received: how many packets carried them.
        queued: bytes that the peer has not acknowledged yet.
    """

    key: tuple[int, bytes]
    is_inbound: bool
    peer: IPv4Address | IPv6Address
    peer_port: int
    sent_ago: float
    received_ago: float
    received: int
    packets_received: int = 0
    has_sent: bool = True
    queued: int = 0

    @property
    def is_from_client(self) -> bool:
        """Whether a client outside the container opened the connection."""
        return self.is_inbound and not self.peer.is_loopback

    @property
    def idle_seconds(self) -> float:
        return min(self.sent_ago, self.received_ago)

    @property
    def is_answered(self) -> bool:
        """Whether the container has replied to the last data that it received, if any."""
        return not self.received or (self.has_sent and self.sent_ago <= self.received_ago)


def connections_of(pid: int) -> list[Connection]:
    """Return the unfinished connections in a process's network namespace."""
    states = sum(1 << state for state in (*OPEN, *CLOSED_BY_PROGRAM, LISTEN))
    with closing(_channel(pid)) as channel:
        bodies = [
            message.body
            for family in (socket.AF_INET, socket.AF_INET6)
            for message in channel.dump(_DUMP_BY_FAMILY, _request(family, states, b""))
        ]
    sockets: list[tuple[Any, ...]] = [(body, *_ANSWER.unpack_from(body)) for body in bodies]
    listening = {name[:2] for _, _, state, _, name, _ in sockets if state == LISTEN}
    found = []
    for body, family, state, retries, name, queued in sockets:
        if state not in OPEN and not is_delivering(state, queued, retries):
            continue
        _, peer_port, packed = _ADDRESSES.unpack_from(name)
        peer = ip_address(packed[:4] if family == socket.AF_INET else packed)
        activity = attributes(body, _ANSWER.size)[_TCP_INFO]
        sent, received, size, packets_received, packets_sent = _ACTIVITY.unpack_from(activity)
        found.append(
            Connection(
                key=(family, name),
                is_inbound=name[:2] in listening,
                peer=getattr(peer, "ipv4_mapped", None) or peer,
                peer_port=peer_port,
                sent_ago=sent / 1000,
                received_ago=received / 1000,
                received=size - (state == CLOSE_WAIT),  # a FIN counts as one byte
                packets_received=packets_received,
                has_sent=packets_sent > 0,
                queued=queued,
            )
        )
    return found


def unanswered_peers(pid: int) -> set[tuple[str, int]]:
    """Return the IPv4 addresses and ports that a process's namespace is connecting to."""
    with closing(_channel(pid)) as channel:
        messages = channel.dump(_DUMP_BY_FAMILY, _request(socket.AF_INET, 1 << SYN_SENT, b""))
        names = [_ANSWER.unpack_from(message.body)[3] for message in messages]
    peers = map(_ADDRESSES.unpack_from, names)
    return {(str(IPv4Address(packed[:4])), port) for _, port, packed in peers}


def reset(pid: int, connections: list[Connection]) -> None:
    """Abort connections in a process's network namespace, skipping closed ones."""
    gone = (errno.ENOENT, errno.ESTALE)
    with closing(_channel(pid)) as channel:
        channel.apply(
            [
                Request("reset a connection", _DESTROY, 0, _request(family, 0, name), gone)
                for family, name in (connection.key for connection in connections)
            ]
        )


def _request(family: int, states: int, name: bytes) -> bytes:
    return _REQUEST.pack(family, socket.IPPROTO_TCP, 1 << _TCP_INFO - 1, states, name)


def _channel(pid: int) -> Channel:
    descriptor = os.open(f"/proc/{pid}/ns/net", os.O_RDONLY | os.O_CLOEXEC)
    try:
        with in_namespace(descriptor):
            return Channel(_NETLINK_SOCK_DIAG)
    finally:
        os.close(descriptor)
