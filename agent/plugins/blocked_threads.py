"""Finds threads that are blocked on a file system, using only /proc. Blocking.

`stat` does not detect every hang: a frozen or lost disk serves it from cache, and so does a
FUSE server whose remote end is gone.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

_WAITS_FOR_FUSE = (b"request_wait_answer", b"fuse_get_req")
_OTHER_WAITS = (b"refrigerator", b"kernel_clone", b"vfork")
"""Wait channels that also show state D but are harmless: paused containers and vfork."""


def blocked_threads(pids: Iterable[int]) -> set[tuple[str, bytes]]:
    """Return (thread id, context switch counts) for the processes' blocked threads."""
    found = set()
    for pid in pids:
        with suppress(OSError):  # the process has exited
            for thread in os.listdir(f"/proc/{pid}/task"):
                if switches := _switches_if_blocked(Path(f"/proc/{pid}/task/{thread}")):
                    found.add((thread, switches))
    return found


def _switches_if_blocked(thread: Path) -> bytes:
    try:
        status, place = (thread / "status").read_bytes(), (thread / "wchan").read_bytes()
    except OSError:
        return b""
    is_blocked = b"\nState:\tD" in status or place.startswith(_WAITS_FOR_FUSE)
    if not is_blocked or any(wait in place for wait in _OTHER_WAITS):
        return b""
    return status.partition(b"\nvoluntary_ctxt_switches:")[2]
