"""Notices when a refused copy of a node is gone, which ends its problem. Runs on the leader.

A copy stops calling, because in a mesh each of its packets would take the original's paths.
So the leader probes it. If a firewall hides it, the problem ends after a day.
"""

from collections.abc import Iterator
from datetime import timedelta

from msgspec.structs import replace

from manager.nodes.membership.port_probe import Probe
from manager.state.view import has_mesh, incarnation_of
from manager.store.commit import Commit
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.model.changes import Update
from shoal.model.formats.addresses import host_and_port
from shoal.model.mesh import DEFAULT_MESH_PORT
from shoal.model.node_identity import Claim, Machine, NodeHolder

PROBE_SECONDS = 5.0
MOST_MISSES = 3
UNSEEN_FOR = timedelta(days=1)


class NodeCopies:
    """Probes the copies. Both probes take `host:port`."""

    def __init__(
        self,
        memory: Memory,
        commit: Commit,
        clock: Clock,
        probes: tuple[Probe, Probe],
        agent_port: int,
    ) -> None:
        self._memory = memory
        self._commit = commit
        self._clock = clock
        self._is_listening, self._answers = probes
        self._agent_port = agent_port
        self._misses: dict[str, int] = {}

    async def reconcile(self) -> float | None:
        """Record which copies have answered, and which are gone."""
        if not (copies := list(self._copies())):
            self._misses.clear()
            return None
        for record, claim in copies:
            if (changed := await self._checked(record, claim)) != claim:
                claims = tuple(changed if other == claim else other for other in record.claims)
                update = Update(replace(record, claims=claims, updated_at=self._clock.now()))
                await self._commit.write_each("probed a node's copy", [update])
        return PROBE_SECONDS

    def _copies(self) -> Iterator[tuple[NodeHolder, Claim]]:
        incarnation = incarnation_of(self._memory)
        for record in self._memory.all_keyed(NodeHolder):
            yield from ((record, claim) for claim in record.present_copies(incarnation))

    async def _checked(self, record: NodeHolder, claim: Claim) -> Claim:
        machine = claim.machine
        if self._is_other_node(record, machine):
            return replace(claim, is_gone=True)
        own = (
            address for address in machine.addresses if address not in record.machine.addresses
        )
        if (address := next(own, None)) and await self._is_there(address):
            self._misses.pop(machine.boot_id, None)
            return replace(claim, has_answered=True)
        misses = self._misses[machine.boot_id] = self._misses.get(machine.boot_id, 0) + 1
        if claim.has_answered:
            return replace(claim, is_gone=misses >= MOST_MISSES)
        return replace(claim, is_gone=self._clock.now() - claim.since >= UNSEEN_FOR)

    def _is_other_node(self, record: NodeHolder, copy: Machine) -> bool:
        """Whether the copy has joined as a node of its own."""
        for node in self._memory.nodes():
            other = self._memory.keyed(NodeHolder, node.id) if node.is_connected else None
            if other is not None and other.id != record.id and other.machine.is_same(copy):
                return True
        return False

    async def _is_there(self, address: str) -> bool:
        """Whether the host is up and has not left; in a mesh its guards hide the agent."""
        agent = host_and_port(address, self._agent_port)
        if not has_mesh(self._memory):
            return await self._is_listening(agent)
        is_up = await self._answers(host_and_port(address, DEFAULT_MESH_PORT))
        return is_up and not await self._answers(agent)
