"""When a file's ctime proves that the file has not changed. Blocking."""

import contextlib
import os

from shoal.common.linux import libc

_STAMPING = {0xEF53: "ext4", 0x58465342: "xfs", 0x9123683E: "btrfs"}
"""The file systems that set the ctime at the first write through `mmap` to a clean page."""


def stamps_mapped_writes(descriptor: int) -> bool:
    """Whether `settle` works on a file's file system. On tmpfs, for example, it does not."""
    return libc.file_system_type(descriptor) in _STAMPING


def settle(descriptor: int) -> None:
    """Make sure that each write that a later read of the file misses changes its ctime.

    A write sets the ctime before its data arrives; looking for data takes the inode's lock, and
    so waits for it. A write through `mmap` sets the ctime only if its page was clean.
    """
    with contextlib.suppress(OSError):  # the file has no data
        os.lseek(descriptor, 0, os.SEEK_DATA)
    libc.write_back(descriptor)
