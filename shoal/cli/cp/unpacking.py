"""Writes a tar stream from a container or a backup to local files. Blocking.

The archive is not trusted. Each directory below the destination is opened relative to its
parent and never through a symlink, which also holds where names ignore case.
"""

import os
import posixpath
import tarfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import IO

from shoal.cli.cp.local_links import create_link
from shoal.cli.cp.paths import Destination, Place
from shoal.cli.cp.written_files import WrittenFiles, written_files
from shoal.common.error_text import escaped
from shoal.common.tar.content import write_content
from shoal.common.tar.reader import ArchiveReader, Refused
from shoal.common.tar.stream import ChunkStream, chunks_of
from shoal.model.errors import FailedPrecondition, InvalidArgument

_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_NEW_FILE = os.O_WRONLY | os.O_CREAT | os.O_EXCL
_PERMISSIONS = 0o777


def unpack(
    stream: IO[bytes],
    source: str,
    destination: Destination,
    skip: Callable[[str], None],
    count: Callable[[int], None] = lambda size: None,
) -> Place:
    """Write the archive of `source`.

    `skip` gets the names of devices and named pipes, and `count` the bytes of content.
    """
    directory, parts = destination.path, list[str]()
    try:
        with (
            ArchiveReader(ChunkStream(chunks_of(stream))) as archive,
            written_files() as written,
            ExitStack() as stack,
        ):
            members = iter(archive)
            if (member := next(members, None)) is None:
                raise InvalidArgument(f"{source} is not a file or a directory")
            if member.isdev():
                raise InvalidArgument(f"{source} is a device or a named pipe")
            place = destination.place_of(source, is_directory=member.isdir())
            tree = _Tree(place, member.name, written, count)
            stack.callback(tree.close)
            directory = place.directory
            while member is not None:
                parts = tree.parts_of(member.name)
                if member.isdev():
                    skip(member.name)
                else:
                    tree.write(parts, member, archive)
                member = next(members, None)
            tree.finish()
    except OSError as error:
        path = posixpath.join(directory, *parts)
        raise FailedPrecondition(f"cannot write {escaped(path)}: {error.strerror}") from error
    except (tarfile.TarError, Refused, ValueError, OverflowError) as error:
        reason = escaped(str(error))
        raise InvalidArgument(f"the archive of {source} is damaged: {reason}") from error
    return place


def _split(name: str) -> list[str]:
    return [part for part in name.split("/") if part not in ("", ".")]


class _Tree:
    """The files of one copy. The archive's first entry, `root`, gets the name of the place."""

    def __init__(
        self, place: Place, root: str, written: WrittenFiles, count: Callable[[int], None]
    ) -> None:
        self._place, self._root = place, _split(root)
        self._written = written
        self._count = count
        self._name = _split(place.name)
        self._temporary = f".shoal-cp-{os.urandom(8).hex()}"
        self._parent: tuple[list[str], int] | None = None

    def close(self) -> None:
        if self._parent is not None:
            os.close(self._parent[1])
            self._parent = None

    def _enter(self, parts: list[str]) -> int:
        """Open a directory, and keep it for the next entry. No entry can replace it."""
        if self._parent is None or self._parent[0] != parts:
            self.close()
            with self._opened(parts) as directory:
                self._parent = parts, os.dup(directory)
        return self._parent[1]

    def parts_of(self, name: str) -> list[str]:
        parts, depth = _split(name), len(self._root)
        if ".." in parts or parts[:depth] != self._root:
            raise InvalidArgument(f"the archive has {name!r}, which is outside of the copy")
        return self._name + parts[depth:]

    @contextmanager
    def _opened(self, parts: Sequence[str]) -> Iterator[int]:
        directory = os.open(self._place.directory, _DIRECTORY)
        try:
            for part in parts:
                parent, directory = directory, os.open(part, _DIRECTORY, dir_fd=directory)
                os.close(parent)
            yield directory
        finally:
            os.close(directory)

    def write(self, parts: list[str], member: tarfile.TarInfo, archive: ArchiveReader) -> None:
        if not parts and member.isdir():
            return
        *parents, name = parts
        parent = self._enter(parents)
        if not member.isdir():
            self._replace(parent, name, member, archive)
            return
        try:
            os.mkdir(name, 0o700, dir_fd=parent)
            self._written.add_directory(parts, member.mode & _PERMISSIONS, member.mtime)
        except FileExistsError:
            os.close(os.open(name, _DIRECTORY, dir_fd=parent))

    def _replace(
        self, parent: int, name: str, member: tarfile.TarInfo, archive: ArchiveReader
    ) -> None:
        """Replace a file only once the new one is complete."""
        if self._is_written(name, parent):
            raise FailedPrecondition(
                f"{escaped(member.name)} would replace another file of this copy, as on a"
                " disk that ignores case. Use - as the destination to get a tar archive"
            )
        new = self._temporary
        try:
            if member.issym():
                create_link(member.linkname, new, parent)
            elif member.islnk():
                self._link(member.linkname, new, parent)
            else:
                file = os.open(new, _NEW_FILE, 0o600, dir_fd=parent)
                try:
                    write_content(archive, member, file, self._count)
                    _set_metadata(file, member.mode, member.mtime)
                finally:
                    os.close(file)
            os.rename(new, name, src_dir_fd=parent, dst_dir_fd=parent)
        except BaseException:
            with suppress(FileNotFoundError):
                os.unlink(new, dir_fd=parent)
            raise
        self._written.add_file(os.lstat(name, dir_fd=parent))

    def _is_written(self, name: str, parent: int) -> bool:
        try:
            return self._written.has_file(os.lstat(name, dir_fd=parent))
        except FileNotFoundError:
            return False

    def _link(self, existing: str, name: str, parent: int) -> None:
        *parents, first = self.parts_of(existing)
        with self._opened(parents) as at:
            if not self._written.has_file(os.lstat(first, dir_fd=at)):
                raise InvalidArgument(
                    f"the archive links to {existing!r}, which is outside of the copy"
                )
            os.link(first, name, src_dir_fd=at, dst_dir_fd=parent, follow_symlinks=False)

    def finish(self) -> None:
        """Give the new directories their modes, which may forbid writing."""
        for parts, mode, mtime in self._written.directories():
            with self._opened(parts) as directory:
                _set_metadata(directory, mode, mtime)


def _set_metadata(descriptor: int, mode: int, mtime: float) -> None:
    with suppress(PermissionError):  # FAT and some shares store none
        os.utime(descriptor, (mtime, mtime))
        os.chmod(descriptor, mode & _PERMISSIONS)
