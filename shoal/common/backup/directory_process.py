"""Accesses a backup directory from a child process, so that a daemon never blocks on it.

Threads would not do. One that waits for a FUSE server keeps its process from exiting, and an
open file on a stalled share blocks the start of every program, which closes that file.
"""

import asyncio
import errno
import itertools
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple, cast, override

from shoal.common.aio.child_processes import isolated_python
from shoal.common.backup import directory_program
from shoal.common.backup.directory_program import LENGTH_BYTES, decode, encode

SILENT_SECONDS = 30
FAILS_SECONDS = 60
_RETRY_SECONDS = 5
"""Both limits for a new user of a directory that is silent already."""
_EXIT_SECONDS = 1.0
_TICK_SECONDS = 1.0

_silent: dict[Path, DirectoryProcess] = {}
"""For each silent directory, the one process that is kept to notice when it responds."""


def silent_directories() -> list[Path]:
    """Return the directories that have left a call unanswered for `SILENT_SECONDS`."""
    return list(_silent)


class _Call(NamedTuple):
    method: str
    result: asyncio.Future[Any]
    extra_seconds: float


class DirectoryProcess(asyncio.SubprocessProtocol):
    """One process of `directory_program`. Only `directory_process` creates it.

    Silence is counted in ticks of the event loop, so a stall of the daemon does not count.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._loop = asyncio.get_running_loop()
        self._numbers = itertools.count(1)
        self._calls: dict[int, _Call] = {}
        self._received = bytearray()
        self._is_retry = path in _silent
        self._is_closed = False
        self._ticks = 0
        self._timer: asyncio.TimerHandle | None = None
        self._exited = self._loop.create_future()

    async def call(self, method: str, *arguments: object, extra_seconds: float = 0) -> Any:
        """Call a method of `DirectoryFiles`. Raises `OSError`, also if it does not return."""
        if self._exited.done():
            raise self._ended()
        number, result = next(self._numbers), self._loop.create_future()
        self._calls[number] = _Call(method, result, extra_seconds)
        self._input.write(encode((number, method, arguments)))
        self._timer = self._timer or self._loop.call_later(_TICK_SECONDS, self._tick)
        return await result

    async def close(self) -> None:
        """Let the process exit. With a call in progress, it does so after that."""
        self._is_closed = True
        self._input.close()
        if not self._calls:
            await asyncio.wait([self._exited], timeout=_EXIT_SECONDS)

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._process = cast("asyncio.SubprocessTransport", transport)
        self._input = cast("asyncio.WriteTransport", self._process.get_pipe_transport(0))

    @override
    def pipe_data_received(self, fd: int, data: bytes) -> None:
        self._received += data
        while len(self._received) >= (
            end := LENGTH_BYTES + int.from_bytes(self._received[:LENGTH_BYTES])
        ):
            number, value, error = decode(self._received[LENGTH_BYTES:end])
            del self._received[:end]
            call = self._calls.pop(number, None)
            if call is None or call.method != "close":  # which may not touch the directory
                self._ticks, self._is_retry = 0, False
                _silent.pop(self._path, None)
            if call is None or call.result.done():
                continue
            if error is None:
                call.result.set_result(value)
            else:
                call.result.set_exception(OSError(*error))

    @override
    def process_exited(self) -> None:
        self._exited.set_result(None)
        self._fail(self._ended())
        self._calls.clear()
        self._process.close()
        if _silent.get(self._path) is self:
            del _silent[self._path]

    def _tick(self) -> None:
        self._timer = None
        if not self._calls:
            self._ticks = 0
            return
        self._ticks += 1
        late = self._ticks - int(max(call.extra_seconds for call in self._calls.values()))
        silent, fails = (
            (_RETRY_SECONDS,) * 2 if self._is_retry else (SILENT_SECONDS, FAILS_SECONDS)
        )
        if late == silent:
            _silent[self._path] = self
        if late >= fails:
            reason = "the directory does not respond: check its file server or disk"
            self._fail(OSError(errno.ETIMEDOUT, reason))
        if late > silent and self._is_closed and _silent.get(self._path) is not self:
            with suppress(ProcessLookupError):
                self._process.kill()
        else:
            self._timer = self._loop.call_later(_TICK_SECONDS, self._tick)

    def _fail(self, error: OSError) -> None:
        for call in self._calls.values():
            if not call.result.done():
                call.result.set_exception(error)

    def _ended(self) -> OSError:
        status = self._process.get_returncode()
        return OSError(errno.EIO, f"the process that accesses it has ended with {status}")


@asynccontextmanager
async def directory_process(path: Path) -> AsyncIterator[DirectoryProcess]:
    _, process = await asyncio.get_running_loop().subprocess_exec(
        lambda: DirectoryProcess(path),
        *isolated_python(Path(directory_program.__file__)),
        stderr=None,
        start_new_session=True,
    )
    try:
        yield process
    finally:
        await process.close()
