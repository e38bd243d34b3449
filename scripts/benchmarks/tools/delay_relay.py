"""A TCP relay that delays one client's bytes, and leaves the links between hosts as they are.

It adds the round trip of TCP's handshake, but has no congestion window and no limit on the
rate.
"""

import queue
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

_CHUNK_BYTES = 1 << 18
_CHUNKS_ON_THE_WAY = 1024


@contextmanager
def delay_relay(server: tuple[str, int], round_trip: float) -> Iterator[int]:
    """Yield a port of 127.0.0.1 that is `round_trip` seconds away from the server."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=_accept, args=(listener, server, round_trip)).start()
        try:
            yield listener.getsockname()[1]
        finally:
            listener.shutdown(socket.SHUT_RDWR)


def _accept(listener: socket.socket, server: tuple[str, int], round_trip: float) -> None:
    with suppress(OSError):  # the listener was shut down
        while True:
            client, _ = listener.accept()
            threading.Thread(
                target=_relay, args=(client, server, round_trip), daemon=True
            ).start()


def _relay(client: socket.socket, address: tuple[str, int], round_trip: float) -> None:
    time.sleep(round_trip)
    with client, socket.create_connection(address) as server:
        threads = []
        for source, target in ((client, server), (server, client)):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            line = _Line(source, target, round_trip / 2)
            threads.append(threading.Thread(target=line.receive, daemon=True))
            threads.append(threading.Thread(target=line.deliver, daemon=True))
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()


class _Line:
    """One direction of a connection. An empty chunk ends it."""

    def __init__(self, source: socket.socket, target: socket.socket, delay: float) -> None:
        self._source, self._target, self._delay = source, target, delay
        self._chunks: queue.Queue[tuple[float, bytes]] = queue.Queue(_CHUNKS_ON_THE_WAY)

    def receive(self) -> None:
        with suppress(ConnectionError):
            while chunk := self._source.recv(_CHUNK_BYTES):
                self._chunks.put((time.monotonic() + self._delay, chunk))
        self._chunks.put((time.monotonic() + self._delay, b""))

    def deliver(self) -> None:
        chunk = None
        while chunk != b"":
            due, chunk = self._chunks.get()
            time.sleep(max(0, due - time.monotonic()))
            with suppress(OSError):  # the peer has gone, and the other direction ends too
                if chunk:
                    self._target.sendall(chunk)
                else:
                    self._target.shutdown(socket.SHUT_WR)
