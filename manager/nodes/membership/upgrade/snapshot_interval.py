"""Applies `docker swarm update --snapshot-interval`, which etcd reads only at startup."""

import structlog

from manager.nodes.membership.etcd_member import EtcdMember
from manager.nodes.membership.upgrade.restart_lock import turn_for_etcd
from manager.store.kv import KV
from manager.store.memory import Memory
from manager.store.raft_log import SNAPSHOT_ENTRIES
from shoal.common.clock import monotonic
from shoal.model.objects import Cluster

_log = structlog.get_logger(__name__)

SETTLE_SECONDS = 10.0
"""Debounces restarts: scripts change several settings in a row, and a single manager's writes
block while its etcd restarts.
"""


class SnapshotInterval:
    """Restarts the local etcd member, under the restart lock, when the interval changes."""

    def __init__(self, memory: Memory, kv: KV, member: EtcdMember) -> None:
        self._memory = memory
        self._kv = kv
        self._member = member
        self._settling: Cluster | None = None
        self._settled_at = 0.0

    async def reconcile(self) -> float | None:
        cluster, now = self._memory.cluster(), monotonic()
        if cluster != self._settling:
            self._settling, self._settled_at = cluster, now + SETTLE_SECONDS
        wanted = (cluster.spec.raft.snapshot_interval if cluster else 0) or SNAPSHOT_ENTRIES
        if wanted == await self._member.snapshot_entries():
            return None
        if now < self._settled_at:
            return self._settled_at - now
        async with turn_for_etcd(self._kv):
            await self._member.start(snapshot_entries=wanted)
        _log.info("etcd restarted", snapshot_interval=wanted)
        return None
