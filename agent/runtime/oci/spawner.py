"""Starts long-lived processes in a thread, in their working directory and cgroup.

Moving a process to a cgroup blocks for up to 5 ms, too long for the event loop. The thread has
its own working directory (`CLONE_FS`), which children inherit; that saves an `env -C` process
(0.6 ms). Used by `conmon` and for replicated volumes.

The thread itself never joins the cgroup: cgroup v1 would then list the agent in it.
"""

import asyncio
import contextlib
import fcntl
import os
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec

from agent.runtime.oci.cgroups import Hierarchies, OpenCgroup
from agent.runtime.oci.pidfd import kill_child
from shoal.common.linux.new_session import spawn_in_new_session

# Pipes are first moved to higher numbers, so that they do not collide with the child's.
_MIN_DESCRIPTOR = 64
_CANCEL_SECONDS = 10.0


class Command(msgspec.Struct, frozen=True, kw_only=True):
    """A command to start, in a new session, with stdin and stdout at /dev/null.

    Attributes:
        stderr: the file for its error output.
        pipes: (parent descriptor, number in the child) pairs; the parent's are closed.
    """

    arguments: list[str]
    environment: Mapping[str, str]
    directory: Path
    stderr: str
    pipes: Sequence[tuple[int, int]]


class Spawner:
    """Starts child processes in one cgroup, from a lazily created thread.

    `prepare` runs once in that thread, to set attributes that the children inherit.
    """

    def __init__(
        self, hierarchies: Hierarchies, cgroup: str, prepare: Callable[[], None] | None = None
    ) -> None:
        self._hierarchies = hierarchies
        self._cgroup = cgroup
        self._executor = ThreadPoolExecutor(1, Path(cgroup).name, prepare)
        self._open_cgroup: OpenCgroup | None = None

    async def spawn(self, command: Command) -> int:
        """Start a command and return its pid, or raise OSError. Always closes the pipes."""
        loop = asyncio.get_running_loop()
        try:
            if self._open_cgroup is None:
                # Work stays queued if the thread cannot start, so the first is not a command.
                await loop.run_in_executor(self._executor, self._set_up_thread)
            starting = loop.run_in_executor(self._executor, self._spawn, command)
        except BaseException:
            _close_pipes(command)
            raise
        try:
            return await asyncio.shield(starting)
        except asyncio.CancelledError:
            starting.add_done_callback(_kill_unwanted)
            await asyncio.wait((starting,), timeout=_CANCEL_SECONDS)
            raise

    def close(self) -> None:
        """Stop the thread; started processes keep running."""
        self._executor.shutdown()
        if self._open_cgroup is not None:
            self._open_cgroup.close()

    def _set_up_thread(self) -> OpenCgroup:
        if self._open_cgroup is None:
            os.unshare(os.CLONE_FS)
            self._open_cgroup = OpenCgroup(self._hierarchies, self._cgroup)
        return self._open_cgroup

    def _spawn(self, command: Command) -> int:
        try:
            cgroup = self._set_up_thread()
            os.chdir(command.directory)
            child = _start(command)
        finally:
            _close_pipes(command)
            os.chdir("/")
        cgroup.add(child)
        return child


def _close_pipes(command: Command) -> None:
    for fd, _ in command.pipes:
        os.close(fd)


def _kill_unwanted(starting: asyncio.Future[int]) -> None:
    if not starting.cancelled() and starting.exception() is None:
        kill_child(starting.result())


def _start(command: Command) -> int:
    with contextlib.ExitStack() as copies:
        pipes = []
        for fd, target in command.pipes:
            moved = fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, _MIN_DESCRIPTOR)
            copies.callback(os.close, moved)
            pipes.append((moved, target))
        return spawn_in_new_session(
            command.arguments, command.environment, stderr=command.stderr, descriptors=pipes
        )
