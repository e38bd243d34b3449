"""Packet capture on the link between the test's hosts."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec

from shoal.common.linux.process_files import process_file

_ALL = 3
_HEADERS = 14 + 20


class Seen(msgspec.Struct, kw_only=True):
    """Captured IPv4 frames."""

    frames: list[bytes]

    def udp(self, port: int) -> list[bytes]:
        """Return the datagrams to a port, including their UDP headers."""
        return [
            frame[_HEADERS:]
            for frame in self.frames
            if frame[12:14] == b"\x08\0"
            and frame[23] == socket.IPPROTO_UDP
            and int.from_bytes(frame[_HEADERS + 2 : _HEADERS + 4], "big") == port
        ]

    def vxlan(self, vni: int, port: int = 4789) -> list[bytes]:
        """Return the unencrypted VXLAN datagrams of a network."""
        return [
            datagram for datagram in self.udp(port) if datagram[12:15] == vni.to_bytes(3, "big")
        ]

    def holds(self, text: bytes) -> bool:
        """Whether any frame contains the text."""
        return any(text in frame for frame in self.frames)


@contextmanager
def sniffing(sniffer: socket.socket) -> Iterator[Seen]:
    """Capture packets during the block; the result is filled in on exit."""
    seen = Seen(frames=[])
    try:
        _drain(sniffer)
        yield seen
        seen.frames = _drain(sniffer)
    finally:
        sniffer.close()


def _drain(sniffer: socket.socket) -> list[bytes]:
    frames = []
    with suppress(BlockingIOError):
        while True:
            frames.append(sniffer.recv(70000))
    return frames


def packet_socket(device: str) -> socket.socket:
    """Open a socket that captures both directions of a device in this namespace."""
    made = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(_ALL))
    made.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 8 << 20)
    made.bind((device, _ALL))
    made.setblocking(False)
    return made


def userspace_programs(prefix: str) -> set[int]:
    """Return the PIDs of `wireguard-go` for devices with this prefix."""
    found = set()
    for process in Path("/proc").glob("[0-9]*"):
        words = process_file(process.name, "cmdline").split("\0")
        if words[0].endswith("wireguard-go") and any(word.startswith(prefix) for word in words):
            found.add(int(process.name))
    return found


def userspace_sockets(prefix: str) -> list[str]:
    """List the `wireguard-go` sockets, which all network namespaces share."""
    return [path.name for path in Path("/run/wireguard").glob(f"{prefix}*-w*.sock")]
