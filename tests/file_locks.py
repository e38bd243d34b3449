"""Locks on files: for a cache that test processes share, and as apt and dpkg hold them."""

import fcntl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

_HOLD = """
import fcntl, sys
fcntl.lockf(file := open(sys.argv[1], "w"), fcntl.LOCK_EX)
print(flush=True)
sys.stdin.read()
"""


@contextmanager
def building(cache: Path) -> Iterator[None]:
    """Keep other test processes from building the same directory meanwhile."""
    cache.parent.mkdir(parents=True, exist_ok=True)
    with cache.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


@contextmanager
def held_lock(file: Path) -> Iterator[int]:
    """Hold the lock in another process, and yield its process ID."""
    command, pipe = [sys.executable, "-Sc", _HOLD, str(file)], subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe) as holder:
        assert holder.stdout.readline()
        yield holder.pid
