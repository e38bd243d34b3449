"""Refuses a node whose assignments are newer than the store, as after a return to a snapshot.

The store's revision soon passes the node's again, and its old services would then start on the
node's newer data. So the refusal is stored, and lasts until an admin forces a new cluster.
"""

import structlog
from msgspec.structs import replace

from manager.state.view import View, incarnation_of, managers_in
from manager.store.codec import decode, encode_object
from manager.store.keys import LEADER_KEY, ROOT, object_key, session_key
from manager.store.kv import KV, Compacted, DeleteRange, ModRevisionIs, Put
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.model.assignment import Stamp
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from shoal.model.objects import Node
from shoal.model.problems.earlier_state import CAUSE, FORCE_COMMAND, LOSSES, NO_LOSS, NodeAhead
from shoal.model.stored_causes import Why

_log = structlog.get_logger(__name__)

_RETRY_SECONDS = 5.0
_RECREATED = (
    "or the cluster was restored or recreated with --force-new-cluster without this manager"
)


class StampCheck:
    """Compares the stamps of registering nodes with the history of this manager's store."""

    def __init__(self, kv: KV, memory: Memory, manager: NodeID, clock: Clock) -> None:
        self._kv = kv
        self._memory = memory
        self._manager = manager
        self._clock = clock

    async def catch_up(self, node: NodeID, applied: Stamp) -> None:
        """Wait until memory has what the node has applied. Earlier incarnations are ignored.

        Raises:
            Unavailable: the store lacks that state, and will never have it.
        """
        incarnation = incarnation_of(self._memory)
        if applied.incarnation < incarnation:
            return
        is_recreated = applied.incarnation > incarnation
        record = self._record(node, applied)
        if self._manager not in record.managers:
            if not is_recreated and await self._is_in_history(node, applied):
                return
            await self._store(node, applied)
        cause = f"{CAUSE}, {_RECREATED}" if is_recreated else CAUSE
        detail = (
            f"{cause}. Containers here keep running; do not remove this node. To continue from"
            f" that state, run `{FORCE_COMMAND}` on the manager. {LOSSES}. {NO_LOSS}"
        )
        raise Unavailable(Why.EARLIER_STATE(detail=detail).text, retry_after=_RETRY_SECONDS)

    async def _is_in_history(self, node: NodeID, applied: Stamp) -> bool:
        """Whether the store has reached the stamp's revision, and could have issued it then."""
        if applied.revision > self._memory.revision:
            present = await self._kv.range(LEADER_KEY, count_only=True)
            if applied.revision > present.revision:
                return False
            await self._memory.wait_for(applied.revision)
        if not applied.revision:
            return True
        if await self._was_lost_at(node, applied.revision):
            return False
        if applied.epoch == self._memory.epoch:
            return True
        return await self._epoch_at(applied.revision) in (None, applied.epoch)

    async def _was_lost_at(self, node: NodeID, revision: int) -> bool:
        """Whether the node had no session at a revision, and has not been connected since."""
        # COMPAT(stored 0.5): A node may have saved a stamp that a lagging manager before 0.6
        # made before its memory showed the session. So only a single manager asks.
        known = self._memory.node(node)
        if known is None or known.lost_since is None or len(managers_in(self._memory)) > 1:
            return False
        try:
            if (await self._kv.range(session_key(node).encode(), revision=revision)).kvs:
                return False
            found = await self._kv.range(f"{ROOT}node/{node}".encode(), revision=revision)
        except Compacted:
            return False
        return any(decode(kv.value, Node).lost_since == known.lost_since for kv in found.kvs)

    async def _epoch_at(self, revision: int) -> int | None:
        """Return the leader's epoch at a revision; None if there was none, or it is unknown."""
        try:
            found = await self._kv.range(LEADER_KEY, revision=revision)
        except Compacted:
            has_led_since = self._memory.leader is not None and self._memory.epoch <= revision
            return self._memory.epoch if has_led_since else None
        return found.kvs[0].create_revision if found.kvs else None

    def _record(self, node: NodeID, applied: Stamp) -> NodeAhead:
        """Return the stored refusal of this stamp, or a new record that names no manager."""
        incarnation = incarnation_of(self._memory)
        stored = self._memory.keyed(NodeAhead, node)
        if stored and (stored.applied, stored.incarnation) == (applied, incarnation):
            return stored
        return NodeAhead(
            id=NodeAhead.id_for(node),
            created_at=self._clock.now(),
            applied=applied,
            incarnation=incarnation,
        )

    async def _store(self, node: NodeID, applied: Stamp) -> None:
        """Add this manager to the record. After a conflict, the node's next call does so."""
        if (known := self._memory.node(node)) is None:
            return
        stored = self._memory.keyed(NodeAhead, node)
        record = self._record(node, applied)
        record = replace(record, managers=(*record.managers, self._manager))
        key = object_key(record)
        guards = (
            ModRevisionIs(f"{ROOT}node/{node}".encode(), known.guard),
            ModRevisionIs(key.encode(), stored.guard if stored else 0),
        )
        value = self._memory.rewritten(key, encode_object(record))
        result = await self._kv.txn(guards, (Put(key.encode(), value),))
        await self._memory.wait_for(result.revision)
        _log.error("a node has newer state than the store", node=node, applied=str(applied))


def refusal_removal(view: View, node: NodeID) -> list[DeleteRange]:
    """Return the write that deletes the record of a node that is admitted again."""
    record = view.keyed(NodeAhead, node)
    return [] if record is None else [DeleteRange(object_key(record).encode())]
