"""A TCP relay that counts sequential round trips, also on a loaded machine.

The client and the server take turns. The relay holds a side's bytes until all its processes
sleep, so that side has sent all that it can send without an answer.
A round trip is the client's bytes followed by the server's. While the server works or waits for
a timer, it only sends progress, which no bytes of the client precede and which counts nothing.
Acknowledgements of SSH and gRPC during such a wait do count, so the figure is an upper bound.
"""

import os
import select
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import filterfalse
from pathlib import Path

_SAMPLE_SECONDS = 0.01
_QUIET_SAMPLES = 3


@dataclass
class Count:
    """The round trips so far, including TCP's handshakes."""

    round_trips: int = 0


class LockstepRelay:
    """Relays one connection at a time. It holds bytes only while it is `counting`.

    The server's processes are those in `netns`, and the client's have the `variable`, which is
    given as NAME=VALUE.
    """

    def __init__(
        self, listener: socket.socket, server: tuple[str, int], netns: str, variable: str
    ) -> None:
        self.port = listener.getsockname()[1]
        self._listener = listener
        self._server = server
        self._netns = Path("/run/netns", netns).stat().st_ino
        self._variable = os.fsencode(variable)
        self._count: Count | None = None
        self._unrelated: set[Path] = set()
        self._connected = threading.Lock()

    @contextmanager
    def counting(self) -> Iterator[Count]:
        with self._connected:
            self._unrelated = set(filterfalse(self._is_server, _processes()))
            self._count = Count()
        try:
            yield self._count
        finally:
            self._count = None

    def serve(self) -> None:
        """Relay until the listener is shut down."""
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            with self._connected, client, socket.create_connection(self._server) as server:
                for end in (client, server):
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                with suppress(ConnectionError, EOFError):
                    self._relay(client, server)

    def _relay(self, client: socket.socket, server: socket.socket) -> None:
        count, has_asked = self._count or Count(), False
        count.round_trips += 1
        while True:
            select.select([client, server], [], [])
            has_asked |= self._pass_on(client, server, self._is_client)
            if self._pass_on(server, client, self._is_server) and has_asked and self._count:
                count.round_trips += 1
                has_asked = False

    def _pass_on(
        self, source: socket.socket, target: socket.socket, is_member: Callable[[Path], bool]
    ) -> bool:
        """Pass on all that a side sends until it waits. Return whether it has sent anything."""
        held, quiet = b"", 0
        while self._count and quiet < _QUIET_SAMPLES:
            time.sleep(_SAMPLE_SECONDS)
            members = filter(is_member, _processes() - self._unrelated)
            quiet = 0 if any(map(_is_working, members)) else quiet + 1
        while select.select([source], [], [], 0)[0]:
            if not (data := source.recv(1 << 20)):
                target.sendall(held)
                raise EOFError
            held += data
        target.sendall(held)
        return bool(held)

    def _is_client(self, process: Path) -> bool:
        with suppress(OSError):  # it has ended
            is_ssh = (process / "comm").read_text() == "ssh\n"  # its title overwrites `environ`
            return is_ssh or self._variable in (process / "environ").read_bytes().split(b"\0")
        return False

    def _is_server(self, process: Path) -> bool:
        with suppress(OSError):  # it has ended
            is_inside = (process / "ns/net").stat().st_ino == self._netns
            return is_inside and (process / "comm").read_text() != "etcd\n"  # it never rests
        return False


def _processes() -> set[Path]:
    return {Path(entry.path) for entry in os.scandir("/proc") if entry.name.isdigit()}


def _is_working(process: Path) -> bool:
    """Whether a thread runs, waits for a processor or waits for the disk."""
    try:
        states = [(task / "stat").read_bytes() for task in (process / "task").iterdir()]
    except OSError:  # it has just ended, which may wake another
        return True
    return any(state.rpartition(b") ")[2][:1] in b"RD" for state in states)


@contextmanager
def lockstep_relay(
    server: tuple[str, int], netns: str, variable: str
) -> Iterator[LockstepRelay]:
    """Run a relay on a port of 127.0.0.1."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        relay = LockstepRelay(listener, server, netns, variable)
        threading.Thread(target=relay.serve, daemon=True).start()
        try:
            yield relay
        finally:
            listener.shutdown(socket.SHUT_RDWR)
