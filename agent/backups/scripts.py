"""Runs a dump or load script in a container, and streams its output or input."""

import asyncio
import math
import re
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Mapping
from contextlib import AbstractContextManager, asynccontextmanager, suppress

from agent.backups.databases.database import DOUBT, NOT_READY, WARNING, Launch
from agent.engine.container import Container
from agent.engine.execs import Execs
from shoal.common.aio.concurrent import first_error
from shoal.common.aio.copy_watch import current_copy, watching_processes
from shoal.common.clock import monotonic
from shoal.common.error_text import printable
from shoal.common.linux.process_activity import process_usages
from shoal.model.errors import FailedPrecondition
from shoal.model.shoal_labels import DUMP_TIMEOUT
from shoal.model.volumes.copy_progress import ENDED_SECONDS, STALLED_SECONDS

USERS_COMMAND = """
for shell in bash sh; do
    if "$shell" -o pipefail -c : 2>/dev/null; then
        exec "$shell" -e -o pipefail -c 'eval "$SHOAL_COMMAND"'
    fi
done
exec sh -ec 'eval "$SHOAL_COMMAND"'
"""
"""Runs the command of a label, which may hold a password, and so is not an argument."""

_CHUNK_BYTES = 256 << 10
_ERROR_BYTES = 16 << 10
_MARKS = (WARNING.encode(), DOUBT.encode())
_MARKED_BYTES = 64 << 10
_ERROR_LINES = 4
_LINE_LENGTH = 300
_CAUSE = re.compile(r"\b(ERROR|FATAL|PANIC)\b")
_TIME = re.compile(r"^\d{4}-\d\d-\d\d[ T][\d:.]+(Z| UTC)? ")
_SECRET_NAME = re.compile("PASS|PWD|SECRET|TOKEN|AUTH$|KEY$")
_SHORTEST_SECRET = 4
_RECOVERY_BYTES = 32 << 20
"""A server that replays its log uses more of the disk during a wait, and an idle one less."""


class ScriptFailed(FailedPrecondition):
    """A script has exited with `status`."""

    def __init__(self, message: str, status: int) -> None:
        super().__init__(message)
        self.status = status


def launch_of(container: Container) -> Launch:
    return Launch(variables(container.record.config.env or ()), container.record.command)


def variables(env: tuple[str, ...]) -> dict[str, str]:
    return {name: value for name, _, value in (entry.partition("=") for entry in env)}


def last_lines(output: str, env: Mapping[str, str]) -> str:
    """Return the end of a program's messages as one short line, without passwords from `env`.

    It has the last error, however many lines of details follow that.
    """
    secrets = (value for name, value in env.items() if _SECRET_NAME.search(name))
    for secret in sorted(secrets, key=len, reverse=True):
        if len(secret) >= _SHORTEST_SECRET and not secret.startswith("/"):
            output = output.replace(secret, "***")
    lines = (_TIME.sub("", " ".join(line.split())) for line in output.splitlines())
    filled = [line[:_LINE_LENGTH] for line in lines if line]
    causes, last = list(filter(_CAUSE.search, filled)), filled[-_ERROR_LINES:]
    if causes and causes[-1] not in last:
        last[0] = causes[-1]
    while len("; ".join(last)) > _LINE_LENGTH:  # later errors only follow from the first
        last.remove(next((line for line in last if not _CAUSE.search(line)), last[-1]))
    return printable("; ".join(last))


