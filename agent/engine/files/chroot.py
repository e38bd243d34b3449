"""Run helper programs that work on untrusted files, each confined to one root directory.

The programs are `copy_program` here and the one in `agent.build.builder`. Files in containers
and images come from users, and their symlinks may point anywhere, so a program calls chroot
before it resolves a path.

The last line that a program writes to stderr is a JSON object: its result, or the class name of
an error in `shoal.model.errors` and its message.
"""

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec

from shoal.common.aio.child_processes import child_process, isolated_python
from shoal.model import errors
from shoal.model.errors import ClusterError, Internal


class Outcome(msgspec.Struct):
    """The result of a program. Programs that return more data use a subclass."""

    error: str = ""
    message: str = ""


async def run(program: Path, request: Mapping[str, Any], *, stdin: int) -> None:
    """Run a helper program, kill it if cancelled, and raise its error as a ClusterError."""
    async with start(program, request, stdin=stdin) as process:
        _, stderr = await process.communicate()
    parse_outcome(stderr, Outcome, program.stem)


@asynccontextmanager
async def start(
    program: Path,
    request: Mapping[str, Any],
    *,
    descriptors: Sequence[int] = (),
    stdin: int = asyncio.subprocess.DEVNULL,
    stdout: int = asyncio.subprocess.DEVNULL,
    kill_seconds: float | None = None,
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run a program for the duration of the block; see `child_process`."""
    async with child_process(
        *isolated_python(program),
        msgspec.json.encode(request).decode(),
        stdin=stdin,
        stdout=stdout,
        kill_seconds=kill_seconds,
        stderr=asyncio.subprocess.PIPE,
        pass_fds=descriptors,
        env={"LC_ALL": "C.UTF-8"},
    ) as process:
        yield process


def parse_outcome[OutcomeT: Outcome](
    stderr: bytes, outcome_type: type[OutcomeT], program: str
) -> OutcomeT:
    """Return the outcome in the last line of a program's stderr.

    Raises:
        ClusterError: the error that the program reported, or `Internal` if it reported nothing.
    """
    last = stderr.decode(errors="replace").strip().rpartition("\n")[2]
    try:
        outcome = msgspec.json.decode(last, type=outcome_type)
    except msgspec.DecodeError as error:
        raise Internal(f"{program} exited without a result: {last}") from error
    if outcome.error:
        failure: ClusterError = getattr(errors, outcome.error, Internal)(outcome.message)
        raise failure
    return outcome
