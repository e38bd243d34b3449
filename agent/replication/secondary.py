"""Answers a primary's calls (`agent.replication.peers`) on the node with the other copy.

Each call is checked against the saved record, under the replicator's lock: once this node has
saved its promotion, or another primary, no call starts a server.
"""

import contextlib
from collections.abc import AsyncIterator

from agent.replication.copy import Copy
from agent.replication.data_path import DataPathError, NoSpace
from agent.replication.lifecycle import note_lost_image
from agent.replication.peers import (
    Confirm,
    Hashes,
    Inspect,
    Inspection,
    PeerRequest,
    Reserve,
    Seal,
    Serve,
    Serving,
)
from agent.replication.saved_state import SavedState
from shoal.model.errors import (
    Conflict,
    FailedPrecondition,
    PermissionDenied,
    ResourceExhausted,
    Unavailable,
)
from shoal.model.ids import NodeID


class Secondary:
    """The `Peer` that the node `caller` talks to. Raises only `shoal.model.errors`."""

    def __init__(self, copy: Copy, caller: NodeID) -> None:
        self._copy = copy
        self._caller = caller

    async def inspect(self, request: Inspect) -> Inspection:
        copy = self._copy
        async with self._answering():
            if self._caller not in copy.record.copies:
                raise PermissionDenied(f"node {self._caller} has no copy of {copy.name}")
            seen = await copy.local.observe()
            saved = copy.saved
            if not saved.is_complete or not seen.reserved:
                return Inspection()
            is_served = seen.server is not None and saved.attempt >= request.attempt
            return Inspection(
                generation=saved.generation,
                is_served=is_served and copy.node.id in copy.record.current,
            )

    async def serve(self, request: Serve) -> Serving:
        copy = self._copy
        async with self._answering(), copy.lock:
            await self._check_new_attempt(request)
            saved, is_current = copy.saved, copy.node.id in copy.record.current
            if _is_newer(saved, request):
                raise FailedPrecondition("the other copy is newer, and is not overwritten")
            mark = _shared_mark(saved, request)
            if is_current and not (mark and saved.is_complete):
                raise FailedPrecondition("the copies may differ")
            await copy.local.stop_server()
            await copy.local.reserve(request.size)
            await copy.save(
                attempt=request.attempt,
                peer=self._caller,
                is_complete=is_current,
                mark=mark,
                next_mark="",
                engine=request.engine,
                has_led=False,
                is_sealed=False,
            )
            server = await copy.local.serve(copy.env.address())
            return Serving(server=server, has_mark=bool(mark))

    async def hashes(self, request: Hashes) -> list[bytes]:
        async with self._answering():
            self._check_attempt(request)
            return await self._copy.local.hashes(request.first, request.count)

    async def reserve(self, request: Reserve) -> None:
        async with self._answering(), self._copy.lock:
            await self._check_image(request)
            await self._copy.local.reserve(request.size)

    async def confirm(self, request: Confirm) -> None:
        async with self._answering(), self._copy.lock:
            await self._check_image(request)
            if request.previous is not None and self._copy.saved.mark not in (
                request.previous,
                request.mark,
            ):
                raise FailedPrecondition("the copies may differ")
            await self._copy.local.reserve(request.size)
            await self._copy.local.forget_key()
            await self._copy.save(is_complete=True, mark=request.mark)

    async def seal(self, request: Seal) -> None:
        async with self._answering(), self._copy.lock:
            await self._check_image(request)
            await self._copy.local.stop_server()
            await self._copy.save(is_sealed=self._copy.saved.is_complete)

    @contextlib.asynccontextmanager
    async def _answering(self) -> AsyncIterator[None]:
        try:
            yield
        except NoSpace as error:
            raise ResourceExhausted(f"on the other copy's node: {error}") from error
        except DataPathError as error:
            raise Unavailable(f"on the other copy's node: {error}") from error
        finally:
            self._copy.woken.set()

    def _check_roles(self) -> None:
        copy = self._copy
        record = copy.record
        if record.primary != self._caller:
            raise PermissionDenied(f"node {self._caller} is not the primary of {record.name}")
        if record.secondary != copy.node.id or copy.saved.discard is not None:
            raise PermissionDenied(f"this node is not the secondary of {record.name}")

    def _check_attempt(self, request: PeerRequest) -> None:
        self._check_roles()
        if request.attempt != self._copy.saved.attempt:
            raise Conflict("the call belongs to an earlier connection")

    async def _check_image(self, request: PeerRequest) -> None:
        """Check the attempt, and that its server still runs on the image."""
        self._check_attempt(request)
        seen = await self._copy.local.observe()
        if seen.server is None or not seen.reserved:
            raise Conflict("the other copy is no longer served")

    async def _check_new_attempt(self, request: Serve) -> None:
        copy = self._copy
        if request.attempt.epoch != copy.record.epoch:
            raise Unavailable("the two nodes have different versions of the volume's record")
        self._check_roles()
        if request.attempt <= copy.saved.attempt:
            raise Conflict("the call belongs to an earlier connection")
        seen = await copy.local.observe()
        if not copy.is_held or seen.engine or seen.mounted:
            raise Unavailable("the other copy's node is not ready")
        if not seen.reserved:
            await note_lost_image(copy)


def _is_newer(saved: SavedState, request: Serve) -> bool:
    own, theirs = saved.generation, request.generation
    return saved.is_complete and own is not None and theirs is not None and own > theirs


def _shared_mark(saved: SavedState, request: Serve) -> str:
    """Return the mark by which the primary's bitmap covers all differences, or ""."""
    if saved.has_led or not (saved.is_complete or saved.engine in ("", request.engine)):
        return ""
    shared = (
        m for m in (saved.mark, saved.next_mark) if m in (request.mark, request.next_mark)
    )
    return next(filter(None, shared), "")
