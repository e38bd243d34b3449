"""Lists and copies the files of a writable layer, whose container may be running. Blocking.

The container controls these files, and may change them at any time. So no step follows a
symlink, and each file is opened without being read until its type is known.
"""

import errno
import os
import posixpath
import stat
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from agent.runtime.oci.rootfs import open_without_symlinks
from shoal.common.sparse_files import data_ranges

_CHUNK = 1 << 24
_TRIES = 3
_REWRITE_SECONDS = 0.02
"""A file that is empty and this new may have been truncated by a program that rewrites it."""
_GONE = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


class Entry(NamedTuple):
    """A file of a layer. `link` reaches it until the walk continues.

    Attributes:
        path: as the container sees it.
    """

    path: str
    status: os.stat_result
    descriptor: int

    @property
    def link(self) -> str:
        return f"/proc/self/fd/{self.descriptor}"

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.status.st_mode)

    @property
    def is_file(self) -> bool:
        return stat.S_ISREG(self.status.st_mode)


def walk(
    top: Path, stop: threading.Event, skips: Callable[[str], bool] = lambda _: False
) -> Iterator[Entry]:
    """Yield what is below `top`, shallow paths first, until `stop` is set.

    It leaves out the directories for whose paths `skips` is true.
    """
    waiting = deque(["/"])
    while waiting and not stop.is_set():
        directory = waiting.popleft()
        for name in names_in(top, directory):
            path = posixpath.join(directory, name)
            with opened(top, path) as entry:
                if stop.is_set():
                    return
                if entry is not None and not (entry.is_directory and skips(path)):
                    waiting += [path] if entry.is_directory else []
                    yield entry


def names_in(top: Path, directory: str) -> list[str]:
    """Return each name once, although a directory that is changing may list it twice."""
    with opened(top, directory) as entry:
        return sorted(set(os.listdir(entry.link))) if entry and entry.is_directory else []


@contextmanager
def opened(top: Path, path: str) -> Iterator[Entry | None]:
    """Yield the file at a container's path; None if there is none, or only behind a symlink."""
    try:
        descriptor = open_without_symlinks(top, f".{path}", os.O_PATH | os.O_NOFOLLOW)
    except OSError as error:
        if error.errno not in _GONE:
            raise
        yield None
        return
    try:
        yield Entry(path, os.fstat(descriptor), descriptor)
    finally:
        os.close(descriptor)


def status_of(top: Path, path: str) -> os.stat_result | None:
    with opened(top, path) as entry:
        return entry.status if entry is not None else None


@contextmanager
def reading(entry: Entry) -> Iterator[int]:
    """Open a regular file. Without O_NONBLOCK, a lease of the container would delay that."""
    descriptor = os.open(entry.link, os.O_RDONLY | os.O_NONBLOCK)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def copy_entries(entries: Iterator[Entry], target: Path, stop: threading.Event) -> None:
    """Copy the entries of a `walk` into an empty directory that no container can reach.

    The copy keeps owners, times, hard links, holes, and the overlay's whiteouts and attributes.
    """
    directories: list[tuple[str, os.stat_result]] = []
    linked: dict[int, str] = {}
    for entry in entries:
        copy, status = f"{target}{entry.path}", entry.status
        if entry.is_directory:
            os.mkdir(copy)
            directories.append((copy, status))
        elif status.st_nlink > 1 and linked.setdefault(status.st_ino, copy) != copy:
            os.link(linked[status.st_ino], copy, follow_symlinks=False)
            continue
        elif entry.is_file:
            with open(copy, "xb", buffering=0) as file:
                status = copy_content(entry, file.fileno(), stop)
        elif stat.S_ISLNK(status.st_mode):
            os.symlink(os.readlink("", dir_fd=entry.descriptor), copy)
        else:
            os.mknod(copy, status.st_mode, status.st_rdev)
        os.chown(copy, status.st_uid, status.st_gid, follow_symlinks=False)
        if not stat.S_ISLNK(status.st_mode):
            os.chmod(copy, stat.S_IMODE(status.st_mode))
            _copy_attributes(entry, copy)
        _set_times(copy, status)
    for copy, status in directories:
        _set_times(copy, status)


def copy_content(entry: Entry, copy: int, stop: threading.Event) -> os.stat_result:
    """Copy a regular file, and again if it changed meanwhile. Return its status before that."""
    status = entry.status
    with reading(entry) as file:
        for _ in range(_TRIES):
            status = os.fstat(file)
            age = (time.time_ns() - status.st_ctime_ns) / 10**9
            if not status.st_size and 0 <= age < _REWRITE_SECONDS:
                time.sleep(_REWRITE_SECONDS)
            _copy_blocks(file, copy, status.st_size, stop)
            now = os.fstat(file)
            if (now.st_ctime_ns, now.st_size) == (status.st_ctime_ns, status.st_size):
                break
    return status


def _copy_blocks(file: int, copy: int, size: int, stop: threading.Event) -> None:
    if os.fstat(copy).st_size:
        os.ftruncate(copy, 0)
    for offset, end in data_ranges(file, 0, size):
        os.lseek(copy, offset, os.SEEK_SET)
        while offset < end and not stop.is_set():
            offset += os.sendfile(copy, file, offset, min(end - offset, _CHUNK)) or size
        if stop.is_set():
            break
    os.ftruncate(copy, size)


def _copy_attributes(entry: Entry, copy: str) -> None:
    for name in os.listxattr(entry.link):
        try:
            os.setxattr(copy, name, os.getxattr(entry.link, name))
        except OSError as error:
            if error.errno != errno.ENODATA:  # it was removed meanwhile
                raise


def _set_times(copy: str, status: os.stat_result) -> None:
    os.utime(copy, ns=(status.st_atime_ns, status.st_mtime_ns), follow_symlinks=False)
