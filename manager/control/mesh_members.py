"""Adds hosts to the mesh, and removes those that have not joined."""

import asyncio

from manager.control.store_writer import StoreWriter
from manager.mesh import admission
from manager.mesh.topology import topology_of
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.model.api.mesh import MeshCandidate, MeshMembership
from shoal.model.changes import Group
from shoal.model.errors import Unavailable
from shoal.model.validate.mesh import canonical_candidate


class MeshMembers:
    """Adds and removes members. Removing a node removes its member (`manager.mesh.expiry`)."""

    def __init__(self, writer: StoreWriter, memory: Memory, clock: Clock) -> None:
        self._writer = writer
        self._memory = memory
        self._clock = clock
        self._admitting = asyncio.Lock()  # concurrent admissions would pick the same address

    async def admit(self, candidate: MeshCandidate) -> MeshMembership:
        """Give the host a mesh address, or return the one that its key has."""
        candidate = canonical_candidate(candidate)

        def decide() -> tuple[Group, str]:
            changes, address = admission.admit(self._memory, candidate, self._clock.now())
            return Group(changes, f"{candidate.name} admitted to the mesh"), address

        async with self._admitting:
            address = await self._writer.write(decide)
        topology = topology_of(self._memory)
        if topology is None or all(peer.address != address for peer in topology.peers):
            raise Unavailable("this manager has not caught up yet; try again", retry_after=1.0)
        return MeshMembership(address=address, topology=topology)

    async def withdraw(self, address: str) -> None:
        """Remove a member that is not a node."""

        def decide() -> tuple[Group, None]:
            return Group((admission.withdraw(self._memory, address),), "member removed"), None

        await self._writer.write(decide)
