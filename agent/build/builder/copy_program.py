"""A program that writes what `copy_plan` has decided: as files, as archives, or as both.

It reads each file once, and hashes an archive while it writes it. It gets the sources as open
file descriptors and follows no symbolic link in them. It confines itself to the directory that
it writes to, and imports everything first, so that it never loads code from an image.

    python -I -S -X utf8 copy_program.py '{"root": DIRECTORY}' < ORDER

The order, in the format of `marshal`, is a descriptor for each item number and a list of jobs.
A job is a directory, an archive (either may be empty), and the fields of `Member` for each
member. The last line on stderr is a JSON object: `{"digests": [...]}` of the archives, or an
error as `{"error": CLASS_IN_SHOAL_MODEL_ERRORS, "message": ...}`.
"""

import contextlib
import errno
import hashlib
import json
import marshal
import os
import shutil
import stat
import sys
import tarfile
from collections import namedtuple
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NoReturn

from agent.disk.confinement import confine
from agent.disk.tar_headers import plain_file_header

_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_FILE: Final = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOATIME | os.O_CLOEXEC
_NEW_FILE: Final = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
_CHUNK: Final = 1 << 18
_ZEROS: Final = bytes(_CHUNK)
KEPT_ATTRIBUTES: Final = ("user.", "security.capability")
_DROPPED_ATTRIBUTES: Final = "user.overlay."
_TAR_TYPES: Final = {
    stat.S_IFREG: tarfile.REGTYPE,
    stat.S_IFDIR: tarfile.DIRTYPE,
    stat.S_IFLNK: tarfile.SYMTYPE,
    stat.S_IFIFO: tarfile.FIFOTYPE,
}

Member = namedtuple("Member", "path mode uid gid modified size item source link attributes")
"""The fields of `copy_plan.Member` that this program needs."""


def kept_attributes(descriptor: int) -> dict[str, bytes]:
    """Return the extended attributes of an open file that belong into a layer."""
    return {
        name: os.getxattr(descriptor, name)
        for name in sorted(os.listxattr(descriptor))
        if name.startswith(KEPT_ATTRIBUTES) and not name.startswith(_DROPPED_ATTRIBUTES)
    }


class Sources:
    """Opens the members' sources; `items` has the descriptor of each item's own."""

    def __init__(self, items: Mapping[int, int]) -> None:
        self._items = items
        self._place = (-1, "")
        self._directory = os.open("/", _DIRECTORY)

    def open(self, member: Member) -> int:
        if not member.source:
            return os.dup(self._items[member.item])
        name = self._enter(member)
        return os.open(name, _FILE, dir_fd=self._directory)

    def link_target(self, member: Member) -> str:
        name = self._enter(member)
        return os.readlink(name, dir_fd=self._directory)

    def _enter(self, member: Member) -> str:
        """Open the directory of a member's source, and return its name in there."""
        name: str
        parent, _, name = member.source.rpartition("/")
        if (member.item, parent) != self._place:
            self._change_to(os.dup(self._items[member.item]))
            for part in filter(None, parent.split("/")):
                self._change_to(os.open(part, _DIRECTORY, dir_fd=self._directory))
            self._place = (member.item, parent)
        return name

    def _change_to(self, directory: int) -> None:
        os.close(self._directory)
        self._directory = directory


class Archive:
    """A tar file that is hashed as it is written."""

    def __init__(self, path: str) -> None:
        self._file = open(path, "xb", buffering=_CHUNK)  # noqa: SIM115 - `finish` closes it
        self._digest = hashlib.sha256()
        self._size = 0

    def add_header(self, member: Member, attributes: Mapping[str, bytes], target: str) -> None:
        """Begin a member; `target` is that of a symbolic link."""
        path, mode, uid, gid, modified, size = member[:6]
        self._pad(tarfile.BLOCKSIZE)
        is_plain = stat.S_ISREG(mode) and not (member.link or attributes)
        if is_plain and (plain := plain_file_header(path, mode, uid, gid, size, modified)):
            self.write(plain)
            return
        header = tarfile.TarInfo(path)
        header.type = tarfile.LNKTYPE if member.link else _TAR_TYPES[stat.S_IFMT(mode)]
        header.mode, header.uid, header.gid, header.mtime = mode, uid, gid, modified
        header.size, header.linkname = 0 if member.link else size, member.link or target
        header.pax_headers = {
            f"SCHILY.xattr.{name}": os.fsdecode(value) for name, value in attributes.items()
        }
        self.write(header.tobuf(tarfile.PAX_FORMAT))

    def write(self, data: bytes) -> None:
        self._digest.update(data)
        self._size += len(data)
        if data == _ZEROS:
            self._file.seek(len(data), os.SEEK_CUR)
        else:
            self._file.write(data)

    def finish(self) -> str:
        """End the archive, and return its digest."""
        self._pad(tarfile.BLOCKSIZE)
        self.write(bytes(2 * tarfile.BLOCKSIZE))
        self._pad(tarfile.RECORDSIZE)
        self._file.close()
        return f"sha256:{self._digest.hexdigest()}"

    def _pad(self, block: int) -> None:
        self.write(bytes(-self._size % block))


