"""Starts the log search process and communicates with it."""

import asyncio
import os
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec

from agent.logs.search.messages import (
    BAD_PATTERN_STATUS,
    STEP_SECONDS,
    TOO_SLOW_STATUS,
    ContainerLog,
    SearchRequest,
)
from shoal.common.aio.child_processes import child_process
from shoal.model.errors import Internal, InvalidArgument

COMMAND = (
    *(sys.executable, "-P", "-S", "-X", "utf8", "-W", "ignore"),
    *("-X", "lazy_imports=all"),  # its start is most of a short search's time
    *("-m", "agent.logs.search.program"),
)
_PACKAGES = Path(__file__).parents[3]
_READ_BYTES = 1 << 16


class RunningSearch:
    """A running search process."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process

    def send(self, message: SearchRequest | ContainerLog) -> None:
        assert self._process.stdin is not None  # noqa: S101 - it was asked for
        self._process.stdin.write(msgspec.json.encode(message) + b"\n")

    async def read(self) -> bytes:
        """Return the next bytes of the result pages; b"" at the end.

        Raises:
            InvalidArgument: the pattern is invalid or too slow.
        """
        assert self._process.stdout is not None  # noqa: S101 - it was asked for
        if data := await self._process.stdout.read(_READ_BYTES):
            return data
        _, stderr = await self._process.communicate()
        status = self._process.returncode
        reason = stderr.decode(errors="replace").strip().rpartition("\n")[2]
        if status == BAD_PATTERN_STATUS:
            raise InvalidArgument(
                f"search: invalid regular expression: {reason}; put a backslash before a"
                " character such as ( or [ to match it literally",
                field="search",
            )
        if status == TOO_SLOW_STATUS:
            raise InvalidArgument(
                f"search: the pattern was stopped after {STEP_SECONDS} seconds on one part"
                " of a log; avoid a leading .* and nested repetitions such as (a+)+",
                field="search",
            )
        if status:
            raise Internal(f"the log search exited with status {status}: {reason}")
        return b""


@asynccontextmanager
async def start_search(request: SearchRequest) -> AsyncIterator[RunningSearch]:
    """Run the search process for the duration of the block."""
    pipe = asyncio.subprocess.PIPE
    async with child_process(
        *COMMAND,
        env={"PYTHONPATH": os.pathsep.join((str(_PACKAGES), *filter(None, sys.path)))},
        stdin=pipe,
        stdout=pipe,
        stderr=pipe,
    ) as process:
        search = RunningSearch(process)
        search.send(request)
        yield search
