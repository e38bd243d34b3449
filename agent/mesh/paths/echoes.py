"""Sends and receives the ICMP echoes of hellos and MTU probes. Never blocks; needs root."""

import contextlib
import socket
import struct
from collections.abc import Iterator

from msgspec import Struct

from shoal.common.linux import ping
from shoal.common.linux.socket_filter import DROP, Instruction, attach_filter
from shoal.model.errors import Unavailable

HEADERS = 32
"""The bytes of a packet before its payload: IP, ICMP and the socket's tag."""
_SO_TIMESTAMP = 29
_TIMEVAL = struct.Struct("ll")
_ETHERTYPE_IPV4 = 0x0800
_MAX_PACKET = 2048
_MAX_BURST = 1024


class Echo(Struct, frozen=True, kw_only=True):
    """An echo request or reply; `arrived` is the kernel's Unix time."""

    source: str
    is_reply: bool
    payload: bytes
    arrived: float


class EchoSocket:
    """Exchanges the echoes on a device that begin with a tag of four bytes.

    It receives them before the firewall, so it also works on a host that drops pings.

    Raises:
        Unavailable: the device is missing or down.
    """

    def __init__(self, device: str, tag: bytes) -> None:
        self._device, self._tag = device, tag
        with contextlib.ExitStack() as stack:
            self._sender = stack.enter_context(ping.open_socket())
            self._sender.setblocking(False)
            attach_filter(self._sender, (DROP,))
            self._receiver = stack.enter_context(
                socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
            )
            self._receiver.setsockopt(socket.SOL_SOCKET, _SO_TIMESTAMP, 1)
            attach_filter(self._receiver, _only_tagged(tag))
            try:
                self._receiver.bind((device, _ETHERTYPE_IPV4))
            except OSError as error:
                raise self._failure(error) from error
            stack.pop_all()

    def send(self, address: str, payload: bytes) -> None:
        """Send a request. One that cannot be sent counts as lost, like any other."""
        with contextlib.suppress(OSError):  # such as a peer that has no endpoint yet
            self._sender.sendto(ping.request(0, self._tag + payload), (address, 0))

    def received(self) -> Iterator[Echo]:
        """Return the echoes that have arrived since the last call."""
        for _ in range(_MAX_BURST):
            try:
                packet, notes, _, _ = self._receiver.recvmsg(_MAX_PACKET, 64)
            except BlockingIOError:
                return
            except OSError as error:
                raise self._failure(error) from error
            icmp = packet[(packet[0] & 0xF) * 4 :]
            if icmp[0] in (ping.REQUEST, ping.REPLY):
                seconds, microseconds = _TIMEVAL.unpack(notes[0][2])
                yield Echo(
                    source=socket.inet_ntoa(packet[12:16]),
                    is_reply=icmp[0] == ping.REPLY,
                    payload=icmp[12:],
                    arrived=seconds + microseconds / 1e6,
                )

    def close(self) -> None:
        self._sender.close()
        self._receiver.close()

    def _failure(self, error: OSError) -> Unavailable:
        return Unavailable(f"cannot use the WireGuard device {self._device}: {error.strerror}")


def _only_tagged(tag: bytes) -> tuple[Instruction, ...]:
    return (
        (0x30, 0, 0, 9),  # A = protocol
        (0x15, 0, 4, socket.IPPROTO_ICMP),  # drop unless it is ICMP
        (0xB1, 0, 0, 0),  # X = length of the IP header
        (0x40, 0, 0, 8),  # A = the word after the ICMP header
        (0x15, 0, 1, int.from_bytes(tag)),  # drop unless it is the tag
        (0x06, 0, 0, _MAX_PACKET),  # accept
        DROP,
    )
