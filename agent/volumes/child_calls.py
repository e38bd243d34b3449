"""Runs blocking work on a replicated volume's files in a child process.

A thread that waits for a stalled volume cannot be killed. It would keep the agent from exiting,
and so the next agent from ending the stall. This module is also the child's program; work and
result are pickled, and pass through pipes of these two processes only.
"""

import asyncio
import os
import pickle
import sys
import threading
import time
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import cast

from agent.volumes.progress import Progress
from shoal.common.aio.child_processes import child_process
from shoal.common.linux import libc
from shoal.model.errors import ClusterError, Internal, Unavailable

_PROGRAM = (sys.executable, "-P", "-m", "agent.volumes.child_calls")
_KILL_SECONDS = 1.0
_QUERY_SECONDS = 20.0
_PROGRESS_SECONDS = 0.5
_LENGTH_BYTES = 8


class ChildCalls:
    """Starts a child for each call, but none for a volume on which a killed one is stuck."""

    def __init__(self) -> None:
        self._stuck: dict[str, Process] = {}

    async def run[T](self, volume: str, work: Callable[[], T]) -> T:
        """Return the result of `work`, or raise its OSError or ClusterError."""
        return await self.run_counting(volume, partial(_without_progress, work), Progress())

    async def run_counting[T](
        self, volume: str, work: Callable[[Progress], T], progress: Progress
    ) -> T:
        """Like `run`, and keep `progress` up to date. Cancellation kills the child."""
        if (stuck := self._stuck.get(volume)) is not None and stuck.returncode is None:
            raise _stalled(volume)
        self._stuck.pop(volume, None)
        environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])}
        child = None
        try:
            async with child_process(
                *_PROGRAM, stdin=PIPE, stdout=PIPE, env=environment, kill_seconds=_KILL_SECONDS
            ) as child:
                result, error = await _talk(child, pickle.dumps(work), progress)
                await child.wait()
        except asyncio.IncompleteReadError as cause:
            raise Internal(f"the process that works on volume {volume} has failed") from cause
        finally:
            if child is not None and child.returncode is None:
                self._stuck[volume] = child
        if error is not None:
            raise error
        return cast("T", result)


def _stalled(volume: str) -> Unavailable:
    return Unavailable(
        f"volume {volume} does not respond, probably because it waits for its other copy: see"
        " shoal volume ls"
    )


@asynccontextmanager
async def answering(volume: str) -> AsyncIterator[None]:
    """Give a query that reads few of a replicated volume's files a deadline."""
    try:
        async with asyncio.timeout(_QUERY_SECONDS):
            yield
    except TimeoutError as error:
        raise _stalled(volume) from error


def _without_progress[T](work: Callable[[], T], _: Progress) -> T:
    return work()


async def _talk(
    child: Process, request: bytes, progress: Progress
) -> tuple[object, Exception | None]:
    assert child.stdin is not None and child.stdout is not None  # noqa: S101, PT018 - asked for
    child.stdin.write(request)
    child.stdin.close()
    while True:
        length = int.from_bytes(await child.stdout.readexactly(_LENGTH_BYTES))
        message = pickle.loads(await child.stdout.readexactly(length))  # noqa: S301 - our child
        if not isinstance(message, Progress):
            return cast("tuple[object, Exception | None]", message)
        progress.files, progress.size = message.files, message.size


def _main() -> None:
    libc.die_with_parent()  # otherwise it could resume later, beside the next agent's work
    answers, sending, progress = os.fdopen(os.dup(1), "wb"), threading.Lock(), Progress()
    os.dup2(2, 1)  # for log lines

    def send(message: object) -> None:
        content = pickle.dumps(message)
        with sending:
            answers.write(len(content).to_bytes(_LENGTH_BYTES) + content)
            answers.flush()

    def send_progress() -> None:
        while True:
            time.sleep(_PROGRESS_SECONDS)
            send(progress)

    work = pickle.load(sys.stdin.buffer)  # noqa: S301 - from the agent
    threading.Thread(target=send_progress, daemon=True).start()
    try:
        send((work(progress), None))
    except (OSError, ClusterError) as error:
        send((None, error))
    os._exit(0)  # the thread may be writing


if __name__ == "__main__":
    _main()
