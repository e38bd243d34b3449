"""The steps with which a primary starts, mounts and cleanly stops its volume."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import structlog

from agent.replication.copy import Copy
from agent.replication.peers import Attempt, Peer, Seal, Serve, Serving
from agent.replication.sizes import whole_chunks
from shoal.common.clock import monotonic
from shoal.model.errors import ClusterError, FailedPrecondition, Unavailable

_log = structlog.get_logger(__name__)

CALL_SECONDS = 60.0
"""Timeout of a job's call to the other node, which may have to flush or read its image."""
SHORT_CALL_SECONDS = 3.0
"""Timeout of a call that the service waits for."""
TASK_STOP_SECONDS = 20.0
"""How long the leader gets to stop a volume's tasks, before this node stops its containers."""

_POLL_SECONDS = 0.2


@contextlib.asynccontextmanager
async def calling(copy: Copy, seconds: float = CALL_SECONDS) -> AsyncIterator[Peer]:
    """Provide the secondary for calls that must be answered within `seconds`."""
    node, address = copy.record.secondary, copy.saved.secondary_address
    if node is None or not address:
        raise Unavailable("the other copy's node has no known IP address")
    try:
        async with asyncio.timeout(seconds):
            yield copy.env.peers.to(node, address)
    except TimeoutError as error:
        raise Unavailable(f"{address} did not answer within {seconds:g} s") from error


def file_system_size(copy: Copy) -> int:
    """Return the bytes that the other copy must reserve and compare."""
    usage = copy.observed.usage
    return whole_chunks(max(copy.record.size, usage.size if usage else copy.observed.reserved))


async def ask_to_serve(copy: Copy, seconds: float) -> Serving:
    """Begin a new attempt, with a new key (rule 5)."""
    attempt = Attempt(epoch=copy.record.epoch, number=copy.saved.attempt.number + 1)
    await copy.save(attempt=attempt, peer=copy.record.secondary)
    size = file_system_size(copy)
    async with calling(copy, seconds) as peer:
        request = Serve(uid=copy.uid, attempt=attempt, mark=copy.saved.mark, size=size)
        return await peer.serve(request)


async def start_alone(copy: Copy) -> None:
    """Start the volume engine with one copy."""
    saved = copy.saved
    mark = saved.mark if saved.is_sealed else copy.env.ids.new()
    await copy.save(mark=mark, has_led=True, is_sealed=False)
    await copy.local.use_sink()
    await _start_engine(copy)


async def resume(copy: Copy) -> None:
    """Start the volume engine with both copies; FailedPrecondition if they may differ."""
    serving = await ask_to_serve(copy, SHORT_CALL_SECONDS)
    if not serving.has_mark:
        raise FailedPrecondition("the copies may differ")
    await copy.local.use_link(serving.server)
    await copy.save(has_led=True, is_sealed=False)
    await _start_engine(copy)


async def _start_engine(copy: Copy) -> None:
    copy.is_flushed = False
    await copy.local.start_engine()


async def mount(copy: Copy) -> None:
    copy.is_flushed = False
    await copy.local.mount()


async def open_volume(copy: Copy) -> None:
    """Let containers use the mount."""
    await copy.env.host.open(copy.name, copy.local.directory)
    copy.is_open = True


async def wait_for_tasks(copy: Copy) -> None:
    """Give the leader time to stop the volume's tasks, so that they do not count as failed."""
    deadline = monotonic() + TASK_STOP_SECONDS
    while copy.env.host.is_in_use(copy.name) and not copy.node.is_stopping:
        if monotonic() >= deadline:
            return
        await asyncio.sleep(_POLL_SECONDS)


async def release(copy: Copy) -> None:
    """End the volume's containers, unmount it and flush both images."""
    if copy.is_held:
        await wait_for_tasks(copy)
        reason = (
            "it moves to another node" if copy.record.successor else "it is being converted"
        )
        if copy.node.is_stopping:
            reason = "the node is shutting down"
        await copy.env.host.vacate(copy.name, reason, kill=False)
    await copy.local.unmount()
    copy.is_flushed = True


async def seal(copy: Copy, *, is_mirrored: bool) -> None:
    """Stop the volume engine after `release`; note on both nodes if the images are equal."""
    await copy.local.kill()
    if not is_mirrored:
        return
    await copy.save(is_sealed=True, has_led=False)
    try:
        async with calling(copy, SHORT_CALL_SECONDS) as peer:
            await peer.seal(Seal(uid=copy.uid, attempt=copy.saved.attempt))
    except ClusterError as error:  # if it takes over, it will compare the images
        _log.warning("clean stop not noted on the copy", volume=copy.name, reason=str(error))
