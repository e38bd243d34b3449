"""inotify for asyncio: signals that a path changed, but not what changed."""

import asyncio
import contextlib
import ctypes
import errno
import os
import struct
from collections.abc import Iterator
from pathlib import Path

from msgspec import Struct

from shoal.common.linux import libc

MODIFY = 0x2
MOVED_FROM = 0x40
MOVED_TO = 0x80
CREATE = 0x100

_OVERFLOW = 0x4000
_ADD_TO_MASK = 0x20000000
_FLAGS = os.O_NONBLOCK | os.O_CLOEXEC
_HEADER = struct.Struct("iIII")
_BUFFER = 65536


class _Watcher(Struct, eq=False):
    mask: int
    changed: asyncio.Event


class Inotify:
    """All watches of a process, in a single inotify instance.

    The kernel allows each user 128 instances. This one is opened with the first watch and
    closed with the last. Use it from one event loop only.
    """

    def __init__(self) -> None:
        self._fd = -1
        self._watchers: dict[int, set[_Watcher]] = {}

    @contextlib.contextmanager
    def watch(
        self, path: Path, mask: int, changed: asyncio.Event | None = None
    ) -> Iterator[asyncio.Event]:
        """Yield an event that is set on each change; clear it before reading.

        Several watches can share the event `changed`.

        Raises:
            OSError: the path does not exist, or the kernel's limit is reached.
        """
        watcher = _Watcher(mask, changed or asyncio.Event())
        number = self._add(path, watcher)
        try:
            yield watcher.changed
        finally:
            self._remove(number, watcher)

    def _add(self, path: Path, watcher: _Watcher) -> int:
        if self._fd < 0:
            self._fd = _check(libc.LIBC.inotify_init1(_FLAGS), "inotify")
            asyncio.get_running_loop().add_reader(self._fd, self._read)
        try:
            mask = watcher.mask | _ADD_TO_MASK  # keep the flags of other watches on this path
            name = os.fsencode(path)
            number = _check(libc.LIBC.inotify_add_watch(self._fd, name, mask), os.fspath(path))
            self._watchers.setdefault(number, set()).add(watcher)
        finally:
            self._close_if_unused()
        return number

    def _remove(self, number: int, watcher: _Watcher) -> None:
        watchers = self._watchers[number]
        watchers.discard(watcher)
        if not watchers:
            del self._watchers[number]
            # This fails if the path was deleted, which has removed the watch already.
            libc.LIBC.inotify_rm_watch(self._fd, number)
        self._close_if_unused()

    def _close_if_unused(self) -> None:
        if not self._watchers:
            asyncio.get_running_loop().remove_reader(self._fd)
            os.close(self._fd)
            self._fd = -1

    def _read(self) -> None:
        try:
            data = os.read(self._fd, _BUFFER)
        except BlockingIOError:
            return
        at = 0
        while at < len(data):
            number, mask, _, length = _HEADER.unpack_from(data, at)
            self._notify(number, mask)
            at += _HEADER.size + length

    def _notify(self, number: int, mask: int) -> None:
        if mask & _OVERFLOW:  # the kernel dropped events, so wake every watcher
            notified = {watcher for watchers in self._watchers.values() for watcher in watchers}
        else:
            notified = {
                watcher for watcher in self._watchers.get(number, ()) if watcher.mask & mask
            }
        for watcher in notified:
            watcher.changed.set()


def _check(result: int, what: str) -> int:
    if result < 0:
        number = ctypes.get_errno()
        hint = ": raise fs.inotify.max_user_instances" if number == errno.EMFILE else ""
        raise OSError(number, os.strerror(number) + hint, what)
    return result
