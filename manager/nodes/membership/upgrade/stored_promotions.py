"""Repairs the list of members in the file of this manager's etcd.

COMPAT(stored 0.7): Its package has etcd 3.5.16. Up to 3.5.19, a learner's promotion does not
reach etcd's file, from which 3.6 reads the members: it would take voters for learners.
"""

from contextlib import suppress

import structlog

from manager.store.kv import KV
from shoal.common.host.programs.etcd_known_bugs import STORES_PROMOTIONS, find_version
from shoal.model.errors import NotFound, Unavailable

_log = structlog.get_logger(__name__)

START_SECONDS = 30.0
"""Raft takes one change of members at a time, and managers that are joining go first."""
_RETRY_SECONDS = 30.0


async def store_promotions(kv: KV) -> float | None:
    """Controller: have etcd write each other voter's record again, once for each start.

    A voter's restart writes its record too, but only on members that already have the fix. An
    update to the same URLs does so without a restart, and each manager can ask for it as soon
    as its own etcd has the fix.
    """
    try:
        status = await kv.status()
        if find_version(status.version) >= STORES_PROMOTIONS:
            for member in await kv.member_list():
                if member.id != status.member:
                    await _rewrite_voter(kv, member.id)
    except Unavailable as error:
        _log.info("etcd's members not rewritten yet", reason=str(error))
        return _RETRY_SECONDS
    return None


async def _rewrite_voter(kv: KV, member_id: int) -> None:
    """Read the member just before the update, because a manager can change its own URL."""
    for member in await kv.member_list():
        # Before etcd 3.5.31, an update would promote a learner.
        if member.id == member_id and not member.is_learner:
            with suppress(NotFound):  # it has just been removed
                await kv.member_update(member.id, member.peer_urls)
