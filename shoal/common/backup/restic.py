"""Runs restic (0.14 or later) on one repository that a manager serves.

restic gets a clean environment and a rank (`background_work`), and ends with its parent. Its
passwords are in the environment, never in arguments.
"""

import asyncio
import copy
import os
import re
import shutil
import time
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from datetime import datetime
from pathlib import Path
from subprocess import DEVNULL, PIPE
from urllib.parse import quote, unquote

import msgspec

from shoal.common.aio.child_processes import child_process
from shoal.common.aio.concurrent import first_error
from shoal.common.aio.copy_watch import begin_counting, current_copy
from shoal.common.backup.restic_cache import prepare_cache, trim_cache
from shoal.common.error_text import printable
from shoal.common.linux.background_work import (
    OUT_OF_MEMORY,
    Rank,
    RankedProgram,
    ranked_program,
)
from shoal.common.linux.process_activity import bytes_written
from shoal.model.errors import UNAVAILABLE_CODE, FailedPrecondition
from shoal.model.volumes.snapshot_content import AFTER_DUMP, SnapshotContent

_LAUNCHER = ("setpriv", "--pdeathsig", "KILL")
_TUNING = {"GOMAXPROCS": "2", "GOGC": "50", "TZ": "UTC", "RESTIC_PROGRESS_FPS": "0.02"}
"""restic's buffers grow with the number of processors that it uses."""
_STATUS_LINES = {"RESTIC_PROGRESS_FPS": "0.5"}
"""For `--json`. restic prints them also while it hangs, so only their numbers are progress."""
_COUNT_SECONDS = 1.0
_CONNECTIONS = 3
_SMALL_PACK_MEBIBYTES = 8
_CHUNK_BYTES = 256 << 10
_ERROR_BYTES = 16 << 10
_ERROR_LINES = 4
_LINE_BYTES = 128 << 10
"""Enough for an error that has the longest path three times, with each byte escaped."""
_KILL_SECONDS = 10.0
_LOCKED = (
    "another job has locked the repository; if its host was lost, the lock expires within 30"
    " minutes"
)


class ResticError(FailedPrecondition):
    """restic exited with `status`; `output` is the end of its standard error."""

    def __init__(
        self, command: str, status: int, output: str, *, out_of_memory: bool = False
    ) -> None:
        self.is_locked = "repository is already locked" in output
        ended = f"was killed by signal {-status}" if status < 0 else "failed"
        reason = _LOCKED if self.is_locked else _reason(output)
        if out_of_memory:
            ended, reason = "failed", f"{OUT_OF_MEMORY}. Free or add memory there"
        super().__init__(": ".join(filter(None, (f"restic {command} {ended}", reason))))
        self.status = status
        if status < 0 or self.is_locked or out_of_memory:  # nothing is known about the data
            self.code = UNAVAILABLE_CODE
        self.output = output


class Snapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A restic snapshot; `tags` are decoded as `tag_arguments` has encoded them.

    `size`: the bytes that were backed up, if they were recorded.
    """

    id: str
    time: datetime
    hostname: str = ""
    paths: tuple[str, ...] = ()
    tags: Mapping[str, str] = {}
    size: int | None = None


class _ListedSnapshot(msgspec.Struct, frozen=True):
    id: str
    time: datetime
    hostname: str = ""
    paths: tuple[str, ...] | None = None
    tags: tuple[str, ...] | None = None


def tag_arguments(tags: Mapping[str, str]) -> list[str]:
    """Return `--tag=KEY=VALUE` arguments, percent-encoded: restic splits tags at commas."""
    return [f"--tag={quote(k, safe='/:')}={quote(v, safe='/:=')}" for k, v in tags.items()]


def loopback_url(port: int, token: str) -> str:
    """Return the URL of a repository on this host; restic hides its password in errors."""
    return f"rest:http://shoal:{quote(token, safe='')}@127.0.0.1:{port}/"


class Restic:
    """restic for one repository. `state` is the host's state directory, for the cache."""

    def __init__(self, url: str, key: str, state: Path, *, read_only: bool = False) -> None:
        self._url = url
        self._key = key
        self._state = state
        self._flags: tuple[str, ...] = (
            "-o",
            f"rest.connections={_CONNECTIONS}",
            *(["--no-lock"] * read_only),
        )
        self._rank = Rank.BACKGROUND

    def urgent(self) -> Restic:
        """Return restic with the rank of a service, for work that keeps one waiting."""
        other = copy.copy(self)
        other._rank = Rank.URGENT
        return other

    def with_small_packs(self) -> Restic:
        """Return restic for a link that breaks: each break loses the packs on their way."""
        other = copy.copy(self)
        other._flags = (*self._flags, f"--pack-size={_SMALL_PACK_MEBIBYTES}")
        return other

    async def run(
        self,
        *arguments: str,
        stdin: AsyncIterable[bytes] | None = None,
        cwd: Path | None = None,
    ) -> bytes:
        """Run a command and return its output; raise `ResticError` unless it exits with 0."""
        async with self.output(*arguments, stdin=stdin, cwd=cwd) as chunks:
            return b"".join([chunk async for chunk in chunks])

    @asynccontextmanager
    async def output(
        self,
        *arguments: str,
        stdin: AsyncIterable[bytes] | None = None,
        cwd: Path | None = None,
        wrapper: Sequence[str] = (),
        on_error_line: Callable[[bytes], Awaitable[None]] | None = None,
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        """Yield a command's output as a stream, which ends with `ResticError` if it fails.

        If `stdin` raises or the block is left early, restic is killed before its input ends,
        so it saves no snapshot. `wrapper` is a command that executes its arguments.
        `on_error_line` gets each line of standard error, of which an error keeps only the end.
        """
        program = _find_restic()
        began_ns = time.time_ns()
        directories = await asyncio.to_thread(prepare_cache, self._state)
        environment = {"RESTIC_REPOSITORY": self._url, "RESTIC_PASSWORD": self._key}
        environment |= {"PATH": os.environ.get("PATH", os.defpath), **directories, **_TUNING}
        environment |= _STATUS_LINES if "--json" in arguments else {}
        try:
            with first_error():
                async with (
                    ranked_program(self._rank) as ranked,
                    child_process(
                        *(
                            *_LAUNCHER,
                            *ranked.launcher,
                            *wrapper,
                            program,
                            *self._flags,
                            *arguments,
                        ),
                        kill_seconds=_KILL_SECONDS,
                        stdin=DEVNULL if stdin is None else PIPE,
                        stdout=PIPE,
                        stderr=PIPE,
                        env=environment,
                        cwd=cwd,
                    ) as process,
                    asyncio.TaskGroup() as group,
                ):
                    errors = group.create_task(
                        _tail(process, on_error_line), name="restic errors"
                    )
                    feeding = group.create_task(_feed(process, stdin), name="restic input")
                    tasks = [errors, feeding]
                    if any(argument.startswith("--target=") for argument in arguments):
                        tasks.append(group.create_task(_count_restored(process.pid)))
                    yield _checked_output(process, ranked, arguments[0], errors)
                    for task in tasks:
                        task.cancel()
        finally:
            await asyncio.to_thread(trim_cache, self._state, began_ns)

    async def snapshots(self, *ids: str) -> list[Snapshot]:
        """Return all snapshots, or those of `ids` that can be read; the oldest first."""
        listed = await self.run("snapshots", "--json", "--no-lock", "--", *ids)
        try:
            found = msgspec.json.decode(listed, type=list[_ListedSnapshot] | None) or []
        except msgspec.MsgspecError as error:
            raise FailedPrecondition(f"cannot read restic's snapshot list: {error}") from error
        return sorted(map(_decoded, found), key=lambda snapshot: (snapshot.time, snapshot.id))


def latest_other_files(
    dump: str, content: SnapshotContent, snapshots: Sequence[Snapshot]
) -> str:
    """Return the snapshot of a dump's other files; prefer one that was read after the dump."""
    for later in snapshots if content.other_files else ():
        after = later.tags.get(AFTER_DUMP, "")
        if after and (after.startswith(dump) or dump.startswith(after)):
            return later.id
    return content.other_files


def literal_pattern(path: str) -> str:
    """Return the pattern for `--include` or `--exclude` that matches only this path."""
    return re.sub(r"[][*?\\]", r"\\\g<0>", path)


def is_installed() -> bool:
    return shutil.which("restic") is not None


def _find_restic() -> str:
    if (program := shutil.which("restic")) is None:
        raise FailedPrecondition(
            f"restic is not installed on {os.uname().nodename}: run `apt-get install restic`"
            " there"
        )
    return program


def _decoded(listed: _ListedSnapshot) -> Snapshot:
    pairs = (tag.partition("=") for tag in listed.tags or ())
    return Snapshot(
        id=listed.id,
        time=listed.time,
        hostname=listed.hostname,
        paths=listed.paths or (),
        tags={unquote(key): unquote(value) for key, _, value in pairs},
    )


async def _feed(process: asyncio.subprocess.Process, data: AsyncIterable[bytes] | None) -> None:
    if data is None or process.stdin is None:
        return
    async for chunk in data:
        try:
            process.stdin.write(chunk)
            await process.stdin.drain()
        except ConnectionError:  # restic has ended; its exit status says why
            return
    process.stdin.close()


async def _count_restored(pid: int) -> None:
    """Count what `restic restore` writes: before 0.16, it reports no progress."""
    meter = begin_counting(watch.meter.total if (watch := current_copy()) else None)
    while True:
        await asyncio.sleep(_COUNT_SECONDS)
        meter.advance_to(await asyncio.to_thread(bytes_written, pid))


async def _tail(
    process: asyncio.subprocess.Process, on_line: Callable[[bytes], Awaitable[None]] | None
) -> str:
    kept = rest = b""
    while process.stderr is not None and (data := await process.stderr.read(_ERROR_BYTES)):
        kept = (kept + data)[-_ERROR_BYTES:]
        if on_line is not None:
            *lines, rest = (rest[:_LINE_BYTES] + data).split(b"\n")
            for line in lines:
                await on_line(line)
    return kept.decode(errors="replace")


async def _checked_output(
    process: asyncio.subprocess.Process,
    ranked: RankedProgram,
    command: str,
    errors: asyncio.Task[str],
) -> AsyncIterator[bytes]:
    while process.stdout is not None and (data := await process.stdout.read(_CHUNK_BYTES)):
        yield data
    output = await errors
    if status := await process.wait():
        raise ResticError(command, status, output, out_of_memory=ranked.ran_out_of_memory())


def _reason(output: str) -> str:
    """Return restic's last messages in one line, without Go's stack trace."""
    lines = (_message(line) for line in output.splitlines() if not line.startswith("\t"))
    messages = dict.fromkeys(line for line in lines if " " in line)
    return printable("; ".join(list(messages)[-_ERROR_LINES:]))


def _message(line: str) -> str:
    with suppress(msgspec.MsgspecError):  # with `--json`, newer versions print errors as JSON
        match msgspec.json.decode(line):
            case {"message": str(text)} | {"error": {"message": str(text)}}:
                line = text
            case _:
                pass
    return line.strip().removeprefix("Fatal: ")
