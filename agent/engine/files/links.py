"""Creates the links of an archive, as a part of `copy_program`.

If tarfile cannot create a link, it searches the archive for the target. That uses up a stream,
and drops the link and all later members without an error.
"""

import errno
import os
import posixpath
import shutil
import stat
import tarfile
from contextlib import suppress
from typing import Final

_NOT_LINKABLE: Final = (errno.EXDEV, errno.EMLINK, errno.EPERM, errno.ENOTSUP)


class MissingTarget(Exception):
    """A hard link names no existing file."""


def create_link(archive: tarfile.TarFile, member: tarfile.TarInfo) -> None:
    """Create a symlink or a hard link where nothing is, and any missing directory above it."""
    parent = posixpath.dirname(member.name)
    if parent and not os.path.exists(parent):
        os.makedirs(parent)
    if member.issym():
        os.symlink(member.linkname, member.name)
    else:
        _link_or_copy(member.linkname, member.name)
    with suppress(tarfile.ExtractError):  # a file server may refuse, which tarfile accepts
        if member.issym():
            archive.chown(member, member.name, numeric_owner=True)
        elif not os.path.islink(member.name):
            archive.chown(member, member.name, numeric_owner=True)
            archive.chmod(member, member.name)
            archive.utime(member, member.name)


def _link_or_copy(target: str, name: str) -> None:
    """Copy the file if it is on another mount, or if the file system has no hard links."""
    if not os.path.lexists(target):
        raise MissingTarget(
            f"the hard link {name!r} points to {target!r}, which does not exist"
        )
    try:
        os.link(target, name, follow_symlinks=False)
    except OSError as error:
        if error.errno not in _NOT_LINKABLE or not stat.S_ISREG(os.lstat(target).st_mode):
            raise
        with open(target, "rb") as original, open(name, "xb", opener=_open_private) as copy:
            try:
                shutil.copyfileobj(original, copy)
                copy.flush()
            except OSError:
                os.unlink(name)
                raise


def _open_private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)
