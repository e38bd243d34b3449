"""The load on services: what agents count, and what a manager adds up. Pure."""

from bisect import bisect_left
from itertools import zip_longest
from typing import Literal

from msgspec import Struct, field

from shoal.model.formats.json_names import SwarmJSON
from shoal.model.ids import NodeID, TaskID

REPORT_SECONDS = 1.0
"""Seconds between two reports of an agent."""
BUCKETS: tuple[float, ...] = tuple(0.025 * 2**step for step in range(10))
"""The upper bounds of Traefik's duration buckets, in seconds. A last bucket has no bound."""

SideName = Literal["old", "new", "again"]
"""`again` is the old version, answering a GET that has failed on the new one."""


def side_backend(side: SideName, canary: str, backend: str) -> str:
    """Return Traefik's name for a load balancer whose requests count for a canary's side.

    `canary` has letters, digits and `-`, and is never reused. `backend` ends with `.SERVICE`.
    """
    return f"{side}!{canary}!{backend}"


def bucket_of(seconds: float) -> int:
    """Return the index in `Totals.durations` that counts a request of this duration."""
    return bisect_left(BUCKETS, seconds)


class Totals(SwarmJSON, frozen=True, kw_only=True):
    """Finished requests.

    Attributes:
        failed: had a 5xx status.
        not_found: had the status 404.
        abandoned: the client left before the response (Traefik's status 499).
        durations: requests in each of `BUCKETS` and above them, not cumulative; missing entries
            are 0. Without failed and abandoned requests, WebSockets and server-sent events.
    """

    requests: int = 0
    failed: int = 0
    not_found: int = 0
    abandoned: int = 0
    durations: tuple[int, ...] = ()

    def __add__(self, other: Totals) -> Totals:
        return self._plus(other, 1)

    def __sub__(self, earlier: Totals) -> Totals:
        return self._plus(earlier, -1)

    def _plus(self, other: Totals, sign: int) -> Totals:
        pairs = zip_longest(self.durations, other.durations, fillvalue=0)
        return Totals(
            requests=self.requests + sign * other.requests,
            failed=self.failed + sign * other.failed,
            not_found=self.not_found + sign * other.not_found,
            abandoned=self.abandoned + sign * other.abandoned,
            durations=tuple(own + sign * others for own, others in pairs),
        )


class Side(SwarmJSON, frozen=True, kw_only=True):
    """One side's requests: `reads` are GET and HEAD, `writes` all other methods."""

    reads: Totals = Totals()
    writes: Totals = Totals()

    @property
    def total(self) -> Totals:
        return self.reads + self.writes

    def __add__(self, other: Side) -> Side:
        return Side(reads=self.reads + other.reads, writes=self.writes + other.writes)

    def __sub__(self, earlier: Side) -> Side:
        return Side(reads=self.reads - earlier.reads, writes=self.writes - earlier.writes)


class Sides(SwarmJSON, frozen=True, kw_only=True):
    """The requests of a canary since its start; see `SideName`."""

    old: Side = Side()
    new: Side = Side()
    again: Side = Side()

    def __add__(self, other: Sides) -> Sides:
        return Sides(
            old=self.old + other.old, new=self.new + other.new, again=self.again + other.again
        )

    def __sub__(self, earlier: Sides) -> Sides:
        return Sides(
            old=self.old - earlier.old,
            new=self.new - earlier.new,
            again=self.again - earlier.again,
        )


class Watched(SwarmJSON, frozen=True, kw_only=True):
    """What to measure of a service.

    Attributes:
        service: its name.
        canary: as in `side_backend`.
        requests: without them, the numbers do not depend on Traefik.
    """

    service: str
    requests: bool = True
    canary: str = ""
    cpu: bool = False
    connections: bool = False


class TrafficQuery(SwarmJSON, frozen=True, kw_only=True):
    """The body of `POST /shoal/traffic`."""

    watched: tuple[Watched, ...] = ()


class TaskCounters(SwarmJSON, frozen=True, kw_only=True):
    """A running task's CPU time, and the seconds since its container started."""

    cpu_seconds: float
    age: float


class NodeTraffic(SwarmJSON, frozen=True, kw_only=True):
    """One line of an agent's stream. Maps are by service name, and leave out zeros.

    Attributes:
        counting_since: changes when the agent starts to count from Traefik's values again.
        at: the time of the reading, on the agent's monotonic clock.
        is_unreadable: a Traefik on this node did not return its counters.
        lacks_sides: a Traefik on this node has no counters for backends.
        requests: totals; only their increase has a meaning.
        sides: by service name and canary.
        connections: inbound connections that were already open at the previous reading,
            which leaves out Traefik's health checks.
        tasks: by service name and task ID.
    """

    counting_since: float = 0.0
    at: float = 0.0
    is_unreadable: bool = False
    lacks_sides: bool = False
    requests: dict[str, int] = field(default_factory=dict)
    sides: dict[str, dict[str, Sides]] = field(default_factory=dict)
    connections: dict[str, int] = field(default_factory=dict)
    tasks: dict[str, dict[TaskID, TaskCounters]] = field(default_factory=dict)


class TaskLoad(Struct, frozen=True, kw_only=True):
    """The cores that a task used between two reports, and the seconds since it started."""

    cores: float
    age: float


class Traffic(Struct, frozen=True, kw_only=True):
    """The load on one service, summed over all nodes.

    Attributes:
        requests: that reached its backends since this manager began to watch. Never decreases.
        requests_per_second: between each node's last two reports, if they are recent enough.
        sides: since the canary's start, also for a new leader.
        connections: inbound connections of its tasks that have been open for about a second,
            and running execs.
        tasks: its running tasks that were in two reports.
        silent: nodes that serve it and have no current numbers. Their `requests` and `sides`
            still count, and for a while their last rates. Every node is silent for the first
            second or two of watching.
        without_sides: nodes whose Traefik does not count the sides, because of its flags.
    """

    requests: int = 0
    requests_per_second: float = 0.0
    sides: Sides = Sides()
    connections: int = 0
    tasks: dict[TaskID, TaskLoad] = field(default_factory=dict)
    silent: tuple[NodeID, ...] = ()
    without_sides: tuple[NodeID, ...] = ()
