"""Hashes and copies a file that may be changing, without reading its holes. Blocking."""

import errno
import fcntl
import hashlib
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from agent.runtime.oci.rootfs import open_without_symlinks
from shoal.common.sparse_files import data_offsets, is_zeros, write_all

_CHUNK = 1 << 20
_FICLONE = 0x40049409
_OUT_OF_REACH = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENAMETOOLONG)


class Stopped(Exception):
    """Ends a thread whose result nobody waits for."""


@contextmanager
def opened(volume: Path, path: str, status: os.stat_result) -> Iterator[int | None]:
    """Yield a descriptor of a regular file; None if the path no longer has the same file."""
    try:
        held = open_without_symlinks(volume, path, os.O_PATH)
    except OSError as error:
        if error.errno not in _OUT_OF_REACH:
            raise
        yield None
        return
    try:
        link = f"/proc/self/fd/{held}"
        if not os.path.samestat(os.fstat(held), status) or not os.path.isfile(link):
            yield None
            return
        with open(link, "rb", buffering=0) as file:
            yield file.fileno()
    finally:
        os.close(held)


def digest_of(file: int, size: int, stop: threading.Event) -> bytes:
    """Return a digest of a file's first `size` bytes."""
    digest = hashlib.sha256()
    for offset in _offsets((file,), size, stop):
        chunk = os.pread(file, min(_CHUNK, size - offset), offset)
        if not is_zeros(chunk):  # a hole that was only allocated is no change
            digest.update(offset.to_bytes(8))
            digest.update(chunk)
    return digest.digest()


def update_copy(file: int, copy: int, stop: threading.Event) -> bool:
    """Write the parts of `copy` that differ from `file`. Return whether there were any."""
    size = os.fstat(file).st_size
    has_changed = size != os.fstat(copy).st_size
    os.ftruncate(copy, size)
    for offset in _offsets((file, copy), size, stop):
        chunk = os.pread(file, min(_CHUNK, size - offset), offset)
        if chunk != os.pread(copy, _CHUNK, offset):
            has_changed = True
            write_all(copy, chunk, offset)
    return has_changed


def clone(file: int, copy: int) -> bool:
    """Let `copy` share all blocks of `file`, if the file system can do that."""
    with suppress(OSError):
        os.ftruncate(copy, min(os.fstat(copy).st_size, os.fstat(file).st_size))
        fcntl.ioctl(copy, _FICLONE, file)
        return True
    return False


def _offsets(files: tuple[int, ...], size: int, stop: threading.Event) -> Iterator[int]:
    for offset in data_offsets(files, size, _CHUNK):
        if stop.is_set():
            raise Stopped
        yield offset
