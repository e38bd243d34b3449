"""Watches and signals processes that are not our children, by pidfd.

A pid alone is not enough: it may have been reused while the agent was down. So a process is
identified by pid and start time. Called by `agent.runtime.oci.runtime`.
"""

import asyncio
import contextlib
import os
import signal
from functools import cache
from pathlib import Path

import msgspec

from shoal.common.linux.process_files import START_TIME, stat_fields


class ProcessID(msgspec.Struct, frozen=True, kw_only=True):
    """A pid and its start time (field 22 of /proc/PID/stat), unique within one boot."""

    pid: int
    started: int


def identify(pid: int) -> ProcessID | None:
    """Return the identity of an existing process (even a zombie), or None."""
    fields = stat_fields(pid)
    return ProcessID(pid=pid, started=int(fields[START_TIME])) if fields else None


def kill_descendants(pid: int) -> list[ProcessID]:
    """Kill and return all descendants of a process, in any session or cgroup."""
    found: list[ProcessID] = []
    parents = [pid]
    while parents:
        children = _children(parents.pop())
        found += filter(None, map(identify, children))
        parents += children
    for process in found:
        with contextlib.suppress(ProcessLookupError):
            os.kill(process.pid, signal.SIGKILL)
    return found


def _children(pid: int) -> list[int]:
    found: list[int] = []
    with contextlib.suppress(OSError):  # the process has exited
        for thread in os.listdir(f"/proc/{pid}/task"):
            found += map(int, Path(f"/proc/{pid}/task/{thread}/children").read_text().split())
    return found


def is_alive(identity: ProcessID) -> bool:
    """Whether a process has a live thread; even a zombie's may be stuck on a hung mount."""
    try:
        status = Path(f"/proc/{identity.pid}/status").read_bytes()
    except OSError:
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
            signal.pidfd_send_signal(self._fd, number)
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
        fd = os.pidfd_open(identity.pid)
    except OSError:
        return None
    if identify(identity.pid) != identity:
        os.close(fd)
        return None
    return Process(identity, fd)
