"""Handles a manager's requests for the passes of a move; `?name=` selects the volume."""

import asyncio
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import cached_property, partial
from pathlib import Path

from aiohttp import web

from agent.api.heartbeats import heartbeats
from agent.disk.room_guard import room_guard
from agent.engine.engine import Engine
from agent.engine.volume_replacement import (
    check_unused,
    plain_volume,
    replacement,
    staging_directory,
    travelling_labels,
)
from agent.volumes.moving.messages import PassFailed
from agent.volumes.moving.partial_copies import APPLIED, FILES, PartialCopies
from agent.volumes.moving.steps import running_step, synced_afterwards
from agent.volumes.records import check_volume
from shoal.common.aio.copy_watch import begin_counting, note_activity, watched_copy
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.common.error_text import printable
from shoal.common.host.boots import host_boot_id
from shoal.common.linux.background_work import Rank
from shoal.common.linux.process_memory import bulk_transfer
from shoal.model.api.routes import shoal_routes
from shoal.model.api.volume_moves import MoveEvent, MoveSwap
from shoal.model.errors import ClusterError, FailedPrecondition, ResourceExhausted
from shoal.model.services.dockerenv import with_users

_CHUNK_BYTES = 1 << 20


class VolumeMoveHandlers:
    """Handlers over `agent.volumes.moving`. With `?final=1`, the volume's services wait."""

    def __init__(
        self, engine: Engine, check_replaceable: Callable[[Call], Awaitable[None]]
    ) -> None:
        self._engine = engine
        self._check_replaceable = check_replaceable

    @cached_property
    def _copies(self) -> PartialCopies:
        return PartialCopies(self._engine.volumes.directory)

    @cached_property
    def _boot_id(self) -> str:
        return host_boot_id(self._engine.run_directory)

    @handles(shoal_routes.MOVE_LIST)
    async def list_copy(self, call: Call) -> web.StreamResponse:
        return await self._stream_step(call, "list", self._copies.path_of(_name(call)))

    @handles(shoal_routes.MOVE_SEND)
    async def send(self, call: Call) -> web.StreamResponse:
        volume = plain_volume(self._engine, name := _name(call))
        if self._engine.volumes.is_replicated(name):
            raise FailedPrecondition(f"volume {name} is replicated now: move it again")
        if is_final := call.flag("final"):
            check_unused(self._engine, name)
        self._engine.volumes.claim(name, reader := f"a copy ({id(call):x})")
        try:
            step = "send-final" if is_final else "send"
            return await self._stream_step(call, step, Path(volume.mountpoint))
        finally:
            self._engine.volumes.release(reader)

    async def _stream_step(self, call: Call, step: str, directory: Path) -> web.StreamResponse:
        stream = await call.stream("application/octet-stream")
        source = call.chunks(_CHUNK_BYTES)
        # After an error, the next step finds that the stream is cut short.
        with suppress(ClusterError), bulk_transfer():
            async with running_step(
                step, directory, self._boot_id, source, _rank(call)
            ) as output:
                while chunk := await output.read(_CHUNK_BYTES):
                    await stream.write(chunk)
        return stream.response

    @handles(shoal_routes.MOVE_RECEIVE)
    async def receive(self, call: Call) -> web.StreamResponse:
        name = _name(call)
        stream = await call.stream("application/json")
        changed = asyncio.Event()
        async with (
            watched_copy(None) as watch,
            heartbeats(stream, lambda: MoveEvent(progress=watch.progress()), changed),
        ):
            try:
                with bulk_transfer():
                    token = await self._apply(call, name, changed)
                result = MoveEvent(progress=watch.progress(), token=token, is_done=True)
            except (PassFailed, ResourceExhausted) as error:
                await asyncio.to_thread(self._copies.discard, name)
                result = MoveEvent(obstacle=printable(str(error)))
            except (ClusterError, OSError) as error:
                result = MoveEvent(error=printable(str(error)))
        await stream.json(result)
        return stream.response

    async def _apply(self, call: Call, name: str, changed: asyncio.Event) -> str:
        """Apply the changes in the request to the partial copy; return the pass's token."""
        copy, source = self._copies.path_of(name), call.chunks(_CHUNK_BYTES)
        meter = begin_counting(call.number("size", 0) or None)
        await asyncio.to_thread(copy.mkdir, 0o700, parents=True, exist_ok=True)
        try:
            async with synced_afterwards(copy):
                async with (
                    room_guard(copy, f"a copy of volume {name}"),
                    running_step("receive", copy, self._boot_id, source, _rank(call)) as lines,
                ):
                    async for line in lines:  # the programs print one only while they get on
                        meter.add(int(line) - meter.done)
                        note_activity()
                        changed.set()
                return await asyncio.to_thread((copy / APPLIED).read_text)
        finally:
            with suppress(FileNotFoundError):
                os.utime(copy)

    @handles(shoal_routes.MOVE_LABELS)
    async def labels(self, call: Call) -> web.StreamResponse:
        """Return the labels for the copy of a volume, unless a container uses it again."""
        volume = plain_volume(self._engine, name := _name(call))
        check_unused(self._engine, name)
        users = await self._engine.dockerenv.users([name], skips_closed=False)
        labels = await travelling_labels(self._engine, volume)
        return call.json({**with_users({}, users[name]), **labels})

    @handles(shoal_routes.MOVE_SWAP)
    async def swap(self, call: Call) -> web.StreamResponse:
        """Make a completed copy the volume of this node."""
        name = _name(call)
        swap = await call.body(MoveSwap)
        await (check := partial(self._check_replaceable, call))()
        async with staging_directory(self._engine) as staged:
            await asyncio.to_thread(self._copies.take, name, swap.token, staged)
            async with replacement(
                self._engine, name, staged / FILES, swap.labels, check
            ) as replace:
                await replace()
        return call.empty()


def _name(call: Call) -> str:
    check_volume(call.text("name"), "", {})
    return call.text("name")


def _rank(call: Call) -> Rank:
    return Rank.URGENT if call.flag("final") else Rank.BACKGROUND
