"""Adds hosts to the mesh, and removes those that have not joined."""

import asyncio

from manager.cluster_objects.store_writer import StoreWriter
from manager.state.mesh import admission
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.model.api.mesh import MeshCandidate, MeshMembership
from shoal.model.changes import Group
from shoal.model.validate.mesh import canonical_candidate


class MeshMembers:
    """Adds and removes members. Removing a node removes its member (`nodes.mesh.expiry`)."""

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
        return admission.membership_of(self._memory, address)

    async def withdraw(self, address: str) -> None:
        """Remove a member that is not a node."""

        def decide() -> tuple[Group, None]:
            return Group((admission.withdraw(self._memory, address),), "member removed"), None

        await self._writer.write(decide)

    async def set_join_port(self, *, is_open: bool) -> None:
        """Let hosts outside the mesh join with a token, or stop that."""

        def decide() -> tuple[Group, None]:
            changes = admission.set_join_port(self._memory, self._clock.now(), is_open=is_open)
            return Group(changes, "join port changed"), None

        await self._writer.write(decide)
