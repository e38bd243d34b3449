"""A program that copies files into an image's root directory, run for each ADD or COPY.

It gets the sources as open file descriptors, and confines itself to the image's root before it
reads anything there. From then on it follows only the image's symbolic links, which cannot
escape, and never those of the sources. It imports everything first, so that it never loads code
from the image.

    python -I -S -X utf8 copy_program.py ORDER_AS_JSON

The last line on stderr is a JSON object: `{}`, or an error as
`{"error": CLASS_IN_SHOAL_MODEL_ERRORS, "message": ...}`.
"""

import contextlib
import errno
import json
import os
import posixpath
import shutil
import stat
import sys
from collections.abc import Iterator, Sequence
from typing import Any, Final, NoReturn

from agent.disk.confinement import confine

_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_FILE: Final = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOATIME | os.O_CLOEXEC
_NEW_FILE: Final = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
_CHUNK: Final = 1 << 26
_SMALL: Final = 1 << 15
_MAX_DEPTH: Final = 400
KEPT_ATTRIBUTES: Final = ("user.", "security.capability")
_SHIFTS: Final = {"u": 6, "g": 3, "o": 0}
_PERMISSIONS: Final = {
    "r": 0o444,
    "w": 0o222,
    "x": 0o111,
    "X": 0o111,
    "s": 0o6000,
    "t": 0o1000,
}


class Failure(Exception):
    """A copy error, reported to the parent process as an error class name and a message."""

    def __init__(self, kind: str, message: str) -> None:
        super().__init__(message)
        self.kind = kind


