"""Tells whether a database's container has finished its first start. Blocking.

The official images import in a shell script, with a temporary server on a Unix socket or on
loopback. Then the real server replaces the shell.
"""

import os
from pathlib import Path

from agent.network.connections.listening_sockets import listens_only_locally, tcp_listeners

_SHELLS = (b"sh", b"ash", b"bash", b"dash")


def database_listens(pid: int) -> bool:
    """Whether others can reach the server, or it is meant to listen only locally."""
    if not all(listener.address.is_loopback for listener in tcp_listeners(pid)):
        return True
    try:
        return listens_only_locally(pid) and not _runs_script(pid)
    except FileNotFoundError, ProcessLookupError:  # a process has just exited
        return False


def _runs_script(pid: int) -> bool:
    """With `init: true`, the image's program is a child of the first process."""
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    lines = (Path(f"/proc/{process}/cmdline").read_bytes() for process in (pid, *children))
    return any(os.path.basename(line.partition(b"\0")[0]) in _SHELLS for line in lines)
