"""Stores each node's public addresses in a cluster with a mesh. Run by the leader.

While the ingress is on, the leader requests its port 80 at each address outside the mesh. An
address counts only if it gives the same response as the node does inside the mesh, since a
router may serve a page of its own there.
"""

import errno
from collections.abc import Awaitable, Callable, Mapping, Sequence

import aiohttp
from msgspec import Struct
from msgspec.structs import replace
from yarl import URL

from manager.ingress.traefik_service import ingress_nodes, is_proxy_spec, proxy_service
from manager.state.keyed_changes import put
from manager.state.mesh.topology import topology_of
from manager.state.serving import is_down
from manager.state.view import View, has_mesh
from manager.store.commit import Commit
from manager.store.memory import Memory
from shoal.common.aio.concurrent import run_all, run_by_key
from shoal.common.clock import monotonic
from shoal.model.changes import Change, Delete, Event
from shoal.model.formats.addresses import family_of
from shoal.model.ids import NodeID
from shoal.model.mesh import MeshPeer
from shoal.model.nodes.public_addresses import (
    NodeAddresses,
    addresses_to_check,
    contact_address,
    known_addresses,
    public_addresses,
)
from shoal.model.objects import Service, Task

_TIMEOUT = aiohttp.ClientTimeout(total=3)
_UNROUTED_DOMAIN = "shoal-probe.invalid"
_FIRST_RETRY_SECONDS, _RETRY_SECONDS, _RECHECK_SECONDS = 1.0, 60.0, 600.0
_SOON_SECONDS = 10.0
_KEEP_SECONDS = 120.0
"""An address that has responded stays public while it fails this long, as under overload."""
_LOST_SECONDS = 900.0
"""Until an address has failed for this long, it is checked every `_SOON_SECONDS`."""
_QUICK_RETRIES = 3
"""For a node that does not respond inside the mesh: its port may be about to open."""
_NODES_AT_ONCE = 20

AskIngress = Callable[[str], Awaitable[str | None]]


async def ask_ingress(address: str, port: int = 80) -> str | None:
    """Return a summary of the response at an IP address; "" if there is none.

    None means that this host has no route there, which says nothing about visitors.
    """
    url = URL.build(scheme="http", host=address, port=port, path="/")
    try:
        async with (
            aiohttp.ClientSession(timeout=_TIMEOUT) as session,
            session.get(url, headers={"Host": _UNROUTED_DOMAIN}, allow_redirects=False) as got,
        ):
            return f"{got.status} {got.headers.get('Server')} {got.headers.get('Content-Type')}"
    except OSError as error:
        return None if error.errno in (errno.ENETUNREACH, errno.EADDRNOTAVAIL) else ""
    except aiohttp.ClientError:
        return ""


def is_needed(view: View) -> bool:
    """Whether there is a mesh, or records of an earlier one."""
    return has_mesh(view) or bool(view.all_keyed(NodeAddresses))


def affects_reachability(event: Event, view: View) -> bool:
    """Whether an event matters: of services and tasks, only those of the ingress do."""
    match event.object:
        case Service(spec=spec) | Task(service_spec=spec):
            return is_proxy_spec(spec)
        case _:
            return is_needed(view)


class _Schedule(Struct, frozen=True):
    """When a node is checked again, unless its addresses change."""

    known: frozenset[str]
    due: float
    silent_checks: int = 0
    failing_since: Mapping[str, float] = {}


