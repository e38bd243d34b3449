"""Create and enter network namespaces.

A namespace is held as a file descriptor and never mounted, so it vanishes with the last process
in it. The functions change the calling thread only. Python has them in `os` from 3.12 on.
"""

import contextlib
import os
from collections.abc import Iterator

from shoal.common.linux import libc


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
            enter(own)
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
            enter(own)
    finally:
        os.close(own)
