"""Runs the `PathDecider` on a WireGuard device: hellos, endpoints, names and reports."""

import asyncio
import contextlib
import socket
import struct
from collections.abc import Callable, Mapping, Sequence
from functools import partial

import structlog
from msgspec.structs import replace

from agent.mesh.device import MeshDevice
from agent.mesh.paths.candidates import host_of, is_address, is_usable, relay_of
from agent.mesh.paths.decider import PathDecider, Reading
from agent.mesh.paths.echoes import EchoSocket
from agent.mesh.paths.greeting import NEVER, Hello
from agent.mesh.paths.mtu_probe import measure_mtus
from agent.mesh.paths.peer_path import Write
from agent.mesh.paths.reporting import Reporter
from agent.mesh.relay_blocks import RelayBlocks
from shoal.common.aio.dedicated_thread import run_in_dedicated_thread
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import SystemClock, monotonic
from shoal.model.api.mesh import MeshMembership, MeshPath
from shoal.model.mesh import MeshReport
from shoal.model.validate.mesh import usable_addresses

_log = structlog.get_logger(__name__)

_TAG = b"ShHi"
_HELLO = struct.Struct("!d??")  # later versions may append fields
_MAX_ROUND_TRIP_SECONDS = 10.0
_PUBLISH_SECONDS = 0.9
_ADDRESS_SECONDS = 30.0
_SEARCH_ADDRESS_SECONDS = 5.0
_CLOCK = SystemClock()


