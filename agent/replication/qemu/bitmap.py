"""The volume engine's bitmap of written blocks, and the job that sends them to the other copy.

A checkpoint replaces the bitmap, so several may exist after an interruption. The oldest one
has all the bits, and is the one in use.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from agent.replication.data_path import CHUNK, DataPathError
from agent.replication.qemu import command_lines, file_system, nbd
from agent.replication.qemu.command_lines import BOTH, DISK, MARKS, NBD_SOCKET
from agent.replication.qemu.polling import poll_pauses
from agent.replication.qemu.qmp import Monitor

_PREFIX, _GRANULARITY = "written-", 65536
_CATCH_UP = "catch-up"  # the job, and its target
# The default of 64 MiB in flight would keep the application's writes and the probe waiting.
_FEW_REQUESTS = {"max-workers": 2, "max-chunk": CHUNK}


class Bitmap:
    """The bitmap of one volume engine. `check_link` raises if the link has changed."""

    def __init__(self, monitor: Monitor, engine_directory: Path) -> None:
        self._monitor = monitor
        self._socket, self._disk = engine_directory / NBD_SOCKET, engine_directory / DISK
        self.progress: tuple[int, int] | None = None

    async def start(self) -> None:
        await self._add(0)

    async def mark(self, chunks: Sequence[int]) -> None:
        """Set bits, by writing to a node without storage and merging that node's bitmap."""
        await self._end_job()
        marks = {"node": MARKS, "name": MARKS}
        if (await self._monitor.nodes())[MARKS].get("dirty-bitmaps"):
            await self._monitor.run("block-dirty-bitmap-remove", marks)
        await self._monitor.run("block-dirty-bitmap-add", {**marks, "granularity": CHUNK})
        async with nbd.opened(self._socket, MARKS, "the volume engine") as export:
            await export.touch([chunk * CHUNK for chunk in chunks])
        target = f"{_PREFIX}{min(await self._numbers())}"
        merge = {"node": BOTH, "target": target, "bitmaps": [marks]}
        await self._monitor.run("block-dirty-bitmap-merge", merge)

    async def checkpoint(
        self, check_link: Callable[[], None], flushed: Callable[[], Awaitable[None]] | None
    ) -> None:
        await self._end_job()
        oldest, *interrupted = sorted(await self._numbers())
        for number in interrupted:
            await self._remove(number)
        await self._add(oldest + 1)
        await file_system.flush(self._disk)
        check_link()
        if flushed is not None and (await self._noted_bytes())[oldest]:
            await flushed()
        await self._remove(oldest)

    @asynccontextmanager
    async def sent(self, check_link: Callable[[], None]) -> AsyncIterator[None]:
        """Send the noted blocks. A write to one of them waits until its old content is sent.

        Flush in the block: after it the job's target is closed, which flushes without reporting
        errors, and a disk reports a failed flush only once.
        """
        await self._end_job()
        target = command_lines.peer_node()
        await self._monitor.run("blockdev-add", {"node-name": _CATCH_UP, **target})
        job = {
            "job-id": _CATCH_UP,
            "device": BOTH,
            "target": _CATCH_UP,
            "sync": "bitmap",
            "bitmap": f"{_PREFIX}{min(await self._numbers())}",
            "bitmap-mode": "never",
            "auto-dismiss": False,
            "x-perf": _FEW_REQUESTS,
        }
        await self._monitor.run("blockdev-backup", job)
        try:
            await self._follow(check_link)
            yield
        except DataPathError:
            await self._end_job()
            raise
        finally:
            self.progress = None
        await self._end_job()

    async def _follow(self, check_link: Callable[[], None]) -> None:
        for pause in poll_pauses():
            check_link()
            job = await self._monitor.job(_CATCH_UP)
            if job is None or job.error:
                reason = job.error if job else "the job has disappeared"
                raise DataPathError(f"cannot send the changed blocks: {reason}")
            if job.has_ended:
                return
            self.progress = job.current_progress, job.total_progress
            await asyncio.sleep(pause)

    async def _end_job(self) -> None:
        """Remove the job, which may be that of a cancelled call or an earlier agent."""
        if _CATCH_UP not in await self._monitor.nodes():
            return
        if (job := await self._monitor.job(_CATCH_UP)) is not None and not job.has_ended:
            try:
                await self._monitor.run("job-cancel", {"id": _CATCH_UP})
            except DataPathError:
                if (job := await self._monitor.job(_CATCH_UP)) and job.status == "running":
                    raise
        await self._monitor.finish_job(_CATCH_UP)
        await self._monitor.run("blockdev-del", {"node-name": _CATCH_UP})

    async def _numbers(self) -> list[int]:
        return list(await self._noted_bytes())

    async def _noted_bytes(self) -> dict[int, int]:
        bitmaps = (await self._monitor.nodes())[BOTH]["dirty-bitmaps"]
        named = (found for found in bitmaps if "name" in found)
        return {int(found["name"].removeprefix(_PREFIX)): found["count"] for found in named}

    async def _add(self, number: int) -> None:
        bitmap = {"node": BOTH, "name": f"{_PREFIX}{number}", "granularity": _GRANULARITY}
        await self._monitor.run("block-dirty-bitmap-add", bitmap)

    async def _remove(self, number: int) -> None:
        bitmap = {"node": BOTH, "name": f"{_PREFIX}{number}"}
        await self._monitor.run("block-dirty-bitmap-remove", bitmap)
