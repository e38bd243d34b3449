"""Count a container's unfinished connections from its `/proc/PID/net/tcp`. Pure.

A stopping task gets no new connections. The engine waits for the open ones before it sends the
stop signal, and for undelivered data before it removes the task's network.
"""

from collections.abc import Iterable, Iterator

import msgspec

from agent.network.connections.tcp_states import LISTEN, OPEN, SYN_RECEIVED, is_delivering

_LOOPBACK6 = "00000000000000000000000001000000"


class _Socket(msgspec.Struct, frozen=True):
    port: str
    peer: str
    state: int
    is_delivering: bool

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
    listening = {sock.port for sock in sockets if sock.state == LISTEN}
    return sum(
        (sock.state in (*OPEN, SYN_RECEIVED) or sock.is_delivering)
        and sock.port in listening
        and sock.is_remote
        for sock in sockets
    )


def count_delivering(tables: Iterable[str]) -> int:
    """Count the closed sockets whose data the kernel is still sending to a remote peer."""
    sockets = (sock for table in tables for sock in _sockets(table))
    return sum(sock.is_delivering and sock.is_remote for sock in sockets)


def _sockets(table: str) -> Iterator[_Socket]:
    for line in table.splitlines()[1:]:
        fields = line.split()
        if len(fields) > 6:
            peer, _, _ = fields[2].partition(":")
            state, queued = int(fields[3], 16), int(fields[4].partition(":")[0], 16)
            delivering = is_delivering(state, queued, retries=int(fields[6], 16))
            yield _Socket(fields[1].rpartition(":")[2], peer, state, delivering)
