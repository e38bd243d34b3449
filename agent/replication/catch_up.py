"""Brings a stale copy up to date while the volume is in use, and asks to add it (rule 4)."""

import asyncio

import structlog

from agent.replication.copy import Copy
from agent.replication.data_path import CHUNK
from agent.replication.peers import HASHES_PER_CALL, Hashes
from agent.replication.primary import (
    CALL_SECONDS,
    advance,
    ask_to_serve,
    calling,
    file_system_size,
    forget_mark,
)
from shoal.common.aio.concurrent import first_error

_log = structlog.get_logger(__name__)

_WORTH_COMPARING = 0.1
"""To send this share of a volume takes about as long as to compare all of it."""


async def catch_up(copy: Copy) -> None:
    """Send what the bitmap has noted; compare the images first if that may not be all.

    The replicator cancels this before it switches to the sink, and holds the lock meanwhile.
    So neither a link nor a join can follow that switch.
    """
    serving = await ask_to_serve(copy, CALL_SECONDS)
    async with copy.lock:
        await copy.local.use_link(serving.server)
    copy.woken.set()
    if not serving.has_mark:
        await forget_mark(copy)
        await copy.local.checkpoint()
        await _mark_differences(copy)
    await _send(copy)
    if copy.saved.has_original:  # read the copy back before the original is deleted
        await _mark_differences(copy)
        await _send(copy)
    await advance(copy, has_mark=serving.has_mark)
    async with copy.lock:
        await copy.save(join_epoch=copy.record.epoch)
    _log.info("the other copy has caught up", volume=copy.name, compared=not serving.has_mark)


async def _send(copy: Copy) -> None:
    """Send the bitmap's blocks. That cannot be resumed, but a comparison skips what arrived."""
    try:
        await copy.local.catch_up()
    except BaseException:
        sent, _ = copy.observed.progress or (0, 0)
        if sent >= _WORTH_COMPARING * file_system_size(copy):
            await forget_mark(copy)
        raise


async def _mark_differences(copy: Copy) -> None:
    """Add the chunks that differ to the bitmap, which notes concurrent writes by itself."""
    chunks = file_system_size(copy) // CHUNK
    try:
        for first in range(0, chunks, HASHES_PER_CALL):
            count = min(HASHES_PER_CALL, chunks - first)
            request = Hashes(uid=copy.uid, attempt=copy.saved.attempt, first=first, count=count)
            if differing := await _differing_chunks(copy, request):
                await copy.local.mark(differing)
            copy.progress = 100 * (first + count) // chunks
    finally:
        copy.progress = 0


async def _differing_chunks(copy: Copy, request: Hashes) -> list[int]:
    with first_error():
        async with asyncio.TaskGroup() as group:
            ours = group.create_task(copy.local.hashes(request.first, request.count))
            async with calling(copy) as peer:
                theirs = await peer.hashes(request)
    pairs = enumerate(zip(ours.result(), theirs, strict=True), request.first)
    return [chunk for chunk, (own, other) in pairs if own != other]
