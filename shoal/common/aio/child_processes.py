"""Run a program as a child process on asyncio. `programs` has the blocking form."""

import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import shoal
from shoal.common.aio.copy_watch import watching_processes
from shoal.common.linux import libc

# Python would recompile a script on every start, a fifth of a short script's run time.
_RUN_FROM_BYTECODE = (
    "import sys; from importlib.machinery import SourceFileLoader; del sys.argv[0];"
    " sys.path.append(sys.argv.pop(0));"
    " exec(SourceFileLoader(__name__, sys.argv[0]).get_code(__name__))"
)


def wait_for_children_without_threads() -> None:
    """Call it on Linux, before the event loop is made.

    asyncio starts a thread for each child unless `os` has this function, which conda-forge's
    build lacks.
    """
    vars(os)["pidfd_open"] = libc.pidfd_open


def isolated_python(script: Path) -> tuple[str, ...]:
    """Return a command that runs a script in isolated Python, without site-packages."""
    python = sys.executable, "-I", "-S"
    return *python, "-c", _RUN_FROM_BYTECODE, str(Path(shoal.__file__).parents[1]), str(script)


@asynccontextmanager
async def child_process(
    *command: str, kill_seconds: float | None = None, **options: Any
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run a program in its own session for the duration of an `async with` block.

    On exit the program is killed, with all other processes of its session. `kill_seconds`
    limits the wait for that: no signal can kill a process blocked on an unresponsive file
    server. `options` are passed to `asyncio.create_subprocess_exec`. If the caller is a
    watched copy, the program's activity counts as its progress.
    """
    process = await asyncio.create_subprocess_exec(*command, start_new_session=True, **options)
    try:
        with watching_processes(lambda: (process.pid,)):
            yield process
    finally:
        if process.returncode is None:
            # macOS returns EPERM for a group whose processes have just exited.
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid, signal.SIGKILL)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(kill_seconds):
                    for stream in (process.stdout, process.stderr):
                        await _drain(stream)
                    await process.wait()


async def _drain(stream: asyncio.StreamReader | None) -> None:
    """Read a killed program's remaining output, or a full pipe would block `wait`."""
    while stream is not None and await stream.read(1 << 16):
        continue
