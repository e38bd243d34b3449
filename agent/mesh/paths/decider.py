"""Decides the endpoints and hellos of all peers of one host. Pure.

For each tick the caller passes in the hellos that have arrived. If `needs_reading`, it then
reads the device and does what `decide` says. Last it sends `hellos`.
Times are monotonic, except `wall`.
"""

from collections.abc import Mapping, Sequence
from functools import partial

from msgspec import Struct

from agent.mesh.paths import candidates
from agent.mesh.paths.candidates import Rank
from agent.mesh.paths.greeting import FAST_SECONDS, NEVER, TICK_SECONDS, Hello
from agent.mesh.paths.peer_path import PeerPath, Write
from agent.mesh.relay_blocks import RelayBlocks
from shoal.model.api.mesh import MeshMembership, MeshPath

_READING_SECONDS = 15.0
_DOUBT_SECONDS = 1.0
_BEHIND_NAT_SECONDS = 1.25
_RARE_SECONDS = 5.0
_RARE_HELLOS_PER_SECOND = 8


class Reading(Struct, frozen=True, kw_only=True):
    """The device's endpoints, times of handshakes and received bytes, by public key."""

    endpoints: Mapping[str, str]
    handshakes: Mapping[str, float]
    received: Mapping[str, int]


class PathDecider:
    """The paths of one host. `remembered` has the endpoints that last worked, by public key."""

    def __init__(
        self, membership: MeshMembership, remembered: Mapping[str, str], now: float
    ) -> None:
        self._membership = membership
        self._remembered = remembered
        self._paths: dict[str, PeerPath] = {}
        self._own_addresses: Sequence[str] = ()
        self._resolved: Mapping[str, Sequence[str]] = {}
        self._read = NEVER
        self._written: set[str] = set()
        self.set_membership(membership, now)

    def set_membership(self, membership: MeshMembership, now: float) -> None:
        self._membership = membership
        known, self._paths = self._paths, {}
        for peer in membership.topology.peers:
            if peer.address == membership.address:
                continue
            path = known.get(peer.address)
            if path is None or path.peer.public_key != peer.public_key:
                remembered = self._remembered.get(peer.public_key, "")
                path = PeerPath(peer, membership.address, remembered, self._rank)
            path.peer = peer
            self._paths[peer.address] = path
        self._list_candidates(now)
        self._set_intervals()

    def set_addresses(
        self, own: Sequence[str], resolved: Mapping[str, Sequence[str]], now: float
    ) -> None:
        """Set this host's IP addresses, and those of the names in given endpoints."""
        if (own, resolved) != (self._own_addresses, self._resolved):
            self._own_addresses, self._resolved = own, dict(resolved)
            self._list_candidates(now)

    def on_hello(self, hello: Hello, at: float, *, is_reply: bool) -> None:
        if (path := self._paths.get(hello.peer)) is None:
            return
        if is_reply:
            path.greeting.on_reply(hello, at)
            return
        path.greeting.on_request(hello, at)
        if hello.is_relayed != path.is_relayed and at - self._read >= _DOUBT_SECONDS:
            path.is_stale = True  # one of the two has missed a change
            path.greeting.greet_soon()

    def needs_reading(self, now: float, wall: float) -> bool:
        """Whether `decide` is due. It needs a reading of the device, which starts a process."""
        if now - self._read >= _READING_SECONDS:
            return True
        return any(path.needs_reading(now, wall) for path in self._paths.values())

    def decide(
        self, now: float, wall: float, reading: Reading
    ) -> tuple[RelayBlocks, list[Write]]:
        """Return what to change on the device, in this order."""
        writes = self._writes(now, wall, reading)
        self._written = set(writes)
        self._set_intervals()
        blocks = RelayBlocks(
            not_to=self._behind_relays(reading, writes),
            not_from=frozenset(a for a, path in self._paths.items() if path.ignores_relay),
        )
        return blocks, list(writes.values())

    def hellos(self, now: float) -> list[Hello]:
        """Return the hellos to send, after the changes of `decide` were made."""
        written, self._written = self._written, set()
        for address in written & self._paths.keys():
            self._paths[address].on_written(now)
        return [
            path.greeting.send(address, now, is_relayed=path.is_relayed)
            for address, path in self._paths.items()
            if address in written or path.is_hello_due(now)
        ]

    def seconds_to_next_step(self, now: float, wall: float) -> float:
        """Return the time until the next tick of the clock, or the end of a trial."""
        ends = (end - now for p in self._paths.values() if (end := p.trial_end) is not None)
        return max(0.0, min((TICK_SECONDS - wall % TICK_SECONDS, *ends)))

    def paths(self) -> tuple[MeshPath, ...]:
        return tuple(map(self._describe, self._paths.values()))

    def last_working(self) -> dict[str, str]:
        """Return the endpoints that work or worked last, by public key."""
        return {p.peer.public_key: p.endpoint for p in self._paths.values() if p.endpoint}

    def direct(self) -> dict[str, str]:
        """Return the endpoints of the working direct paths, by mesh address."""
        return {a: p.endpoint for a, p in self._paths.items() if p.works and not p.is_relayed}

    def _writes(self, now: float, wall: float, reading: Reading) -> dict[str, Write]:
        self._read, direct = now, self.direct().keys()
        for path in self._paths.values():
            key = path.peer.public_key
            endpoint, handshake = reading.endpoints.get(key, ""), reading.handshakes.get(key, 0)
            path.on_reading(endpoint, handshake, reading.received.get(key, 0), now)
        reached = [
            path.peer
            for path in self._paths.values()
            if path.works and not path.is_relayed and not path.greeting.is_doubtful
        ]
        has_new_relay = any(peer.address not in direct for peer in reached)
        writes = {}
        for address, path in self._paths.items():
            if has_new_relay:
                path.end_rest(now)
            relays = partial(candidates.relay_endpoints, path.peer, self._subnet, reached, wall)
            if write := path.decide(now, wall, relays):
                writes[address] = write
        return writes

    def _behind_relays(self, reading: Reading, writes: Mapping[str, Write]) -> frozenset[str]:
        closed = set()
        for address, path in self._paths.items():
            endpoints = [reading.endpoints.get(path.peer.public_key, "")]
            endpoints += [writes[address].endpoint] if address in writes else []
            is_relayed = any(candidates.relay_of(e, self._subnet) for e in endpoints)
            if is_relayed or (path.works and path.is_relayed):
                closed.add(address)
        return frozenset(closed)

    def _list_candidates(self, now: float) -> None:
        for path in self._paths.values():
            endpoints = candidates.direct_endpoints(
                path.peer, self._subnet, self._own_addresses, self._resolved
            )
            path.set_direct(endpoints, now)

    def _set_intervals(self) -> None:
        peers, address = self._membership.topology.peers, self._membership.address
        own = next(peer for peer in peers if peer.address == address)
        relays = {candidates.host_of(p.endpoint) for p in self._paths.values() if p.is_relayed}
        for path in self._paths.values():
            peer = path.peer
            if path.is_relayed or own.is_manager or peer.is_manager or peer.address in relays:
                path.interval = FAST_SECONDS
                continue
            # Only a packet from behind a NAT can tell the peer that its address has changed.
            may_move = candidates.is_behind_nat(own) or candidates.is_behind_nat(peer)
            seconds = _BEHIND_NAT_SECONDS if may_move else _RARE_SECONDS
            path.interval = max(seconds, len(self._paths) / _RARE_HELLOS_PER_SECOND)

    def _describe(self, path: PeerPath) -> MeshPath:
        peer = path.peer.address
        tried = tuple(endpoint for endpoint in path.direct if endpoint in path.failed)
        if not path.works:
            return MeshPath(peer=peer, kind="none", tried=tried)
        return MeshPath(
            peer=peer,
            kind="relayed" if path.is_relayed else "direct",
            endpoint="" if path.is_relayed else path.endpoint,
            relay=candidates.relay_of(path.endpoint, self._subnet),
            round_trip_seconds=path.greeting.round_trip,
            tried=tried,
        )

    def _rank(self, endpoint: str) -> Rank:
        return candidates.rank_of(endpoint, self._subnet, self._own_addresses)

    @property
    def _subnet(self) -> str:
        return self._membership.topology.subnet
