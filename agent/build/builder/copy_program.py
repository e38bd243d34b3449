"""A program that writes what `copy_plan` has decided: as files, as archives, or as both.

It reads each file once, and hashes an archive while it writes it. It gets the sources as open
file descriptors and follows no symbolic link in them. It confines itself to the directory that
it writes to, and imports everything first, so that it never loads code from an image.

    python -I -S copy_program.py '{"root": DIRECTORY}' < ORDER

The order, in the format of `marshal`, is a descriptor for each item number and a list of jobs.
A job is a directory, an archive (either may be empty), and the fields of `Member` for each
member. The last line on stderr is a JSON object: `{"digests": [[DIFF_ID, BLOB], ...]}`, or an
error as `{"error": CLASS_IN_SHOAL_MODEL_ERRORS, "message": ...}`.
"""

import contextlib
import errno
import json
import marshal
import os
import shutil
import stat
import sys
import tarfile
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple, NoReturn

from agent.disk.confinement import confine
from agent.disk.layer_writer import LayerWriter
from shoal.common.sparse_files import PAGE, SparseWriter, is_sparse, read_chunks
from shoal.common.tar.headers import END_OF_ARCHIVE, plain_file_header

_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_FILE: Final = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOATIME | os.O_CLOEXEC
_NEW_FILE: Final = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
_CHUNK: Final = 1 << 18
_TAR_TYPES: Final = {
    stat.S_IFREG: tarfile.REGTYPE,
    stat.S_IFDIR: tarfile.DIRTYPE,
    stat.S_IFLNK: tarfile.SYMTYPE,
    stat.S_IFIFO: tarfile.FIFOTYPE,
}


class Member(NamedTuple):
    """The fields of `copy_plan.Member` that this program needs."""

    path: str
    mode: int
    uid: int
    gid: int
    modified: int
    size: int
    content: bytes
    item: int
    source: str
    attributes: tuple[tuple[str, bytes], ...]
    link: str


class Sources:
    """Opens the sources of regular files; `items` has the descriptor of each item's own."""

    def __init__(self, items: Mapping[int, int]) -> None:
        self._items = items
        self._place = (-1, "")
        self._directory = os.open("/", _DIRECTORY)

    def open(self, member: Member) -> int:
        if not member.source:
            return os.dup(self._items[member.item])
        parent, _, name = member.source.rpartition("/")
        if (member.item, parent) != self._place:
            self._change_to(os.dup(self._items[member.item]))
            for part in filter(None, parent.split("/")):
                self._change_to(os.open(part, _DIRECTORY, dir_fd=self._directory))
            self._place = (member.item, parent)
        return os.open(name, _FILE, dir_fd=self._directory)

    def _change_to(self, directory: int) -> None:
        os.close(self._directory)
        self._directory = directory


class Archive:
    """A tar file that is hashed as it is written."""

    def __init__(self, path: str) -> None:
        self._file = _create(path, 0o600)
        self._writer = LayerWriter(self._file, is_compressed=True)
        self.write = self._writer.write

    def add_header(self, member: Member) -> None:
        path, mode, uid, gid, modified, size, content, _, _, attributes, link = member
        is_plain = stat.S_ISREG(mode) and not (link or attributes)
        if not (header := is_plain and plain_file_header(path, mode, uid, gid, size, modified)):
            info = tarfile.TarInfo(path)
            info.type = tarfile.LNKTYPE if link else _TAR_TYPES[stat.S_IFMT(mode)]
            info.mode, info.uid, info.gid, info.mtime = mode, uid, gid, modified
            info.size = 0 if link else size
            info.linkname = os.fsdecode(content) if info.issym() else link
            info.pax_headers = {f"SCHILY.xattr.{n}": os.fsdecode(v) for n, v in attributes}
            header = info.tobuf(tarfile.PAX_FORMAT)
        self.write(self._padding(tarfile.BLOCKSIZE) + header)

    def finish(self) -> tuple[str, str]:
        """End the archive, and return its diff id and the digest of its file."""
        self.write(self._padding(tarfile.BLOCKSIZE) + END_OF_ARCHIVE)
        self.write(self._padding(tarfile.RECORDSIZE))
        self._writer.finish()
        os.close(self._file)
        return self._writer.diff_id, self._writer.blob

    def _padding(self, block: int) -> bytes:
        return bytes(-self._writer.size % block)


