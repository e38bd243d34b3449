"""On the leader, deletes the mesh members whose node is gone, or whose host never joined.

The delays count from when this leader first saw a member in that state, so they do not depend
on the managers' clocks. A change of leader only makes them longer.
"""

import structlog

from manager.state.mesh.topology import is_removed
from manager.state.view import View
from manager.store.commit import Commit
from manager.store.memory import Memory
from shoal.common.aio.stalls import awake_time
from shoal.model.changes import Delete, Event, Group
from shoal.model.mesh import MeshMember
from shoal.model.objects import Node

_log = structlog.get_logger(__name__)

REMOVAL_SECONDS = 10.0
"""How long managers keep a removed host's key, so that it learns of its removal."""
JOIN_SECONDS = 600.0
"""How long an admitted host has to join."""


def affects_expiry(event: Event, _: View) -> bool:
    """Whether a member changed, or a node came, left or was removed."""
    before, after = event.before, event.after
    return (
        not (isinstance(before, Node) and isinstance(after, Node)) or before.left != after.left
    )


class MemberExpiry:
    """Deletes each such member after its delay."""

    def __init__(self, memory: Memory, commit: Commit) -> None:
        self._memory = memory
        self._commit = commit
        self._deadlines: dict[tuple[str, int], float] = {}

    async def reconcile(self) -> float | None:
        now = awake_time()
        members = {
            (member.id, member.guard): member
            for member in self._memory.all_keyed(MeshMember)
            if not member.node_id or is_removed(self._memory, member)
        }
        self._deadlines = {
            key: self._deadlines.get(key)
            or now + (REMOVAL_SECONDS if member.node_id else JOIN_SECONDS)
            for key, member in members.items()
        }
        due = [members[key] for key, deadline in self._deadlines.items() if deadline <= now]
        if not due:
            return min(self._deadlines.values()) - now if self._deadlines else None
        outcome = await self._commit.write(
            [Group((Delete(member),), "mesh member expired") for member in due]
        )
        for position, member in enumerate(due):
            if position not in outcome.conflicts:
                _log.info("mesh member deleted", host=member.name, address=member.address)
        return 0.0
