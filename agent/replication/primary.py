"""The steps with which a primary starts, mounts and cleanly stops its volume."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import structlog

from agent.replication.copy import Copy
from agent.replication.marks import new_mark
from agent.replication.peers import (
    Attempt,
    Confirm,
    Inspect,
    Inspection,
    Peer,
    Seal,
    Serve,
    Serving,
)
from agent.replication.sizes import whole_chunks
from shoal.common.clock import monotonic
from shoal.model.errors import ClusterError, FailedPrecondition, Unavailable
from shoal.model.replication.history import Generation

_log = structlog.get_logger(__name__)

CALL_SECONDS = 60.0
"""Timeout of a job's call to the other node, which may have to flush or read its image."""
SHORT_CALL_SECONDS = 3.0
"""Timeout of a call that the service waits for."""
TASK_STOP_SECONDS = 20.0
"""How long the leader gets to stop a volume's tasks, before this node stops its containers."""

_POLL_SECONDS = 0.2
_CHECKPOINT_CALL_SECONDS = 10.0  # an unmount waits for it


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
    request = Serve(
        uid=copy.uid,
        attempt=attempt,
        mark=copy.saved.mark,
        size=file_system_size(copy),
        next_mark=copy.saved.next_mark,
        generation=copy.saved.rank,
        engine=copy.observed.engine,
    )
    try:
        async with calling(copy, seconds) as peer:
            return await peer.serve(request)
    except FailedPrecondition:
        await inspect_other(copy)
        raise


async def inspect_other(copy: Copy) -> None:
    """Rule 9: learn whether the other copy is newer. Else only the managers know."""
    request = Inspect(uid=copy.uid, attempt=copy.saved.attempt)
    try:
        async with calling(copy, SHORT_CALL_SECONDS) as peer:
            found = await _inspect_until_answered(peer, request)
    except ClusterError as error:
        _log.info("the other copy's age is unknown", volume=copy.name, reason=str(error))
        return
    copy.missed = max(copy.missed, found.generation or copy.missed)
    copy.is_other_served = found.is_served


async def _inspect_until_answered(peer: Peer, request: Inspect) -> Inspection:
    while True:
        try:
            return await peer.inspect(request)
        except Unavailable:  # after a boot, the network may not be ready
            await asyncio.sleep(_POLL_SECONDS)


async def forget_mark(copy: Copy) -> None:
    """Take a mark that no other copy has, so that none relies on the bitmap."""
    mark = new_mark(copy.saved.sent_generation, copy.env.ids.new())
    await copy.save(mark=mark, next_mark="")


async def advance(copy: Copy, seconds: float = CALL_SECONDS, *, has_mark: bool = True) -> None:
    """Give both copies the mark of the next generation, after a flush of both.

    A snapshot of the other copy that has this mark therefore has all writes before the flush.
    An unanswered mark is first repeated: it is no proof of the writes since.
    """
    if copy.saved.next_mark:
        await _confirm(copy, copy.saved.mark, seconds)
    last = copy.saved.generation or Generation()
    generation = Generation(epoch=max(last.epoch, copy.record.epoch), number=last.number + 1)
    await copy.save(next_mark=new_mark(generation, copy.env.ids.new()))
    await _confirm(copy, copy.saved.mark if has_mark else "", seconds)


async def _confirm(copy: Copy, previous: str, seconds: float) -> None:
    mark, attempt, size = copy.saved.next_mark, copy.saved.attempt, file_system_size(copy)
    async with calling(copy, seconds) as peer:
        await peer.confirm(
            Confirm(uid=copy.uid, attempt=attempt, mark=mark, size=size, previous=previous)
        )
    await copy.save(mark=mark, next_mark="")


async def checkpoint(copy: Copy) -> None:
    """Clear the bitmap of what both copies have, once a new mark stands for those writes."""
    await copy.local.checkpoint(lambda: advance(copy, _CHECKPOINT_CALL_SECONDS))
    # COMPAT(stored 0.5): A mark from before 0.6 has no generation.
    if copy.saved.generation is None:
        await advance(copy)


async def start_alone(copy: Copy) -> None:
    """Start the volume engine with one copy."""
    if not copy.saved.is_sealed:
        await forget_mark(copy)
    await copy.save(has_led=True, is_sealed=False)
    await copy.local.use_sink()
    await _start_engine(copy)


async def resume(copy: Copy) -> None:
    """Start the volume engine with both copies; FailedPrecondition if they may differ."""
    serving = await ask_to_serve(copy, SHORT_CALL_SECONDS)
    if not serving.has_mark:
        raise FailedPrecondition("the copies may differ")
    await copy.local.use_link(serving.server)
    await advance(
        copy, SHORT_CALL_SECONDS
    )  # a snapshot of the sealed image is older from now on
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
    try:
        await advance(copy, SHORT_CALL_SECONDS)  # the bitmap is gone
        await copy.save(is_sealed=True, has_led=False)
        async with calling(copy, SHORT_CALL_SECONDS) as peer:
            await peer.seal(Seal(uid=copy.uid, attempt=copy.saved.attempt))
    except ClusterError as error:  # the images may have to be compared
        _log.warning("clean stop not noted on the copy", volume=copy.name, reason=str(error))