class Writer:
    """Writes members below `directory`, unless that is empty, and to `archive`, if any."""

    def __init__(self, sources: Sources, directory: str, archive: Archive | None) -> None:
        self._sources = sources
        self._directory = directory
        self._archive = archive
        self._directories: list[Member] = []

    def add(self, member: Member) -> None:
        path = f"{self._directory}/{member.path}"
        if self._archive is not None:
            self._archive.add_header(member)
        if stat.S_ISREG(member.mode) and not member.link:
            file = _create(path, member.mode & 0o777) if self._directory else None
            if member.size:
                self._copy_content(member, file)
            if file is not None:
                _set_attributes(file, member)
                os.close(file)
        elif self._directory:
            self._add_other(path, member)

    def finish(self) -> None:
        """Set the attributes of directories, last, because new entries change their times."""
        for member in self._directories:
            _set_attributes(f"{self._directory}/{member.path}", member)

    def _copy_content(self, member: Member, file: int | None) -> None:
        source = self._sources.open(member)
        has_holes = member.size > PAGE and is_sparse(os.fstat(source))
        writer = None if file is None else SparseWriter(file, PAGE if has_holes else _CHUNK)
        skips_holes = has_holes and self._archive is None
        for at, chunk in read_chunks(source, member.size, _CHUNK, skips_holes=skips_holes):
            if len(chunk) < min(_CHUNK, member.size - at):
                raise OSError(errno.EIO, "its source has become shorter", member.path)
            if self._archive is not None:
                self._archive.write(chunk)
            if writer is not None:
                writer.offset = at
                writer.write(chunk)
        if writer is not None:
            writer.offset = member.size
            writer.finish()
        os.close(source)

    def _add_other(self, path: str, member: Member) -> None:
        if stat.S_ISDIR(member.mode):
            if not _remove_existing(path, keeps_directory=True):
                os.mkdir(path, 0o700)
            self._directories.append(member)
            return
        _remove_existing(path)
        if member.link:
            os.link(f"{self._directory}/{member.link}", path, follow_symlinks=False)
        elif stat.S_ISLNK(member.mode):
            os.symlink(member.content, path)
            os.lchown(path, member.uid, member.gid)
            os.utime(path, (member.modified, member.modified), follow_symlinks=False)
        else:
            os.mkfifo(path, 0o600)
            _set_attributes(path, member)


def _create(path: str, mode: int) -> int:
    try:
        return os.open(path, _NEW_FILE, mode)
    except FileExistsError:
        _remove_existing(path)
        return os.open(path, _NEW_FILE, mode)


def _remove_existing(path: str, *, keeps_directory: bool = False) -> bool:
    """Remove what is at a path; return whether a directory was kept."""
    with contextlib.suppress(FileNotFoundError):
        if not stat.S_ISDIR(os.lstat(path).st_mode):
            os.unlink(path)
        elif keeps_directory:
            return True
        else:
            shutil.rmtree(path)
    return False


def _set_attributes(file: int | str, member: Member) -> None:
    """The owner comes first, because `chown` clears set-user-ID bits and capabilities."""
    status = os.stat(file)
    if status.st_uid != member.uid or status.st_gid != member.gid:
        os.chown(file, member.uid, member.gid)
    if status.st_mode != member.mode:
        os.chmod(file, stat.S_IMODE(member.mode))
    for name, value in member.attributes:
        os.setxattr(file, name, value)
    os.utime(file, (member.modified, member.modified))


def _run_job(
    sources: Sources, directory: str, file: str, members: Sequence[Any]
) -> tuple[str, str]:
    """Write members; return the digests of their archive, if there is one."""
    archive = Archive(file) if file else None
    if directory:
        os.makedirs(directory, 0o755, exist_ok=True)
    writer = Writer(sources, directory, archive)
    for fields in members:
        writer.add(Member._make(fields))
    writer.finish()
    return archive.finish() if archive is not None else ("", "")


def _failure_of(error: OSError | ValueError) -> dict[str, str]:
    if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
        message = f"no space left on this host: {error.strerror}"
        return {"error": "ResourceExhausted", "message": message}
    return {"error": "InvalidArgument", "message": f"it cannot be placed: {error}"}


def main() -> NoReturn:
    """Chroot, run the jobs, and write the result as JSON.

    Exits with `os._exit`, because exit handlers might need files outside the new root. That
    also closes what an error has left open.
    """
    items, jobs = marshal.loads(sys.stdin.buffer.read())  # noqa: S302 - the agent wrote it
    outcome: dict[str, Any]
    os.umask(0)
    try:
        confine(json.loads(sys.argv[1])["root"])
        sources = Sources(items)
        outcome = {"digests": [_run_job(sources, *job) for job in jobs]}
    except (OSError, ValueError) as error:
        outcome = _failure_of(error)
    sys.stderr.write(json.dumps(outcome, ensure_ascii=True) + "\n")
    sys.stderr.flush()
    os._exit(3 if "error" in outcome else 0)


if __name__ == "__main__":
    main()
