"""Makes restored files sparse again, for restic 0.14, which writes all zeros. Blocking."""

import errno
import os
import stat
from pathlib import Path

from shoal.common.linux import libc
from shoal.common.sparse_files import is_zeros

_BLOCK = 256 << 10
_SAMPLE = 512
_CAPABILITIES = "security.capability"


def punch_holes(directory: Path) -> None:
    """Free the long runs of zeros in all files of a directory that nobody else uses."""
    directories = [str(directory)]
    while directories:
        with os.scandir(directories.pop()) as entries:
            for entry in entries:
                found = entry.stat(follow_symlinks=False)
                if stat.S_ISDIR(found.st_mode):
                    directories.append(entry.path)
                elif stat.S_ISREG(found.st_mode) and found.st_size >= _BLOCK:
                    _punch(entry.path, found)


def _punch(path: str, found: os.stat_result) -> None:
    if _CAPABILITIES in os.listxattr(path):  # the kernel would drop them
        return
    descriptor = os.open(path, os.O_RDWR | os.O_NOFOLLOW)
    try:
        for offset in range(0, found.st_size - _BLOCK + 1, _BLOCK):
            is_likely = is_zeros(os.pread(descriptor, _SAMPLE, offset))
            if is_likely and is_zeros(os.pread(descriptor, _BLOCK, offset)):
                libc.punch_hole(descriptor, offset, _BLOCK)
        os.utime(descriptor, ns=(found.st_atime_ns, found.st_mtime_ns))
    except OSError as error:
        if error.errno != errno.EOPNOTSUPP:
            raise
    finally:
        os.close(descriptor)
