"""Reads the VRRP adverts that this host receives and sends."""

import array
import contextlib
import socket
import struct
import time
from collections.abc import Container, Iterator

from agent.floating_ip.election import SILENT_SECONDS, VRRP

_ALL_PROTOCOLS, _SO_ATTACH_FILTER = 0x0003, 26
_BYTES = 128
_ONLY_VRRP = (
    (0x30, 0, 0, 9),  # load the protocol of an IPv4 header
    (0x15, 0, 1, VRRP),  # skip the next instruction unless it is this one
    (0x06, 0, 0, _BYTES),
    (0x06, 0, 0, 0),
)


@contextlib.contextmanager
def advert_socket() -> Iterator[socket.socket]:
    """Yield a socket that gets a copy of each incoming VRRP packet."""
    with socket.socket(socket.AF_INET, socket.SOCK_RAW, VRRP) as adverts:
        adverts.setblocking(False)
        yield adverts


def received(
    adverts: socket.socket, sources: Container[str], router: int
) -> Iterator[tuple[str, int]]:
    """Yield the source and the priority of the adverts that have arrived."""
    with contextlib.suppress(BlockingIOError):
        for _ in range(256):
            source, found, priority = _parse(adverts.recv(_BYTES))
            if source in sources and found == router:
                yield source, priority


def sent_priority(interface: str, source: str, router: int) -> int | None:
    """Return the priority in this host's next advert; None if it sends none. Blocking."""
    code = array.array("B", b"".join(struct.pack("HBBI", *line) for line in _ONLY_VRRP))
    program = struct.pack("HP", len(_ONLY_VRRP), code.buffer_info()[0])
    deadline = time.monotonic() + SILENT_SECONDS
    with (
        socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as link,
        contextlib.suppress(TimeoutError),
    ):
        link.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, program)
        link.bind((interface, _ALL_PROTOCOLS))  # only such a socket gets outgoing packets
        while (left := deadline - time.monotonic()) > 0:
            link.settimeout(left)
            sender, found, priority = _parse(link.recv(_BYTES))
            if (sender, found) == (source, router):
                return priority
    return None


def _parse(packet: bytes) -> tuple[str, int, int]:
    """Return the source, the router ID and the priority of an IPv4 packet."""
    packet = packet.ljust(_BYTES, b"\0")
    header = packet[4 * (packet[0] & 0x0F) :]
    return socket.inet_ntoa(packet[12:16]), header[1], header[2]
