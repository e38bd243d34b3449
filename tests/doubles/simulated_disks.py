"""Images, servers and links of the simulated data path (`simulated_data_path`).

An image maps chunk numbers to contents of any length. Messages are timers of the event loop, so
they outlive the agent's tasks, as those of the real processes do.
"""

import asyncio
import random
from collections.abc import Callable

from agent.replication.data_path import Endpoint

Chunks = dict[int, bytes]
"""Contents by chunk number; a missing chunk is blank."""

RESEND_SECONDS = 0.3


class Image:
    """A copy's image. Writes stay in a volatile cache until the next flush."""

    def __init__(self, reserved: int, chunks: Chunks | None = None) -> None:
        self.reserved = reserved
        self.durable: Chunks = chunks or {}
        self._cached: Chunks = {}

    def read(self, chunk: int) -> bytes:
        return self._cached.get(chunk, self.durable.get(chunk, b""))

    def contents(self) -> Chunks:
        """Return what reads see, without blank chunks."""
        return {chunk: data for chunk, data in (self.durable | self._cached).items() if data}

    def write(self, chunk: int, data: bytes) -> None:
        self._cached[chunk] = data

    def flush(self) -> None:
        self.durable.update(self._cached)
        self._cached.clear()

    def lose_power(self, rng: random.Random) -> None:
        """Keep a random part of the unflushed writes."""
        self._cached = {
            chunk: data for chunk, data in self._cached.items() if rng.random() < 0.3
        }
        self.flush()


class Disk:
    """A node's disk. While `is_broken`, writes and flushes fail."""

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        self.is_broken = False
        self.images: dict[str, Image] = {}

    @property
    def free(self) -> int:
        return max(self.capacity - sum(image.reserved for image in self.images.values()), 0)

    def carry_out(self, image: Image, writes: Chunks, *, flush: bool) -> bool:
        """Write, and then flush if asked to. Return whether it succeeded."""
        if self.is_broken:
            return False
        for chunk, data in writes.items():
            image.write(chunk, data)
        if flush:
            image.flush()
        return True


class Lan:
    """The network between links and servers.

    Attributes:
        delay: the seconds that a message takes between two addresses; None if it is lost.
        closed: the servers that accept no new link.
    """

    def __init__(self, rng: random.Random | None = None) -> None:
        self.rng = rng or random.Random(0)
        self.servers: dict[Endpoint, tuple[Disk, Image]] = {}
        self.closed: set[Endpoint] = set()
        self.unplugged: set[str] = set()
        self.delay: Callable[[str, str], float | None] = lambda _origin, _target: 0.001

    def send(self, origin: str, target: str, arrive: Callable[[bool], None]) -> None:
        """Call `arrive(True)` when a message arrives, or `arrive(False)` to have it resent."""
        is_cut = origin in self.unplugged or target in self.unplugged
        delay = None if is_cut else self.delay(origin, target)
        seconds = RESEND_SECONDS if delay is None else delay
        asyncio.get_running_loop().call_later(seconds, arrive, delay is not None)


class Request:
    """Writes and an optional flush for a server. `succeeded` is None until it has answered."""

    def __init__(self, writes: Chunks, *, flush: bool) -> None:
        self.writes = writes
        self.flush = flush
        self.succeeded: bool | None = None


class Link:
    """A link process. Its requests stay in order, and it reconnects to its endpoint for ever.

    After `end`, requests that were sent may still reach the server: the kernel has them.
    """

    def __init__(
        self, lan: Lan, origin: str, server: Endpoint, answered: Callable[[], None]
    ) -> None:
        self.server = server
        self._lan = lan
        self._origin = origin
        self._answered = answered
        self._waiting: list[Request] = []
        self._is_busy = False
        self._has_ended = False

    def submit(self, request: Request) -> None:
        self._waiting.append(request)
        if not self._is_busy:
            self._send()

    def end(self) -> None:
        self._has_ended = True

    def lose_power(self) -> None:
        self._has_ended = True
        self._waiting.clear()

    def _send(self) -> None:
        self._is_busy = bool(self._waiting)
        if self._is_busy:
            self._lan.send(self._origin, self.server.address, self._deliver)

    def _deliver(self, has_arrived: bool) -> None:
        served = self._lan.servers.get(self.server)
        if served is None:
            if not self._has_ended:
                asyncio.get_running_loop().call_later(RESEND_SECONDS, self._send)
            return
        if not has_arrived:
            self._send()
            return
        disk, image = served
        requests, self._waiting = self._waiting, []
        self._answer([(r, disk.carry_out(image, r.writes, flush=r.flush)) for r in requests])

    def _answer(self, results: list[tuple[Request, bool]]) -> None:
        def arrive(has_arrived: bool) -> None:
            if self._has_ended:
                return
            if has_arrived:
                for request, succeeded in results:
                    request.succeeded = succeeded
                self._answered()
                self._send()
            elif self.server in self._lan.servers:
                self._answer(results)
            else:
                self._waiting[:0] = [request for request, _ in results]
                self._send()

        self._lan.send(self.server.address, self._origin, arrive)