class Script:
    """One run of a shell script. `title` names it in errors: `the dump of service db`.

    Attributes:
        trusts_server_for: after this many seconds without output, the server's activity is no
            longer the script's progress. None: it always is.
        warnings: what the script has to tell the user, once it has succeeded.
        doubts: why its output may be inconsistent or incomplete.
    """

    def __init__(
        self, execs: Execs, container: Container, title: str, text: str, env: Mapping[str, str]
    ) -> None:
        self._execs = execs
        self._container = container
        self._title = title
        self._text = text
        self._env = env
        self.trusts_server_for: float | None = None
        self.warnings: tuple[str, ...] = ()
        self.doubts: tuple[str, ...] = ()

    async def read(self, silent_seconds: float | None) -> AsyncGenerator[bytes]:
        """Yield the output. It ends without an error only if the script has succeeded.

        `silent_seconds` is the user's limit for a pause in the output.
        """
        is_empty = True
        async with self._started() as (process, errors):
            assert process.stdin and process.stdout  # noqa: S101, PT018 - they are pipes
            process.stdin.close()
            try:
                while True:
                    with _waiting_for(self._container, self.trusts_server_for):
                        async with asyncio.timeout(silent_seconds):
                            if not (chunk := await self._next_chunk(process.stdout)):
                                await self._check_exit(process, errors)
                                break
                    is_empty = False
                    yield chunk
            except TimeoutError as error:
                raise FailedPrecondition(
                    f"{self._title} wrote nothing for {silent_seconds:g} s and was stopped:"
                    f" look for a lock in the database, or raise the label {DUMP_TIMEOUT}"
                ) from error
        if is_empty:
            raise FailedPrecondition(f"{self._title} wrote nothing to its standard output")

    async def _next_chunk(self, output: asyncio.StreamReader) -> bytes:
        """Fail just before the manager would end an idle job, which can then save the files."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(STALLED_SECONDS / 4):
                    return await output.read(_CHUNK_BYTES)
            if (
                copy := current_copy()
            ) and copy.idle_seconds >= ENDED_SECONDS - STALLED_SECONDS:
                raise FailedPrecondition(
                    f"{self._title} was stopped, because it made no progress for half an hour:"
                    " look for a lock in the database"
                )

    async def run(self) -> None:
        """Run the script without input; raise unless it succeeds."""
        await self.write(_nothing())

    async def run_after_recovery(self) -> None:
        """Like `run`, and wait again for a server that has used its disk during the wait."""
        while True:
            before = await asyncio.to_thread(_disk_bytes, self._container)
            try:
                return await self.run()
            except ScriptFailed as error:
                used = await asyncio.to_thread(_disk_bytes, self._container) - before
                if error.status != NOT_READY or used < _RECOVERY_BYTES:
                    raise

    async def write(self, data: AsyncIterable[bytes]) -> None:
        """Give the script its input; raise unless it takes all of it and succeeds."""
        with first_error():
            async with self._started() as (process, errors), asyncio.TaskGroup() as group:
                output = group.create_task(_tail(process.stdout), name="script output")
                is_complete = await _feed(process, data, self._container)
                with _waiting_for(self._container):
                    await self._check_exit(process, errors, await output)
        if not is_complete:
            raise FailedPrecondition(f"{self._title} ended before it had read the whole dump")

    @asynccontextmanager
    async def _started(
        self,
    ) -> AsyncIterator[tuple[asyncio.subprocess.Process, asyncio.Task[str]]]:
        env = tuple(f"{name}={value}" for name, value in self._env.items())
        async with self._execs.piped(self._container, ("sh", "-c", self._text), env) as process:
            # A TaskGroup cannot span the yields of `read`.
            errors = asyncio.create_task(_tail(process.stderr))  # noqa: TID251 - awaited below
            try:
                yield process, errors
            finally:
                errors.cancel()
                await asyncio.wait([errors])

    async def _check_exit(
        self, process: asyncio.subprocess.Process, errors: asyncio.Task[str], output: str = ""
    ) -> None:
        said = await errors
        status = await process.wait()
        if status:
            reason = last_lines(said or output, {**launch_of(self._container).env, **self._env})
            message = f"{self._title} failed with exit code {status}"
            raise ScriptFailed(f"{message}: {reason}" if reason else message, status)
        self.warnings, self.doubts = _marked(said, WARNING), _marked(said, DOUBT)


def _waiting_for(
    container: Container, seconds: float | None = None
) -> AbstractContextManager[None]:
    """Count the server's activity as progress, as while it builds an index."""
    until = math.inf if seconds is None else monotonic() + seconds
    return watching_processes(
        lambda: (container.state.pid,) if monotonic() < until else (), is_server=True
    )


def _disk_bytes(container: Container) -> int:
    usages = process_usages((container.state.pid,), is_server=True)
    return sum(usage.io_bytes for usage in usages.values())


async def _nothing() -> AsyncIterator[bytes]:
    chunk: bytes
    for chunk in ():
        yield chunk


def _marked(output: str, mark: str) -> tuple[str, ...]:
    lines = (line for line in output.splitlines() if line.startswith(mark))
    return tuple(printable(line.removeprefix(mark)) for line in lines)


async def _feed(
    process: asyncio.subprocess.Process, data: AsyncIterable[bytes], container: Container
) -> bool:
    """Return whether the process took all data. If `data` raises, the input does not end."""
    assert process.stdin is not None  # noqa: S101 - it is a pipe
    async for chunk in data:
        try:
            process.stdin.write(chunk)
            with _waiting_for(container):
                await process.stdin.drain()
        except ConnectionError:
            return False
    process.stdin.close()
    return True


async def _tail(stream: asyncio.StreamReader | None) -> str:
    """Return the last messages, after the earlier warnings and doubts."""
    marked, kept = b"", b""
    while stream is not None and (data := await stream.read(_ERROR_BYTES)):
        kept += data
        if len(kept) > _ERROR_BYTES:
            cut = kept.rfind(b"\n", 0, -_ERROR_BYTES) + 1
            lines = kept[:cut].splitlines(keepends=True)
            marked += b"".join(line for line in lines if line.startswith(_MARKS))
            marked, kept = marked[:_MARKED_BYTES], kept[cut:][-_MARKED_BYTES:]
    return (marked + kept).decode(errors="replace")
