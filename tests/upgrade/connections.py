"""TCP and UDP traffic between two containers, from sockets in their network namespaces."""

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

from tests.integration.network.lab import inside

_KINDS = (socket.SOCK_STREAM, socket.SOCK_DGRAM)


class Connections:
    """A lasting connection of each protocol from one process's namespace to another's."""

    def __init__(self, client_pid: int, server_pid: int, address: str) -> None:
        self._client_pid, self._server_pid, self._address = client_pid, server_pid, address
        self._lasting = ExitStack()
        self._pairs = [self._connect(kind, self._lasting) for kind in _KINDS]

    def close(self) -> None:
        self._lasting.close()

    def check_lasting(self) -> None:
        for client, server in self._pairs:
            for sender, receiver in ((server, client), (client, server)):
                sender.sendall(b"ping")
                assert receiver.recv(4) == b"ping"

    def sources_of_new(self) -> set[str]:
        """Connect with each protocol, and return the addresses that the server sees."""
        with ExitStack() as sockets:
            return {self._connect(kind, sockets)[1].getpeername()[0] for kind in _KINDS}

    def _connect(self, kind: int, sockets: ExitStack) -> tuple[socket.socket, socket.socket]:
        client = sockets.enter_context(_open(self._client_pid, kind))
        server = sockets.enter_context(_open(self._server_pid, kind))
        server.bind(("0.0.0.0", 0))
        if kind == socket.SOCK_STREAM:
            server.listen()
        client.connect((self._address, server.getsockname()[1]))
        client.sendall(b"ping")
        if kind == socket.SOCK_STREAM:
            server = sockets.enter_context(server.accept()[0])
            server.settimeout(client.gettimeout())
            server.recv(4)
        else:
            server.connect(server.recvfrom(4)[1])
        server.sendall(b"pong")
        assert client.recv(4) == b"pong"
        return client, server


@contextmanager
def repeating(check: Callable[[], object]) -> Iterator[None]:
    """Repeat a check during the block, and raise its first failure afterwards."""

    def repeat() -> None:
        try:
            while not done.wait(0.3):
                check()
        except (OSError, AssertionError) as failure:
            failures.append(failure)

    failures: list[Exception] = []
    done = threading.Event()
    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
    if failures:
        raise failures[0]


def _open(pid: int, kind: int) -> socket.socket:
    opened = inside(f"/proc/{pid}/ns/net", lambda: socket.socket(type=kind))
    opened.settimeout(10)
    return opened
