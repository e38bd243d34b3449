"""Reserves disk space for the growth of etcd's database file.

etcd stops if its file cannot grow by a page, and then nothing can be deleted from the cluster
to free space. So blocks past the end of the file are preallocated (fallocate(2) without
changing the size), where containers cannot take them. etcd does the same for its log.
"""

import asyncio
import ctypes
import errno
import os
from pathlib import Path

import structlog

from shoal.common.linux import libc

_log = structlog.get_logger(__name__)

RESERVE_BYTES = 32 << 20
CHECK_SECONDS = 60.0
_FILE = "data/member/snap/db"
_KEEP_SIZE = 1
_LEAST_FREE_RESERVES = 4
"""No space is reserved if the disk has less than this many times the reserve left."""


async def keep_disk_reserve(directory: Path) -> float:
    """Controller: renew the disk reserve of etcd's database, which defragmentation drops."""
    await asyncio.to_thread(reserve, directory / _FILE)
    return CHECK_SECONDS


def reserve(file: Path) -> None:
    """Preallocate space past the end of a file, if the disk allows it."""
    try:
        descriptor = os.open(file, os.O_RDWR | os.O_CLOEXEC)
    except FileNotFoundError:
        return  # etcd is just creating it, or this manager is leaving
    try:
        file_status, disk = os.fstat(descriptor), os.fstatvfs(descriptor)
        if disk.f_bavail * disk.f_frsize < _LEAST_FREE_RESERVES * RESERVE_BYTES:
            return
        begin, length = ctypes.c_int64(file_status.st_size), ctypes.c_int64(RESERVE_BYTES)
        if libc.LIBC.fallocate64(descriptor, _KEEP_SIZE, begin, length) != 0:
            reason = ctypes.get_errno()
            if reason not in (errno.EOPNOTSUPP, errno.ENOSPC, errno.EDQUOT):
                _log.warning("no disk space reserved for the store", reason=os.strerror(reason))
    finally:
        os.close(descriptor)
