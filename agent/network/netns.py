"""Create and enter network namespaces.

A namespace is held as a file descriptor and never mounted, so it vanishes with the last process
in it. The functions change the calling thread only. Python has them in `os` from 3.12 on.
"""

import contextlib
import os
import time
from collections.abc import Iterator

import structlog

from shoal.common.linux import libc

_log = structlog.get_logger(__name__)

_RETURN_TRIES, _RETURN_PAUSE_SECONDS = 100, 0.05


def enter(descriptor: int) -> None:
    """Move the calling thread into a namespace."""
    libc.setns(descriptor, libc.CLONE_NEWNET)


def open_current() -> int:
    """Return a new descriptor of the calling thread's namespace."""
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)


@contextlib.contextmanager
def new_namespace() -> Iterator[int]:
    """Enter a new namespace for the block; yield its descriptor for the caller to close."""
    own = open_current()
    try:
        libc.unshare(libc.CLONE_NEWNET)
        try:
            yield open_current()
        finally:
            _return_to(own)
    finally:
        os.close(own)


@contextlib.contextmanager
def in_namespace(descriptor: int) -> Iterator[None]:
    """Run the block in a namespace."""
    own = open_current()
    try:
        enter(descriptor)
        try:
            yield
        finally:
            _return_to(own)
    finally:
        os.close(own)


def _return_to(own: int) -> None:
    """Leave a namespace, or end the agent: its later sockets and rules would be a container's.

    The pauses block, because nothing else may run in this thread meanwhile.
    """
    for left in reversed(range(_RETURN_TRIES)):
        try:
            return enter(own)
        except OSError as error:
            if not left:
                _log.error("cannot return to the host's network namespace", reason=str(error))
        time.sleep(_RETURN_PAUSE_SECONDS)
    os._exit(1)