class Writer:
    """Writes members below `directory`, unless that is empty, and to `archive`, if any."""

    def __init__(self, sources: Sources, directory: str, archive: Archive | None) -> None:
        self._sources = sources
        self._directory = directory
        self._archive = archive
        self._directories: list[tuple[Member, dict[str, bytes]]] = []

    def add(self, member: Member) -> None:
        can_open = stat.S_ISREG(member.mode) or stat.S_ISDIR(member.mode)
        has_source = can_open and member.item >= 0
        source = self._sources.open(member) if has_source else -1
        try:
            attributes = dict(member.attributes)
            attributes |= kept_attributes(source) if has_source else {}
            target = self._sources.link_target(member) if stat.S_ISLNK(member.mode) else ""
            if self._archive is not None:
                self._archive.add_header(member, attributes, target)
            if stat.S_ISREG(member.mode) and not member.link:
                self._add_file(member, attributes, source)
            elif self._directory:
                self._add_other(member, attributes, target)
        finally:
            if has_source:
                os.close(source)

    def finish(self) -> None:
        """Set the attributes of directories, last, because new entries change their times."""
        for member, attributes in self._directories:
            _set_attributes(f"{self._directory}/{member.path}", member, attributes)

    def _add_file(self, member: Member, attributes: dict[str, bytes], source: int) -> None:
        file = _create(f"{self._directory}/{member.path}") if self._directory else None
        end = 0
        try:
            for at, chunk in _chunks(source, member, skips_holes=self._archive is None):
                if self._archive is not None:
                    self._archive.write(chunk)
                if file is not None and chunk != _ZEROS:
                    end = _write_at(file, chunk.rstrip(b"\0"), at)
            if file is not None:
                if end < member.size:  # zeros at the end of a piece were left as a hole
                    os.ftruncate(file, member.size)
                _set_attributes(file, member, attributes)
        finally:
            if file is not None:
                os.close(file)

    def _add_other(self, member: Member, attributes: dict[str, bytes], target: str) -> None:
        path = f"{self._directory}/{member.path}"
        if stat.S_ISDIR(member.mode):
            if not _remove_existing(path, keeps_directory=True):
                os.mkdir(path, 0o700)
            self._directories.append((member, attributes))
            return
        _remove_existing(path)
        if member.link:
            os.link(f"{self._directory}/{member.link}", path, follow_symlinks=False)
        elif stat.S_ISLNK(member.mode):
            os.symlink(target, path)
            os.lchown(path, member.uid, member.gid)
            os.utime(path, (member.modified, member.modified), follow_symlinks=False)
        else:
            os.mkfifo(path, 0o600)
            _set_attributes(path, member, attributes)


def _chunks(source: int, member: Member, *, skips_holes: bool) -> Iterator[tuple[int, bytes]]:
    """Yield the pieces of a file, each with its offset."""
    at = 0
    while at < member.size:
        try:
            at = os.lseek(source, at, os.SEEK_DATA) if skips_holes else at
        except OSError as error:
            if error.errno == errno.ENXIO:  # nothing but a hole is left
                return
            raise
        if not (chunk := os.pread(source, min(_CHUNK, member.size - at), at)):
            raise OSError(errno.EIO, "its source has become shorter", member.path)
        yield at, chunk
        at += len(chunk)


def _write_at(file: int, data: bytes, at: int) -> int:
    """Write all of the data, and return the offset of its end."""
    while (written := os.pwrite(file, data, at)) < len(data):
        data, at = data[written:], at + written
    return at + written


def _create(path: str) -> int:
    try:
        return os.open(path, _NEW_FILE, 0o600)
    except FileExistsError:
        _remove_existing(path)
        return os.open(path, _NEW_FILE, 0o600)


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


def _set_attributes(file: int | str, member: Member, attributes: Mapping[str, bytes]) -> None:
    """The owner comes first, because `chown` clears set-user-ID bits and capabilities."""
    os.chown(file, member.uid, member.gid)
    os.chmod(file, stat.S_IMODE(member.mode))
    for name, value in attributes.items():
        os.setxattr(file, name, value)
    os.utime(file, (member.modified, member.modified))


def _run_job(sources: Sources, directory: str, file: str, members: Sequence[Any]) -> str:
    """Write members; return the digest of their archive, if there is one."""
    archive = Archive(file) if file else None
    if directory:
        os.makedirs(directory, 0o755, exist_ok=True)
    writer = Writer(sources, directory, archive)
    for fields in members:
        writer.add(Member._make(fields))
    writer.finish()
    return archive.finish() if archive is not None else ""


def _failure_of(error: OSError | ValueError) -> dict[str, str]:
    if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
        message = f"no space left on this host: {error.strerror}"
        return {"error": "ResourceExhausted", "message": message}
    return {"error": "InvalidArgument", "message": f"it cannot be placed: {error}"}


def main() -> NoReturn:
    """Chroot, run the jobs, and write the result as JSON.

    Exits with `os._exit`, because exit handlers might need files outside the new root.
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
