"""Create and enter network namespaces.

A namespace is held as a file descriptor and never mounted, so it vanishes with the last process
in it. The functions change the calling thread only.
"""

import contextlib
import fcntl
import os
import socket
import time
from collections.abc import Callable, Iterator

import structlog

_log = structlog.get_logger(__name__)

_RETURN_TRIES, _RETURN_PAUSE_SECONDS = 100, 0.05
_SIOCGSKNS = 0x894C


def enter(descriptor: int) -> None:
    """Move the calling thread into a namespace."""
    os.setns(descriptor, os.CLONE_NEWNET)


def open_current() -> int:
    """Return a new descriptor of the calling thread's namespace."""
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)


@contextlib.contextmanager
def new_namespace() -> Iterator[int]:
    """Enter a new namespace for the block; yield its descriptor for the caller to close."""
    own = open_current()
    try:
        os.unshare(os.CLONE_NEWNET)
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


def open_socket_beside(sibling: int, family: int, kind: int) -> socket.socket:
    """Open a socket in the network namespace of another socket."""
    flags = socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC
    return run_beside(sibling, lambda: socket.socket(family, kind | flags))


def run_beside[T](sibling: int, work: Callable[[], T]) -> T:
    """Call a function in the namespace of a socket."""
    with _namespace_of(sibling) as descriptor, in_namespace(descriptor):
        return work()


def are_in_same_namespace(first: int, second: int) -> bool:
    """Whether two sockets were opened in the same network namespace."""
    with _namespace_of(first) as one, _namespace_of(second) as other:
        return os.path.sameopenfile(one, other)


@contextlib.contextmanager
def _namespace_of(sibling: int) -> Iterator[int]:
    descriptor = fcntl.ioctl(sibling, _SIOCGSKNS)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _return_to(own: int) -> None:
    """Leave a namespace, or exit: later sockets and rules would be a container's.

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
