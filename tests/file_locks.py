"""Holds a file's lock in another process, as apt and dpkg do."""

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
def held_lock(file: Path) -> Iterator[int]:
    """Yield the process ID of the lock's holder."""
    command, pipe = [sys.executable, "-Sc", _HOLD, str(file)], subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe) as holder:
        assert holder.stdout.readline()
        yield holder.pid
