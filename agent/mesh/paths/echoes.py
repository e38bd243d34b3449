"""Sends and receives the ICMP echoes of hellos and MTU probes. Never blocks; needs root."""

import contextlib
import ctypes
import socket
import struct
from collections.abc import Iterator

from msgspec import Struct

from shoal.common.linux import ping

HEADERS = 32
"""The bytes of a packet before its payload: IP, ICMP and the socket's tag."""
_SO_ATTACH_FILTER, _SO_TIMESTAMP = 26, 29
_TIMEVAL = struct.Struct("ll")
_INSTRUCTION = struct.Struct("HBBI")
_MAX_PACKET = 2048
_MAX_BURST = 1024


class Echo(Struct, frozen=True, kw_only=True):
    """An echo request or reply; `arrived` is the kernel's Unix time."""

    source: str
    is_reply: bool
    payload: bytes
    arrived: float


class EchoSocket:
    """Exchanges echoes that begin with a tag of four bytes, and sees no other ICMP packets."""

    def __init__(self, tag: bytes) -> None:
        self._tag = tag
        self._socket = ping.open_socket()
        self._socket.setblocking(False)
        self._socket.setsockopt(socket.SOL_SOCKET, _SO_TIMESTAMP, 1)
        _accept_only(self._socket, tag)

    def send(self, address: str, payload: bytes) -> None:
        """Send a request. One that cannot be sent counts as lost, like any other."""
        with contextlib.suppress(OSError):  # such as a peer that has no endpoint yet
            self._socket.sendto(ping.request(0, self._tag + payload), (address, 0))

    def received(self) -> Iterator[Echo]:
        """Return the echoes that have arrived since the last call."""
        for _ in range(_MAX_BURST):
            try:
                packet, notes, _, (source, _) = self._socket.recvmsg(_MAX_PACKET, 64)
            except BlockingIOError:
                return
            icmp = packet[(packet[0] & 0xF) * 4 :]
            if icmp[8:12] == self._tag and icmp[0] in (ping.REQUEST, ping.REPLY):
                seconds, microseconds = _TIMEVAL.unpack(notes[0][2])
                yield Echo(
                    source=source,
                    is_reply=icmp[0] == ping.REPLY,
                    payload=icmp[12:],
                    arrived=seconds + microseconds / 1e6,
                )

    def close(self) -> None:
        self._socket.close()


def _accept_only(raw_socket: socket.socket, tag: bytes) -> None:
    """Attach a filter, so that a flood of other pings cannot fill the socket's buffer."""
    program = (
        (0xB1, 0, 0, 0),  # X = length of the IP header
        (0x40, 0, 0, 8),  # A = the word after the ICMP header
        (0x15, 0, 1, int.from_bytes(tag)),  # if A is the tag
        (0x06, 0, 0, _MAX_PACKET),  # accept
        (0x06, 0, 0, 0),  # else drop
    )
    code = ctypes.create_string_buffer(b"".join(_INSTRUCTION.pack(*row) for row in program))
    argument = struct.pack("HP", len(program), ctypes.addressof(code))
    raw_socket.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, argument)
