"""Small UDP requests between the hosts of a mesh, to see when each path works."""

import itertools
import select
import socket
import statistics
import struct
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress

from scripts.benchmarks.tools.host import wait_until
from tests.e2e.mesh_cluster import MeshCluster
from tests.integration.network.lab import inside

Pair = tuple[str, str]
"""The host that sends requests, and the one that responds."""

INTERVAL = 0.05
_PORT = 18999
_PACKET = struct.Struct("!?Hd")  # is a response, number of the pair, time of the request


class Probe:
    """Sends a request for each pair every `INTERVAL`, and records the responses."""

    def __init__(self, pairs: Sequence[Pair], addresses: Mapping[str, str]) -> None:
        self._pairs = list(pairs)
        self._addresses = addresses
        self._rounds = 0
        self._responses: dict[Pair, list[tuple[float, float]]] = {pair: [] for pair in pairs}

    def first_response(self, since: float) -> float | None:
        """Return the seconds until every pair had a response to a request after `since`."""
        firsts = [
            next((received for sent, received in responses if sent >= since), None)
            for responses in self._responses.values()
        ]
        return None if None in firsts else max(filter(None, firsts)) - since

    def await_responses(self, since: float) -> float:
        wait_until(lambda: self.first_response(since) is not None, "all pairs respond")
        return self.first_response(since) or 0.0

    def longest_gap(self, since: float) -> float:
        """Return the longest time without a response, of any pair, from `since` until now."""
        now = time.monotonic()
        return max(
            later - earlier
            for responses in self._responses.values()
            for earlier, later in itertools.pairwise(
                [since, *(received for _, received in responses if received > since), now]
            )
        )

    def round_trip(self) -> float:
        found = itertools.chain(*self._responses.values())
        return statistics.median(received - sent for sent, received in found)

    def lost_share(self) -> float:
        return 1 - sum(map(len, self._responses.values())) / (self._rounds * len(self._pairs))

    def run(self, sockets: Mapping[str, socket.socket], stop: threading.Event) -> None:
        due = time.monotonic()
        while not stop.is_set():
            if time.monotonic() >= due:
                due = time.monotonic() + INTERVAL
                self._rounds += 1
                for number, (client, server) in enumerate(self._pairs):
                    request = _PACKET.pack(False, number, time.monotonic())
                    with suppress(OSError):  # no route while the device is missing
                        sockets[client].sendto(request, (self._addresses[server], _PORT))
            pause = max(due - time.monotonic(), 0)
            for readable in select.select(sockets.values(), [], [], pause)[0]:
                self._receive(readable)

    def _receive(self, readable: socket.socket) -> None:
        with suppress(OSError):
            while True:
                data, sender = readable.recvfrom(_PACKET.size)
                is_response, number, sent = _PACKET.unpack(data)
                if is_response:
                    self._responses[self._pairs[number]].append((sent, time.monotonic()))
                else:
                    readable.sendto(_PACKET.pack(True, number, sent), sender)


@contextmanager
def probing(
    cluster: MeshCluster, pairs: Sequence[Pair], addresses: Mapping[str, str]
) -> Iterator[Probe]:
    """Probe during the block; `addresses` are the hosts' mesh addresses."""
    probe, stop = Probe(pairs, addresses), threading.Event()
    with ExitStack() as stack:
        sockets = {
            host: stack.enter_context(
                inside(f"/run/netns/{cluster.hosts[host]['netns']}", _bound)
            )
            for host in set(itertools.chain(*pairs))
        }
        thread = threading.Thread(target=probe.run, args=(sockets, stop))
        thread.start()
        stack.callback(thread.join)
        stack.callback(stop.set)
        yield probe


def _bound() -> socket.socket:
    made = socket.socket(type=socket.SOCK_DGRAM)
    made.bind(("", _PORT))
    return made
