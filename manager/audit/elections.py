"""Puts each new leader on the time line."""

import asyncio

import structlog

from manager.store import keys, timeline
from manager.store.commit import Commit
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.model.audit import SHOAL, Entry
from shoal.model.changes import Group
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID

_log = structlog.get_logger(__name__)


async def note_election(memory: Memory, me: NodeID, clock: Clock, commit: Commit) -> None:
    """Write the entry, and then wait to be cancelled like the leader's other duties."""
    if (node := memory.node(me)) is not None and node.hostname:
        entry = Entry(
            time=clock.now(), caller=SHOAL, kind="node", action="lead", name=node.hostname
        )
        try:
            await commit.commit(
                [Group((), records=(timeline.record_of(keys.EVENTS, entry, me),))]
            )
        except Unavailable as error:
            _log.info("election not on the time line", reason=str(error))
    await asyncio.Event().wait()