class PathKeeper:
    """Keeps a path to every peer. A keeper runs once, and on one device.

    Args:
        remembered: the endpoints that last worked, by public key, as given to `on_remembered`.
        own_addresses: returns the host's IP addresses outside the mesh; may block.
    """

    def __init__(
        self,
        device: MeshDevice,
        membership: MeshMembership,
        remembered: Mapping[str, str],
        *,
        own_addresses: Callable[[], tuple[str, ...]],
        on_report: Callable[[MeshReport], None],
        on_remembered: Callable[[Mapping[str, str]], None],
    ) -> None:
        self._device = device
        self._membership = membership
        remembered = {key: e for key, e in remembered.items() if is_usable(e)}
        self._remembered: Mapping[str, str] = remembered
        self._read_own_addresses = own_addresses
        self._on_report = on_report
        self._on_remembered = on_remembered
        self._decider = PathDecider(membership, remembered, monotonic())
        self._reporter = Reporter(_reported(membership, remembered))
        self._own_addresses: tuple[str, ...] = ()
        self._resolved: dict[str, tuple[str, ...]] = {}
        self._lookups: set[str] = set()
        self._has_new_name = asyncio.Event()
        self._logged: dict[str, tuple[str, str]] = {}
        self._next_publication = NEVER
        self._blocks: RelayBlocks | None = None

    def update(self, membership: MeshMembership) -> None:
        """Follow a new topology; the device must already have its peers."""
        if not _names(membership) <= _names(self._membership):
            self._has_new_name.set()
        self._membership = membership
        self._decider.set_membership(membership, monotonic())

    def paths(self) -> tuple[MeshPath, ...]:
        return self._decider.paths()

    async def measured_paths(self) -> tuple[MeshPath, ...]:
        """Return the paths with their MTU, which takes two seconds if one is too narrow."""
        peers = [path.peer for path in self.paths() if path.kind != "none"]
        mtus = await measure_mtus(self._device.name, peers)
        return tuple(
            path if path.kind == "none" else replace(path, mtu=mtus.get(path.peer, 0))
            for path in self.paths()
        )

    async def run(self) -> None:
        """Run until cancelled, or until the device fails; then this raises its error."""
        await self._refresh_own_addresses()
        with contextlib.closing(EchoSocket(self._device.name, _TAG)) as echoes:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._follow_addresses(group), name="mesh addresses")
                await self._keep(echoes)

    async def _keep(self, echoes: EchoSocket) -> None:
        try:
            while True:
                await self._tick(echoes)
                await asyncio.sleep(self._decider.seconds_to_next_step(*_times()))
        finally:
            if self._blocks is not None and self._blocks.not_from:  # rules outlive the agent
                self._device.set_relay_blocks(replace(self._blocks, not_from=frozenset()))

    async def _tick(self, echoes: EchoSocket) -> None:
        now, wall = self._receive(echoes)
        if needs_reading := self._decider.needs_reading(now, wall):
            state = await run_in_dedicated_thread(self._device.state)
            reading = Reading(
                endpoints=state.endpoints, handshakes=state.handshakes, received=state.received
            )
            blocks, writes = self._decider.decide(now, wall, reading)
            if writes or blocks != self._blocks:
                await run_in_dedicated_thread(partial(self._write, blocks, writes, reading))
            self._log_changes()
        for hello in self._decider.hellos(monotonic()):
            echoes.send(hello.peer, _HELLO.pack(hello.sent, hello.hears, hello.is_relayed))
        if needs_reading or now >= self._next_publication:
            self._publish(now)

    def _receive(self, echoes: EchoSocket) -> tuple[float, float]:
        """Pass the waiting hellos to the decider, and return the monotonic and Unix time."""
        now, wall = _times()
        for echo in echoes.received():
            if len(echo.payload) < _HELLO.size:
                continue
            sent, hears, is_relayed = _HELLO.unpack_from(echo.payload)
            age = wall - echo.arrived  # wrong if the clock was set in between
            at = now - age if abs(age) < _MAX_ROUND_TRIP_SECONDS else now
            if echo.is_reply and not 0 <= now - sent < _MAX_ROUND_TRIP_SECONDS:
                continue
            hello = Hello(peer=echo.source, sent=sent, hears=hears, is_relayed=is_relayed)
            self._decider.on_hello(hello, at, is_reply=echo.is_reply)
        return now, wall

    def _write(self, blocks: RelayBlocks, writes: Sequence[Write], reading: Reading) -> None:
        if blocks != self._blocks:
            self._device.set_relay_blocks(blocks)
            self._blocks = blocks
        if any(write.resets for write in writes):
            # On a busy host the reading may be old by now, and a reset would end a new session.
            before, now = reading.received, self._device.state().received
            writes = [w for w in writes if now.get(w.public_key) == before.get(w.public_key)]
        self._device.set_endpoints(
            {write.public_key: write.endpoint for write in writes},
            {write.public_key for write in writes if write.resets},
        )

    def _publish(self, now: float) -> None:
        self._next_publication = now + _PUBLISH_SECONDS
        peers = [peer.address for peer in self._membership.topology.peers]
        direct = self._decider.direct()
        if report := self._reporter.next_report(self._own_addresses, direct, peers, now):
            self._on_report(report)
        if (working := self._decider.last_working()) != self._remembered:
            self._remembered = working
            self._on_remembered(working)

    def _log_changes(self) -> None:
        logged, self._logged = self._logged, {}
        for path in self.paths():
            via = path.relay or host_of(path.endpoint)
            self._logged[path.peer] = (path.kind, via)
            if logged.get(path.peer, ("none", "")) != (path.kind, via):
                _log.info("mesh path changed", peer=path.peer, kind=path.kind, via=via)

    async def _follow_addresses(self, group: asyncio.TaskGroup) -> None:
        """Read the own addresses and resolve names again; more often while a path is lost."""
        refreshed = NEVER
        while True:
            is_searching = any(path.kind == "none" for path in self.paths())
            is_old = monotonic() - refreshed >= _ADDRESS_SECONDS
            if is_searching or is_old or self._has_new_name.is_set():
                self._has_new_name.clear()
                refreshed, names = monotonic(), _names(self._membership)
                self._resolved = {n: a for n, a in self._resolved.items() if n in names}
                for name in names - self._lookups:
                    self._lookups.add(name)
                    group.create_task(self._resolve(name), name="mesh name")
                await self._refresh_own_addresses()
            await wait_for_event(self._has_new_name, _SEARCH_ADDRESS_SECONDS)

    async def _refresh_own_addresses(self) -> None:
        self._own_addresses = await run_in_dedicated_thread(self._read_own_addresses)
        self._decider.set_addresses(self._own_addresses, self._resolved, monotonic())

    async def _resolve(self, name: str) -> None:
        """Look up a name; if that fails, its last addresses stay in use."""
        lookup = partial(socket.getaddrinfo, name, None, type=socket.SOCK_DGRAM)
        try:
            found = await run_in_dedicated_thread(lookup)
        except (OSError, UnicodeError) as error:
            if name not in self._resolved:
                self._resolved[name] = ()
                _log.warning("cannot resolve a mesh endpoint", name=name, error=str(error))
        else:
            self._resolved[name] = usable_addresses(sorted(str(row[4][0]) for row in found))
            self._decider.set_addresses(self._own_addresses, self._resolved, monotonic())
        finally:
            self._lookups.discard(name)


def _times() -> tuple[float, float]:
    return monotonic(), _CLOCK.now().timestamp()


def _names(membership: MeshMembership) -> set[str]:
    others = (p for p in membership.topology.peers if p.address != membership.address)
    hosts = (host_of(endpoint) for peer in others for endpoint in peer.given_endpoints)
    return {host for host in hosts if not is_address(host)}


def _reported(membership: MeshMembership, remembered: Mapping[str, str]) -> dict[str, str]:
    """Return the direct paths of the last report, so that a restart does not change it."""
    topology = membership.topology
    own = next(peer for peer in topology.peers if peer.address == membership.address)
    return {
        peer.address: endpoint
        for peer in topology.peers
        if peer.address in own.direct_peers
        and (endpoint := remembered.get(peer.public_key))
        and not relay_of(endpoint, topology.subnet)
    }
