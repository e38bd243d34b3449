"""Observe when changed endpoints reach each container's namespace and each host's DNS server.

The kernel sends an event for each change of nftables rules in a namespace. Times are seconds of
the monotonic clock, taken when this process has read the event or answer, so they are never too
early.
"""

import os
import select
import socket
import struct
import time
from collections.abc import Mapping, Sequence

from agent.network.netlink.channel import NETLINK_NETFILTER, Events, Message
from shoal.common.linux.netns import in_namespace

_RULES_GROUP = 7
_RESOLVER = ("127.0.0.11", 53)
_ASK_SECONDS = 0.005
_TYPE_A, _CLASS_IN = 1, 1


class ChangeTimes(dict[str, list[float]]):
    """For each host, the times at which its namespaces or its DNS server had the change."""

    def last(self) -> float:
        """Return the latest of all times."""
        return max(when for times in self.values() for when in times)

    def spread_us(self) -> list[float]:
        """Return, for each host, the average time from one of its namespaces to the next."""
        return [
            (max(times) - min(times)) / (len(times) - 1) * 1e6
            for times in self.values()
            if len(times) > 1
        ]


class ChangeObservers:
    """Observers in all containers.

    `pids` are processes of containers, by host. Close it after use.
    """

    def __init__(self, pids: Mapping[str, Sequence[int]]) -> None:
        self._listeners: dict[int, tuple[str, Events]] = {}
        self._resolvers: dict[int, tuple[str, socket.socket]] = {}
        self._poll = select.epoll()
        for host, inside in pids.items():
            for pid in inside:
                self._open(host, pid, ask=pid == inside[0])

    def _open(self, host: str, pid: int, *, ask: bool) -> None:
        namespace = os.open(f"/proc/{pid}/ns/net", os.O_RDONLY | os.O_CLOEXEC)
        try:
            with in_namespace(namespace):
                events = Events(NETLINK_NETFILTER, (_RULES_GROUP,))
                self._listeners[events.fileno()] = (host, events)
                self._poll.register(events.fileno(), select.EPOLLIN)
                if ask:
                    asker = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
                    asker.setblocking(False)
                    self._resolvers[asker.fileno()] = (host, asker)
                    self._poll.register(asker.fileno(), select.EPOLLIN)
        finally:
            os.close(namespace)

    def __len__(self) -> int:
        return len(self._listeners)

    def discard_events(self) -> None:
        """Ignore all changes until now."""
        for _, events in self._listeners.values():
            events.drain()

    def wait_for_change(
        self, virtual_ip: str, name: str, addresses: int, seconds: float
    ) -> tuple[ChangeTimes, ChangeTimes]:
        """Wait until a virtual IP's rules have changed and a name has this many addresses.

        Raises:
            SystemExit: not everywhere within `seconds`.
        """
        wanted, query = socket.inet_aton(virtual_ip), _query(name)
        ruled: dict[int, float] = {}
        named: dict[int, float] = {}
        due, until = 0.0, time.monotonic() + seconds
        while len(ruled) < len(self._listeners) or len(named) < len(self._resolvers):
            now = time.monotonic()
            if now > until:
                left = len(self._listeners) - len(ruled), len(self._resolvers) - len(named)
                raise SystemExit(
                    f"timed out after {seconds:g} s; still missing (namespaces, names): {left}"
                )
            if now >= due:
                due = now + _ASK_SECONDS
                self._send_queries(query, named)
            for descriptor, _ in self._poll.poll(_ASK_SECONDS):
                if descriptor in self._resolvers:
                    if _count(self._resolvers[descriptor][1]) == addresses:
                        named.setdefault(descriptor, time.monotonic())
                elif any(wanted in message.body for message in self._new_messages(descriptor)):
                    ruled.setdefault(descriptor, time.monotonic())
        return self._by_host(ruled, self._listeners), self._by_host(named, self._resolvers)

    def close(self) -> None:
        """Close all sockets, which keep the namespaces alive."""
        self._poll.close()
        for _, events in self._listeners.values():
            events.close()
        for _, asker in self._resolvers.values():
            asker.close()

    def _new_messages(self, descriptor: int) -> Sequence[Message]:
        return self._listeners[descriptor][1].drain() or ()

    def _send_queries(self, query: bytes, done: Mapping[int, float]) -> None:
        for descriptor, (_, asker) in self._resolvers.items():
            if descriptor not in done:
                asker.sendto(query, _RESOLVER)

    @staticmethod
    def _by_host(
        times: Mapping[int, float], of: Mapping[int, tuple[str, object]]
    ) -> ChangeTimes:
        found = ChangeTimes()
        for descriptor, when in times.items():
            found.setdefault(of[descriptor][0], []).append(when)
        return found


def _query(name: str) -> bytes:
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    head = struct.pack("!6H", 1, 0x0100, 1, 0, 0, 0)
    return head + labels + b"\0" + struct.pack("!2H", _TYPE_A, _CLASS_IN)


def _count(asker: socket.socket) -> int:
    """Return the number of addresses in the newest answer; -1 if there is none."""
    found = -1
    while True:
        try:
            found = int(struct.unpack_from("!H", asker.recv(65536), 6)[0])
        except BlockingIOError:
            return found
