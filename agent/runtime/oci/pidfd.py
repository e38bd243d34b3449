"""Watches and signals processes that are not our children, by pidfd.

A pid alone is not enough: it may have been reused while the agent was down. So a process is
identified by pid and start time. If the host cannot tell whether a process exists, these
functions raise OSError: that must never pass for an exit.
"""

import asyncio
import contextlib
import errno
import os
import signal
from collections.abc import Iterable
from functools import cache
from pathlib import Path

import msgspec

from agent.runtime.host_errors import despite_host_errors
from shoal.common.linux import libc
from shoal.common.linux.process_files import START_TIME, STATE

_GONE = (FileNotFoundError, ProcessLookupError)


class ProcessID(msgspec.Struct, frozen=True, kw_only=True):
    """A pid and its start time (field 22 of /proc/PID/stat), unique within one boot."""

    pid: int
    started: int


def identify(pid: int) -> ProcessID | None:
    """Return the identity of an existing process (even a zombie), or None."""
    fields = _stat_fields(pid)
    return ProcessID(pid=pid, started=int(fields[START_TIME])) if fields else None


def _stat_fields(pid: int) -> list[bytes]:
    try:
        with open(f"/proc/{pid}/stat", "rb", buffering=0) as file:
            return file.read().rpartition(b")")[2].split()
    except _GONE:
        return []


def are_asleep(pids: Iterable[int]) -> bool:
    """Whether processes exist, and no thread of them or their descendants runs or does I/O."""
    states = {
        fields[STATE]
        for root in pids
        for pid in (root, *_descendants(root))
        for thread in _threads(pid)
        if (fields := _stat_fields(thread))
    }
    return bool(states) and not states & {b"R", b"D"}


def kill_descendants(pid: int) -> list[ProcessID]:
    """Kill and return all descendants of a process, in any session or cgroup."""
    found = list(filter(None, map(identify, _descendants(pid))))
    for process in found:
        with contextlib.suppress(ProcessLookupError):
            os.kill(process.pid, signal.SIGKILL)
    return found


def _descendants(pid: int) -> list[int]:
    found: list[int] = []
    parents = [pid]
    while parents:
        children = _children(parents.pop())
        found += children
        parents += children
    return found


def _children(pid: int) -> list[int]:
    found: list[int] = []
    for thread in _threads(pid):
        with contextlib.suppress(*_GONE):
            found += map(int, Path(f"/proc/{pid}/task/{thread}/children").read_text().split())
    return found


def _threads(pid: int) -> list[int]:
    try:
        return list(map(int, os.listdir(f"/proc/{pid}/task")))
    except _GONE:
        return []


def kill_child(pid: int) -> None:
    """Kill a child that leads a process group, and reap it whenever it has ended."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(pid, signal.SIGKILL)
    _reap(pid, 0.01)


def _reap(pid: int, pause: float) -> None:
    """Poll, because the host may have no descriptor or thread to wait with."""
    with contextlib.suppress(ChildProcessError):
        if not os.waitpid(pid, os.WNOHANG)[0]:
            asyncio.get_running_loop().call_later(pause, _reap, pid, min(2 * pause, 60))


def is_alive(identity: ProcessID) -> bool:
    """Whether a process has a live thread; even a zombie's may be stuck on a hung mount."""
    try:
        status = Path(f"/proc/{identity.pid}/status").read_bytes()
    except _GONE:
        return False
    has_ended = b"\nState:\tZ" in status and b"\nThreads:\t1\n" in status
    return not has_ended and identify(identity.pid) == identity


@cache
def boot_id() -> str:
    """Return the id of this boot; start times and pids are valid only within one boot."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()


class Process:
    """A process held by a pidfd, which never refers to another process with the same pid."""

    def __init__(self, identity: ProcessID, fd: int) -> None:
        self.identity = identity
        self._fd = fd
        self._ended = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(fd, self._on_end)

    @property
    def pid(self) -> int:
        return self.identity.pid

    @property
    def ended(self) -> bool:
        return self._ended.is_set()

    async def wait(self) -> None:
        """Wait until the process has exited."""
        await self._ended.wait()

    def send(self, number: int) -> bool:
        """Send a signal; return False if the process has exited."""
        if self._fd < 0:
            return False
        try:
            libc.pidfd_send_signal(self._fd, number)
        except ProcessLookupError:
            return False
        return True

    def close(self) -> None:
        """Stop watching; the process is not affected."""
        if self._fd >= 0:
            self._loop.remove_reader(self._fd)
            os.close(self._fd)
            self._fd = -1

    def _on_end(self) -> None:
        self._ended.set()
        with contextlib.suppress(ChildProcessError):
            os.waitpid(self.identity.pid, os.WNOHANG)  # needed if it is our child
        self.close()


def open_process(identity: ProcessID) -> Process | None:
    """Open a pidfd; None if the process has exited, even if its pid was reused."""
    try:
        fd = libc.pidfd_open(identity.pid)
    except OSError as error:
        if error.errno in {errno.ESRCH, errno.EINVAL, errno.ENOENT}:  # or it is a thread's now
            return None
        raise
    with contextlib.ExitStack() as unused:
        unused.callback(os.close, fd)
        if identify(identity.pid) != identity:
            return None
        process = Process(identity, fd)
        unused.pop_all()
    return process


async def hold(process: ProcessID | int) -> Process | None:
    """Like `open_process`, also for a pid, but wait until the host is able to open it."""

    async def attempt() -> Process | None:
        identity = identify(process) if isinstance(process, int) else process
        return open_process(identity) if identity is not None else None

    return await despite_host_errors(f"watch process {process}", attempt)
