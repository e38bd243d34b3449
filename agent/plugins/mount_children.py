"""Runs child processes that access remote mounts, each with a timeout.

Not even SIGKILL stops a process whose request a FUSE server has accepted but never answers. So
no caller waits for a child to exit, and no second child starts on a mount where one is stuck.
"""

import asyncio
import errno
import os
import sys
from functools import partial
from pathlib import Path

import msgspec
import structlog

from agent.plugins import mount_program
from agent.plugins.client import LONG_SECONDS, InvalidAnswer, one_line
from agent.plugins.mount_program import Bind, DetachDead, Fill, RenewSocket, Request, Subpath
from agent.task_delays import cancelled_at_stop, mount_deadline
from shoal.common.aio.background import TaskOwner
from shoal.common.aio.child_processes import child_process
from shoal.common.linux.mountinfo import is_mounted
from shoal.model.errors import InvalidArgument, Unavailable

_log = structlog.get_logger(__name__)

_CHECK_SECONDS, _DETACH_SECONDS = 5.0, 15.0
_FILL_SECONDS = 3600.0
_FAILURES = (errno.ENOTCONN, errno.ESTALE, errno.EIO, errno.EHOSTDOWN, errno.ETIMEDOUT)
_PROGRAM = (sys.executable, "-P", "-m", mount_program.__name__)


class MountChildren(TaskOwner):
    """Owns the child processes. Use it with `async with`."""

    def __init__(self) -> None:
        super().__init__()
        self._running: dict[str, asyncio.Task[None]] = {}

    async def bind(self, plugin: str, request: Bind) -> None:
        """Bind a plugin's mount; InvalidAnswer if it is unusable, Unavailable if it hangs."""
        what = f"plugin {plugin}: the mount of volume {request.volume}"
        try:
            async with asyncio.timeout(LONG_SECONDS):
                failure = await self._run(f"volume {request.volume}", _command(request))
        except TimeoutError as error:
            raise Unavailable(f"{what} did not respond within {LONG_SECONDS:g} s") from error
        if failure:
            raise InvalidAnswer(f"{what} cannot be used: {one_line(failure)}")

    async def prepare(self, volume: str, request: Subpath | Fill) -> None:
        """Prepare a local volume whose options point to a remote mount."""
        seconds = _FILL_SECONDS if isinstance(request, Fill) else LONG_SECONDS
        async with mount_deadline([f"volume {volume}"], seconds):
            failure = await self._run(f"volume {volume}", _command(request))
        if failure:
            message = f"volume {volume} cannot be used: {one_line(failure)}"
            raise InvalidArgument(message, field="HostConfig.Mounts")

    async def exists(self, path: str) -> bool:
        """Whether a path exists; `OSError` if the mount fails, `Unavailable` if it hangs."""
        try:
            await self._run_on(path, "stat", "--dereference")
        except FileNotFoundError, NotADirectoryError:
            return False
        return True

    async def make_directory(self, path: str) -> None:
        """Create a directory and its parents; raise `Unavailable` if the mount hangs."""
        await self._run_on(path, "mkdir", "--parents")

    async def detach_dead(self, directory: str) -> bool:
        """Unmount dead mounts of a killed FUSE plugin; return whether there were any."""
        mounted = partial(mount_program.fuse_mounts, Path(directory))
        if not (before := await asyncio.to_thread(mounted)):
            return False
        command = _command(DetachDead(directory))
        if (failure := await self._run_within(directory, command, _DETACH_SECONDS)) != "":
            _log.warning(
                "failed to remove dead mounts", at=directory, reason=failure or "it hangs"
            )
        return await asyncio.to_thread(mounted) != before

    async def renew_socket(self, request: RenewSocket) -> str:
        """Replace a container's mount of a deleted socket; return the error, or ""."""
        key, command = f"sockets of {request.pid}", _command(request)
        failure = await self._run_within(key, command, LONG_SECONDS)
        return "it timed out" if failure is None else one_line(failure)

    async def unbind(self, target: str) -> None:
        """Undo a `bind` in a child process, since the unmount may wait for a server."""
        if await asyncio.to_thread(is_mounted, Path(target)):
            command = ("umount", "--lazy", "--internal-only", "--no-canonicalize", target)
            await self._run_within(f"unbind {target}", command, _CHECK_SECONDS)

    async def check(self, mountpoint: str) -> int:
        """Return the errno of a broken mount, ETIMEDOUT if it hangs, or else 0."""
        command = ("stat", "--cached=never", "--", mountpoint)
        failure = await self._run_within(mountpoint, command, _CHECK_SECONDS)
        if failure is None:
            return errno.ETIMEDOUT
        return next((number for number in _FAILURES if os.strerror(number) in failure), 0)

    async def _run_on(self, path: str, *command: str) -> None:
        async with mount_deadline([path]):
            failure = await self._run(path, (*command, "--", path))
        if reason := failure.strip().rpartition(": ")[2]:
            numbers = (number for number in errno.errorcode if os.strerror(number) == reason)
            raise OSError(next(numbers, errno.EIO), reason)

    async def _run_within(
        self, key: str, command: tuple[str, ...], seconds: float
    ) -> str | None:
        """Run a command with a timeout; return its error, "", or None if it hangs."""
        try:
            async with asyncio.timeout(seconds):
                return await self._run(key, command)
        except TimeoutError:
            return None

    async def _run(self, key: str, command: tuple[str, ...]) -> str:
        """Run a command; return its error, or "". The caller sets the timeout."""
        failure: str | None = None

        async def run() -> None:
            nonlocal failure
            with cancelled_at_stop():
                failure = await _failure(command)

        with cancelled_at_stop():
            while key in self._running:
                await asyncio.wait([self._running[key]])
            # The cancellation below kills the child; a second one at agent shutdown stops
            # waiting for it.
            task = self._running[key] = self._new_task(run(), key)
            task.add_done_callback(lambda _: self._running.pop(key))
            try:
                await asyncio.wait([task])
            finally:
                task.cancel()
        if failure is None:  # the agent is stopping, which must not fail the caller's task
            raise asyncio.CancelledError
        return failure


def _command(request: Request) -> tuple[str, ...]:
    return (*_PROGRAM, msgspec.json.encode(request).decode())


async def _failure(command: tuple[str, ...]) -> str:
    nothing, packages = asyncio.subprocess.DEVNULL, str(Path(__file__).parents[2])
    environment = {**os.environ, "LC_ALL": "C.UTF-8", "LANGUAGE": "", "PYTHONPATH": packages}
    try:
        async with child_process(
            *command,
            stdin=nothing,
            stdout=nothing,
            stderr=asyncio.subprocess.PIPE,
            env=environment,
        ) as child:
            _, output = await child.communicate()
    except OSError as error:
        return str(error)
    if not child.returncode:
        return ""
    return output.decode(errors="replace") or f"{command[0]} exited with {child.returncode}"