class Copier:
    """Copies files and directories.

    Args:
        owner: the owner for all files; None: each keeps its own.
        mode: the mode for all files; None: each keeps its own, with `changes` applied.
        changes: symbolic `chmod` changes; see `shoal.model.dockerfile.file_modes.ModeChange`.
        is_buildkit: follow BuildKit's rules: a file never replaces a directory, a directory
            never replaces anything else, and a copied directory keeps its mode.
    """

    def __init__(
        self,
        owner: tuple[int, int] | None,
        mode: int | None = None,
        changes: Sequence[tuple[int, str, str]] = (),
        *,
        is_buildkit: bool = False,
    ) -> None:
        self._owner = owner
        self._mode = mode
        self._changes = changes
        self._is_buildkit = is_buildkit
        self._selected: frozenset[str] | None = None
        self._hard_links: dict[tuple[int, int], tuple[int, str]] = {}

    def copy(
        self, source: int, name: str, destination: str, selected: frozenset[str] | None = None
    ) -> None:
        """Copy a file, or a directory's contents, to `destination`.

        If the destination is a directory, a file is copied into it under its own name. For a
        directory, only the `selected` paths are copied, or all if that is None.
        """
        self._selected = selected
        status = os.fstat(source)
        is_tree = stat.S_ISDIR(status.st_mode)
        target = posixpath.realpath(destination)
        if not is_tree and (destination.endswith("/") or os.path.isdir(target)):
            target = posixpath.realpath(posixpath.join(target, name))
        if is_tree:
            is_new = self._is_buildkit and bool(name) and not os.path.exists(target)
            with self._open_directory(target) as target_dir:
                self._copy_tree(source, target_dir, "")
                if is_new:
                    self._copy_attributes(source, target_dir, status)
            return
        with self._open_directory(posixpath.dirname(target)) as target_dir:
            self._copy_file(source, status, target_dir, posixpath.basename(target))

    @contextlib.contextmanager
    def _open_directory(self, path: str) -> Iterator[int]:
        """Open a directory, creating it and any missing parents."""
        target_dir = os.open("/", _DIRECTORY)
        try:
            for part in [part for part in path.split("/") if part]:
                try:
                    inner = os.open(part, _DIRECTORY, dir_fd=target_dir)
                except FileNotFoundError:
                    os.mkdir(
                        part, 0o755 if self._mode is None else self._mode, dir_fd=target_dir
                    )
                    inner = os.open(part, _DIRECTORY, dir_fd=target_dir)
                    os.fchown(inner, *(self._owner or (0, 0)))
                except OSError as error:
                    if error.errno not in (errno.ENOTDIR, errno.ELOOP):
                        raise
                    raise Failure(
                        "InvalidArgument", f"cannot copy to non-directory: {path}"
                    ) from error
                os.close(target_dir)
                target_dir = inner
            yield target_dir
        finally:
            os.close(target_dir)

    def _copy_tree(self, source: int, target_dir: int, path: str) -> None:
        """Copy a directory's contents; `path` is relative to the copied root."""
        if path.count("/") > _MAX_DEPTH:
            raise Failure("InvalidArgument", f"directories are nested over {_MAX_DEPTH} deep")
        for name in sorted(os.listdir(source)):
            if self._selected is not None and f"{path}{name}" not in self._selected:
                continue
            status = os.stat(name, dir_fd=source, follow_symlinks=False)
            if stat.S_ISDIR(status.st_mode):
                self._copy_directory(source, status, target_dir, name, path)
            elif stat.S_ISREG(status.st_mode):
                content = os.open(name, _FILE, dir_fd=source)
                try:
                    self._copy_file(content, status, target_dir, name)
                finally:
                    os.close(content)
            else:
                self._copy_special(source, status, target_dir, name)

    def _copy_directory(
        self, source: int, status: os.stat_result, target_dir: int, name: str, path: str
    ) -> None:
        if not _is_directory(target_dir, name):
            if self._is_buildkit and _exists(target_dir, name):
                raise Failure("InvalidArgument", f"cannot copy to non-directory: {path}{name}")
            _remove_existing(target_dir, name)
            os.mkdir(name, 0o700, dir_fd=target_dir)
        inner, below = os.open(name, _DIRECTORY, dir_fd=source), -1
        try:
            below = os.open(name, _DIRECTORY, dir_fd=target_dir)
            self._copy_tree(inner, below, f"{path}{name}/")
            self._copy_attributes(inner, below, status)
        finally:
            os.close(inner)
            if below >= 0:
                os.close(below)

    def _copy_file(
        self, source: int, status: os.stat_result, target_dir: int, name: str
    ) -> None:
        if not stat.S_ISREG(status.st_mode):
            raise Failure("InvalidArgument", f"{name!r} is neither a file nor a directory")
        key = (status.st_dev, status.st_ino)
        if status.st_nlink > 1 and key in self._hard_links:
            self._remove_replaced(target_dir, name)
            first, known = self._hard_links[key]
            os.link(known, name, src_dir_fd=first, dst_dir_fd=target_dir, follow_symlinks=False)
            return
        try:
            target = os.open(name, _NEW_FILE, 0o600, dir_fd=target_dir)
        except FileExistsError:
            self._remove_replaced(target_dir, name)
            target = os.open(name, _NEW_FILE, 0o600, dir_fd=target_dir)
        try:
            _copy_content(source, target, status.st_size)
            self._copy_attributes(source, target, status)
        finally:
            os.close(target)
        if status.st_nlink > 1:
            self._hard_links[key] = (os.dup(target_dir), name)

    def _copy_special(
        self, source: int, status: os.stat_result, target_dir: int, name: str
    ) -> None:
        self._remove_replaced(target_dir, name)
        if stat.S_ISLNK(status.st_mode):
            os.symlink(os.readlink(name, dir_fd=source), name, dir_fd=target_dir)
        elif stat.S_ISFIFO(status.st_mode):
            os.mkfifo(name, stat.S_IMODE(status.st_mode), dir_fd=target_dir)
        elif stat.S_ISSOCK(status.st_mode):
            return  # a socket is useless in an image
        else:
            raise Failure("InvalidArgument", f"{name!r} is a device node")
        owner = self._owner or (status.st_uid, status.st_gid)
        os.chown(name, *owner, dir_fd=target_dir, follow_symlinks=False)
        times = (status.st_atime_ns, status.st_mtime_ns)
        os.utime(name, ns=times, dir_fd=target_dir, follow_symlinks=False)

    def _remove_replaced(self, target_dir: int, name: str) -> None:
        """Remove the existing entry that a new non-directory replaces."""
        if self._is_buildkit and _is_directory(target_dir, name):
            raise Failure("InvalidArgument", f"cannot replace the directory {name!r} by a file")
        _remove_existing(target_dir, name)

    def new_mode(self, status: os.stat_result) -> int:
        mode = stat.S_IMODE(status.st_mode) if self._mode is None else self._mode
        is_executable = stat.S_ISDIR(status.st_mode) or bool(mode & 0o111)
        for affected, operator, permissions in self._changes:
            bits = affected & _permission_bits(mode, permissions, is_executable=is_executable)
            if operator == "-":
                mode &= ~bits
            else:
                mode = (mode & ~affected if operator == "=" else mode) | bits
        return mode

    def _copy_attributes(self, source: int, target: int, status: os.stat_result) -> None:
        """Copy owner, mode, extended attributes and times.

        The owner comes first, because `chown` clears set-user-ID bits and capabilities.
        """
        os.fchown(target, *(self._owner or (status.st_uid, status.st_gid)))
        os.fchmod(target, self.new_mode(status))
        for name in os.listxattr(source):
            if name.startswith(KEPT_ATTRIBUTES):
                os.setxattr(target, name, os.getxattr(source, name))
        os.utime(target, ns=(status.st_atime_ns, status.st_mtime_ns))


