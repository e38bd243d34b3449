"""Follows `docker swarm update --snapshot-interval`, which etcd reads only when it starts."""

import asyncio

import structlog

from manager.membership.etcd_member import EtcdMember
from manager.membership.upgrade.restart_turn import turn_for_etcd
from manager.store.kv import KV
from manager.store.memory import Memory
from manager.store.raft_log import SNAPSHOT_ENTRIES
from shoal.model.objects import Cluster

_log = structlog.get_logger(__name__)

SETTLE_SECONDS = 10.0
"""Scripts change several settings in a row, and a single manager's writes wait for its etcd."""


async def follow_snapshot_interval(memory: Memory, kv: KV, member: EtcdMember) -> None:
    """Restart this host's member, in its turn, whenever it has another interval."""
    with memory.woken_by(Cluster) as woken:
        while True:
            woken.clear()
            cluster = memory.cluster()
            wanted = (cluster.spec.raft.snapshot_interval if cluster else 0) or SNAPSHOT_ENTRIES
            if wanted != await member.snapshot_entries():
                await asyncio.sleep(SETTLE_SECONDS)
                if woken.is_set():
                    continue
                async with turn_for_etcd(kv):
                    await member.start(snapshot_entries=wanted)
                _log.info("etcd restarted", snapshot_interval=wanted)
            await woken.wait()
