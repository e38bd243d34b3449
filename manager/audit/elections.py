"""Records each leader election in the activity log."""

from datetime import datetime

from manager.store import activity_log, keys
from manager.store.commit import Commit
from manager.store.memory import Memory
from shoal.model.access.audit import SHOAL, Entry
from shoal.model.changes import Group
from shoal.model.ids import NodeID


async def note_election(
    memory: Memory, me: NodeID, elected_at: datetime, commit: Commit
) -> None:
    """Log this manager's election as leader; runs once per term."""
    if (node := memory.node(me)) is not None and node.hostname:
        entry = Entry(
            time=elected_at, caller=SHOAL, kind="node", action="lead", name=node.hostname
        )
        await commit.write(
            [Group((), records=(activity_log.record_of(keys.EVENTS, entry, me),))]
        )
