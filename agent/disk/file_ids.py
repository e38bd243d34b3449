"""Tells the files of a volume apart. Imports no library, because isolated programs use it."""

import os


def file_id(status: os.stat_result) -> int:
    """Return a number above 0 that only a file's hard links share with it.

    The inode number is not enough: each file system and each Btrfs subvolume has its own.
    """
    return status.st_dev << 64 | status.st_ino