def _permission_bits(mode: int, permissions: str, *, is_executable: bool) -> int:
    """Return the bits for a symbolic `chmod` mode, for all classes of users."""
    bits = 0
    for letter in permissions:
        if letter in _SHIFTS:  # the permissions that a class has already
            bits |= (mode >> _SHIFTS[letter] & 0o7) * 0o111
        elif letter != "X" or is_executable:
            bits |= _PERMISSIONS[letter]
    return bits


def _copy_content(source: int, target: int, size: int) -> None:
    """Copy a file's content, preserving holes unless it is small."""
    if size <= _SMALL and os.pwrite(target, os.pread(source, size, 0), 0) == size:
        return
    at = 0
    os.ftruncate(target, size)
    while at < size:
        try:
            at = os.lseek(source, at, os.SEEK_DATA)
        except OSError as error:
            if error.errno == errno.ENXIO:  # nothing but a hole is left
                return
            raise
        end = os.lseek(source, at, os.SEEK_HOLE)
        os.lseek(source, at, os.SEEK_SET)
        os.lseek(target, at, os.SEEK_SET)
        while at < end:
            done = os.sendfile(target, source, None, min(end - at, _CHUNK))
            if not done:
                return
            at += done


def _exists(target_dir: int, name: str) -> bool:
    try:
        os.stat(name, dir_fd=target_dir, follow_symlinks=False)
    except FileNotFoundError:
        return False
    return True


def _is_directory(target_dir: int, name: str) -> bool:
    try:
        status = os.stat(name, dir_fd=target_dir, follow_symlinks=False)
    except FileNotFoundError:
        return False
    return stat.S_ISDIR(status.st_mode)


def _remove_existing(target_dir: int, name: str) -> None:
    """Remove the file or directory of that name, if there is one."""
    if _is_directory(target_dir, name):
        shutil.rmtree(name, dir_fd=target_dir)
        return
    with contextlib.suppress(FileNotFoundError):
        os.unlink(name, dir_fd=target_dir)


def _read_paths(descriptor: int) -> frozenset[str]:
    """Read NUL-terminated paths from a file."""
    with open(descriptor, "rb") as content:
        content.seek(0)
        return frozenset(map(os.fsdecode, content.read().split(b"\0")))


def _failure_of(error: OSError) -> Failure:
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return Failure("ResourceExhausted", f"no space left on this host: {error.strerror}")
    return Failure("InvalidArgument", f"it cannot be placed: {error}")


def main() -> NoReturn:
    """Chroot into the image, copy the files, and write the result as JSON.

    Exits with `os._exit`, because exit handlers might need files outside the new root.
    """
    order: dict[str, Any] = json.loads(sys.argv[1])
    outcome: dict[str, Any] = {}
    os.umask(0)
    try:
        confine(order["root"])
        copier = Copier(
            tuple(order["owner"]) if order["owner"] is not None else None,
            order["mode"],
            order["changes"],
            is_buildkit=order["is_buildkit"],
        )
        for item in order["items"]:
            selected = None if item["selected"] is None else _read_paths(item["selected"])
            copier.copy(item["source"], item["name"], item["destination"], selected)
    except Failure as failure:
        outcome = {"error": failure.kind, "message": str(failure)}
    except OSError as error:
        explained = _failure_of(error)
        outcome = {"error": explained.kind, "message": str(explained)}
    sys.stderr.write(json.dumps(outcome, ensure_ascii=True) + "\n")
    sys.stderr.flush()
    os._exit(0 if not outcome else 3)


if __name__ == "__main__":
    main()
