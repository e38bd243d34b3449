"""Applies the cluster's store format: upgrades etcd, or stops a manager that is too old."""

import asyncio

import structlog

from manager.nodes.membership.etcd_member import EtcdMember
from manager.nodes.membership.upgrade.restart_lock import turn_for_etcd
from manager.store.kv import KV
from manager.store.memory import Memory
from shoal import __version__
from shoal.common.aio.background_loops import in_own_task
from shoal.common.host.config import HostConfig
from shoal.common.host.programs.etcd_known_bugs import find_version
from shoal.common.host.release_files import newest_format, save_member_format
from shoal.model.errors import ClusterError
from shoal.model.releases import STATE_FORMAT, Format, MemberFormat, check_format

_log = structlog.get_logger(__name__)
_RETRY_SECONDS = 2.0


def require_known_format(memory: Memory) -> None:
    """Raise FailedPrecondition if the records have a newer format than this version knows."""
    check_format(__version__, Format(STATE_FORMAT), memory.format)


async def follow_format(
    config: HostConfig, memory: Memory, kv: KV, member: EtcdMember
) -> float | None:
    """Controller: apply the cluster's format. It is critical: an error stops the manager."""
    require_known_format(memory)
    retry = None
    try:
        await in_own_task(lambda: _apply(config, memory.format, kv, member))
    except* ClusterError as group:
        _log.warning("format not applied yet", reason=str(group.exceptions[0]))
        retry = _RETRY_SECONDS
    return retry


async def _apply(config: HostConfig, wanted: Format, kv: KV, member: EtcdMember) -> None:
    newest = await asyncio.to_thread(newest_format, config)
    running = find_version((await kv.status()).version)[:2]
    if running < wanted.etcd <= newest.etcd:
        async with turn_for_etcd(kv):
            status = await member.start(wanted.etcd)
        _log.info("etcd upgraded", version=status.version)
        running = find_version(status.version)[:2]
    current = Format(wanted.state, running)
    record = MemberFormat(version=__version__, current=current, newest=newest)
    await asyncio.to_thread(save_member_format, config, record)