class Reachability:
    """Maintains `NodeAddresses` for the nodes of the mesh."""

    def __init__(self, memory: Memory, commit: Commit, me: NodeID, ask: AskIngress) -> None:
        self._memory = memory
        self._commit = commit
        self._me = me
        self._ask = ask
        self._schedules: dict[str, _Schedule] = {}

    async def reconcile(self) -> float | None:
        await self._store({})  # a new node's estimate does not wait for the checks
        peers = self._peers()
        checker = next((peer for peer in peers if peer.node_id == self._me), None)
        if checker is None or not ingress_nodes(self._memory):
            self._schedules = {}
            return None
        up = {node.id for node in self._memory.nodes() if not is_down(node)}
        self._schedules = {p.node_id: self._schedule_of(p) for p in peers if p.node_id in up}
        due = [
            peer
            for peer in peers
            if peer.node_id in up and self._schedules[peer.node_id].due <= monotonic()
        ]
        results = await run_by_key(
            (peer.node_id, self._check(peer, checker)) for peer in due[:_NODES_AT_ONCE]
        )
        await self._store({node: got for node, got in results.items() if got is not None})
        waits = (schedule.due - monotonic() for schedule in self._schedules.values())
        return max(min(waits, default=_RETRY_SECONDS), 0.0)

    def _peers(self) -> list[MeshPeer]:
        topology = topology_of(self._memory)
        return [peer for peer in topology.peers if peer.node_id] if topology else []

    def _schedule_of(self, peer: MeshPeer) -> _Schedule:
        known, last = frozenset(known_addresses(peer)), self._schedules.get(peer.node_id)
        record = self._memory.keyed(NodeAddresses, peer.node_id)
        if last is None or last.known != known:
            return _Schedule(known, 0.0)
        is_unsaved = not last.silent_checks and not (record and record.is_checked)
        return _Schedule(known, 0.0) if is_unsaved else last

    async def _check(self, peer: MeshPeer, checker: MeshPeer) -> dict[str, bool] | None:
        """Check a node's addresses and schedule the next check; None if it is retried soon."""
        last = self._schedules[peer.node_id]
        addresses = addresses_to_check(peer, checker)
        expected = await self._ask(peer.address) if addresses else ""
        if addresses and not expected:
            is_early = last.silent_checks < _QUICK_RETRIES
            due = monotonic() + (_FIRST_RETRY_SECONDS if is_early else _SOON_SECONDS)
            self._schedules[peer.node_id] = replace(
                last, due=due, silent_checks=last.silent_checks + 1
            )
            return None if is_early else {}
        record = self._memory.keyed(NodeAddresses, peer.node_id)
        public = record.public if record else ()
        responses = await run_all(
            self._ask_outside(address, is_public=address in public) for address in addresses
        )
        # Many routers do not loop a connection to their own address back.
        own_router = known_addresses(checker)
        verdicts = {
            address: response == expected
            for address, response in zip(addresses, responses, strict=True)
            if response == expected or (response is not None and address not in own_router)
        }
        return self._judge(peer, verdicts, record)

    def _judge(
        self, peer: MeshPeer, verdicts: Mapping[str, bool], record: NodeAddresses | None
    ) -> dict[str, bool]:
        """Schedule the next check, and leave out failures that are too recent to count."""
        last, now = self._schedules[peer.node_id], monotonic()
        public, earlier = (record.public, record.checks) if record else ((), {})
        since = {
            address: last.failing_since.get(address, now)
            for address, responds in verdicts.items()
            if not responds and (address in public or address in last.failing_since)
        }
        pause = _RECHECK_SECONDS if all(verdicts.values()) else _RETRY_SECONDS
        if any(now - at < _LOST_SECONDS for at in since.values()):
            pause = _SOON_SECONDS
        self._schedules[peer.node_id] = _Schedule(last.known, now + pause, 0, since)
        kept = {ip for ip, at in since.items() if earlier.get(ip) and now - at < _KEEP_SECONDS}
        moved = {family_of(address) for address, responds in verdicts.items() if responds}
        return {
            ip: ok for ip, ok in verdicts.items() if ip not in kept or family_of(ip) in moved
        }

    async def _ask_outside(self, address: str, *, is_public: bool) -> str | None:
        """One lost request does not take an address out of the DNS advice."""
        response = await self._ask(address)
        return await self._ask(address) if is_public and response == "" else response

    async def _store(self, results: Mapping[str, Mapping[str, bool]]) -> None:
        changes = _changes(self._memory, self._peers(), results)
        await self._commit.write_each("node addresses", changes)


def _changes(
    view: View, peers: Sequence[MeshPeer], results: Mapping[str, Mapping[str, bool]]
) -> list[Change]:
    """Return the changes of all records. `results` has new checks by node id."""
    stored = {record.node_id: record for record in view.all_keyed(NodeAddresses)}
    is_on = proxy_service(view) is not None
    records = {}
    for peer in peers:
        blank = NodeAddresses(id=NodeAddresses.id_for(peer.node_id), node_id=peer.node_id)
        old, known = stored.get(peer.node_id, blank), tuple(sorted(known_addresses(peer)))
        checks = {**old.checks, **results.get(peer.node_id, {})} if is_on else {}
        is_checked = peer.node_id in results or (old.is_checked and old.known == known)
        records[peer.address] = replace(
            old,
            known=known,
            checks={address: checks[address] for address in known if address in checks},
            is_checked=is_on and is_checked,
        )
    public = public_addresses(peers, {key: record.checks for key, record in records.items()})
    estimates = public_addresses(peers)
    changes: list[Change] = []
    for peer in peers:
        found = public[peer.address]
        contact = contact_address(peer, found or estimates[peer.address])
        record, estimate = records[peer.address], estimates[peer.address]
        # Nobody expects a response from a home's router, so its silence is not worth a note.
        checks = {ip: ok for ip, ok in record.checks.items() if ok or ip in estimate}
        new = replace(record, public=found, contact=contact, checks=checks)
        if new != stored.pop(peer.node_id, None):
            changes.append(put(view, new))
    return [*changes, *map(Delete, stored.values())]
