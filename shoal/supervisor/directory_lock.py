"""Lock a directory, so that only one supervisor uses it.

The supervisor's children inherit the lock. After a supervisor is killed, the next one waits
until the last child has exited, so two managers or etcd processes never share data. Used by
`shoal.supervisor.run`.
"""

import errno
import fcntl
import os
import shlex
import time
from pathlib import Path

import structlog

from shoal.common.clock import monotonic
from shoal.common.linux.process_files import START_TIME, STATE, stat_fields
from shoal.model.errors import FailedPrecondition

_log = structlog.get_logger(__name__)

# The kernel kills the children at once, but etcd may still be in a slow fsync.
_WAIT_SECONDS = 10.0
_POLL_SECONDS = 0.02


def lock_directory(directory: Path) -> int:
    """Lock a directory for this process and its forks; keep the returned descriptor open.

    Raises:
        FailedPrecondition: another supervisor holds the lock, or a dead supervisor's children
            still do.
    """
    path = directory / "host.lock"
    descriptor = _open(path)
    deadline = monotonic() + _WAIT_SECONDS
    while not _try_lock(descriptor):
        holder = os.pread(descriptor, 64, 0).decode(errors="replace")
        if _is_running(holder):
            os.close(descriptor)
            raise FailedPrecondition(
                f"{directory} belongs to the host process {holder.split()[0]}, which is"
                " running: stop it, or use different directories"
            )
        if monotonic() > deadline:
            os.close(descriptor)
            raise FailedPrecondition(
                f"{directory} is still held by children of a host process that is gone: stop"
                f" them (`fuser {shlex.quote(str(path))}` lists them) and start again"
            )
        time.sleep(_POLL_SECONDS)
    try:
        os.ftruncate(descriptor, 0)
        os.pwrite(descriptor, f"{os.getpid()} {_start_time(os.getpid())}".encode(), 0)
    except OSError as error:  # the lock holds; only the error for a second host lacks the pid
        _log.warning("cannot write to the lock file", path=str(path), reason=error.strerror)
    return descriptor


def _open(path: Path) -> int:
    """Open the lock file. On a read-only disk, an existing one can still be locked."""
    try:
        return os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as error:
        if error.errno != errno.EROFS or not path.exists():
            raise FailedPrecondition(f"cannot write {path}: {error.strerror}") from error
    return os.open(path, os.O_RDONLY | os.O_CLOEXEC)


def _try_lock(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _is_running(holder: str) -> bool:
    pid, _, start = holder.partition(" ")
    return pid.isdecimal() and _start_time(int(pid)) == start


def _start_time(pid: int) -> str:
    """Return the process's start time, which detects pid reuse."""
    fields = stat_fields(pid)
    return fields[START_TIME] if fields and fields[STATE] not in "ZX" else ""
