"""Fits the members of an archive to a container's existing files, as `shoal cp` asks.

Part of `copy_program`, so it runs in the container's root. Names are relative to the working
directory.
"""

import os
import posixpath
import shutil
import stat
import tarfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import IO, Any

from shoal.common.tar.content import write_content
from shoal.common.tar.reader import ArchiveReader

_BUFFER = 1 << 16
_NEW_FILE = os.O_WRONLY | os.O_CREAT | os.O_EXCL


class NotReplaceable(Exception):
    """A mount is in the way of a member. The message says what to do."""


class InPlace:
    """The rules of one copy.

    Args:
        user: the container's user and group, if it has one.
        mounts: each with `destination` and `rw`.
        hidden: the paths of secrets and configs that are not mounted here.
        spool: a file without a name, which takes the content for a mounted file until all of
            it has arrived.
        same_owner: members keep the owners and modes that they have in the archive.
    """

    def __init__(
        self,
        user: Sequence[int] | None,
        mounts: Sequence[Mapping[str, Any]],
        hidden: Sequence[str],
        spool: IO[bytes],
        *,
        same_owner: bool = False,
    ) -> None:
        self._same_owner = same_owner
        self._spool = spool
        self._user = (user[0], user[1]) if user and user[0] else None
        self._is_writable = {
            posixpath.realpath(mount["destination"]): mount["rw"] for mount in mounts
        }
        self._hidden = frozenset(map(posixpath.realpath, hidden))
        self._mounted_names = set(map(posixpath.basename, (*self._is_writable, *self._hidden)))
        self._temporary = f".shoal-cp-{os.urandom(8).hex()}"
        self._last_owner: tuple[str, tuple[int, int]] | None = None  # with its directory

    def write_if_mounted(self, archive: tarfile.TarFile, member: tarfile.TarInfo) -> bool:
        """Write into a mounted file, which cannot be replaced. Return whether it is one."""
        parent, _, name = member.name.rpartition("/")
        if name not in self._mounted_names:
            return False
        path = posixpath.join(posixpath.realpath(parent), name)
        if path in self._hidden:
            raise NotReplaceable(f"{path} is a secret or config: change its source, and deploy")
        if path not in self._is_writable or os.path.isdir(path):
            return False
        content = archive.extractfile(member) if member.isreg() else None
        if content is None or not os.path.isfile(path):
            raise NotReplaceable(
                f"{path} is a mount, so only a regular file's content can be copied into it."
                " If the source is a symlink, add -L"
            )
        if self._is_writable[path]:
            self._write(path, content)
        elif not _has_content(path, content):  # a copied directory may have it, unchanged
            raise NotReplaceable(
                f"{path} is mounted read-only: change its source and deploy, or mount it"
                " writable"
            )
        return True

    def _write(self, path: str, content: IO[bytes]) -> None:
        """Change the file only when the client is done: it may fail, or read this very file."""
        self._spool.seek(0)
        shutil.copyfileobj(content, self._spool)
        self._spool.truncate()
        self._spool.seek(0)
        if not _has_content(path, self._spool):
            self._spool.seek(0)
            with open(path, "wb") as file:
                shutil.copyfileobj(self._spool, file)

    def fit(self, member: tarfile.TarInfo) -> os.stat_result | None:
        """Give a member the owner of what it replaces, or else one that lets the app write.

        Return the status of what it replaces.
        """
        try:
            present = os.lstat(member.name)
        except FileNotFoundError:
            if not self._same_owner:
                directory = member.name.rpartition("/")[0]
                if self._last_owner is None or self._last_owner[0] != directory:
                    self._last_owner = directory, self._owner_in(directory)
                member.uid, member.gid = self._last_owner[1]
            return None
        self._last_owner = None  # the member may replace a symlink to that directory
        if not self._same_owner:
            member.uid, member.gid = present.st_uid, present.st_gid
            if member.isdir() and stat.S_ISDIR(present.st_mode):
                member.mode = stat.S_IMODE(present.st_mode)
        return present

    def replace_file(self, archive: ArchiveReader, member: tarfile.TarInfo) -> None:
        """Write a regular file, and give it its name only once it is complete."""
        parent, slash, _ = member.name.rpartition("/")
        new = parent + slash + self._temporary
        try:
            file = os.open(new, _NEW_FILE, 0o600)
        except FileNotFoundError:  # the archive lacks its directory
            os.makedirs(parent, exist_ok=True)
            file = os.open(new, _NEW_FILE, 0o600)
        try:
            try:
                write_content(archive, member, file)
                _set_metadata(file, member)
            finally:
                os.close(file)
            os.rename(new, member.name)
        except BaseException:
            with suppress(FileNotFoundError):
                os.unlink(new)
            raise

    def _owner_in(self, directory: str) -> tuple[int, int]:
        """Return the owner of new entries in a directory, which is created if it is missing.

        An app that starts as root and then changes its user has given its directories to it.
        """
        try:
            found = os.stat(directory or ".")
        except FileNotFoundError:
            if not directory or os.path.lexists(directory):  # a symlink without a target
                raise
            owner = self._owner_in(posixpath.dirname(directory))
            os.mkdir(directory)
            with suppress(PermissionError):  # a file server may refuse, which tarfile accepts
                os.chown(directory, *owner)
            found = os.stat(directory)
        return self._user or (found.st_uid, found.st_gid)


def _set_metadata(file: int, member: tarfile.TarInfo) -> None:
    """Like tarfile, accept that a file server refuses."""
    mode = member.mode
    try:
        os.chown(file, member.uid, member.gid)
    except OSError:
        mode &= ~(stat.S_ISUID | stat.S_ISGID)  # they were not meant for root
    with suppress(OSError):
        os.chmod(file, mode)
        os.utime(file, (member.mtime, member.mtime))


def _has_content(path: str, content: IO[bytes]) -> bool:
    with open(path, "rb") as file:
        while chunk := content.read(_BUFFER):
            if file.read(len(chunk)) != chunk:
                return False
        return not file.read(1)
