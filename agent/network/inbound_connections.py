"""Count a container's open inbound connections from its `/proc/PID/net/tcp`. Pure.

A stopping task gets no new connections. The engine waits for the open ones to close before it
sends the stop signal.
"""

from collections.abc import Iterable, Iterator

import msgspec

_ESTABLISHED, _SYN_RECEIVED, _LISTEN = "01", "03", "0A"
_LOOPBACK6 = "00000000000000000000000001000000"


class _Socket(msgspec.Struct, frozen=True):
    port: str
    peer: str
    state: str

    @property
    def is_remote(self) -> bool:
        """Whether the other end is outside of the container's own loopback."""
        return not self.peer.endswith("7F") and self.peer != _LOOPBACK6


def count_inbound(tables: Iterable[str]) -> int:
    """Count the remote connections to ports that the container listens on.

    `tables` are the kernel's tables for IPv4 and IPv6 (proc(5), `/proc/net/tcp`). Addresses in
    them are hexadecimal words in the host's byte order.
    """
    sockets = [sock for table in tables for sock in _sockets(table)]
    listening = {sock.port for sock in sockets if sock.state == _LISTEN}
    return sum(
        sock.state in (_ESTABLISHED, _SYN_RECEIVED)
        and sock.port in listening
        and sock.is_remote
        for sock in sockets
    )


def _sockets(table: str) -> Iterator[_Socket]:
    for line in table.splitlines()[1:]:
        fields = line.split()
        if len(fields) > 3:
            peer, _, _ = fields[2].partition(":")
            yield _Socket(fields[1].rpartition(":")[2], peer, fields[3])
