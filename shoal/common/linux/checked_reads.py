"""Reads files that may be damaged: empty, zeroed, cut, garbage, unreadable or of another type.

Blocking. `shoal.common.host.damaged_files` sets such files aside and reports them.
"""

import contextlib
import errno
import os
import shutil
import stat
from collections.abc import Callable
from pathlib import Path

import msgspec

from shoal.model.errors import ClusterError, FailedPrecondition

_NOT_THE_FILES_FAULT = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOMEM})


class DamagedFile(FailedPrecondition):
    """A file exists, but its content cannot be used. `cause` is a clause: "it is empty"."""

    def __init__(self, path: Path, cause: str) -> None:
        super().__init__(f"{path} is damaged: {cause}")
        self.path = path
        self.cause = cause


def read_checked[T](file: Path, parse: Callable[[bytes], T], limit: int = -1) -> T:
    """Return what `parse` makes of a file, or of its first `limit` bytes.

    `parse` rejects content with ValueError or a ClusterError.

    Raises:
        DamagedFile: the disk cannot read it, it is no regular file, or `parse` rejects it.
        FileNotFoundError: it does not exist.
        OSError: this process lacks memory, descriptors or, unless it is root, the permission.
    """
    try:
        # O_NONBLOCK, because opening a FIFO would wait for a writer.
        handle = os.open(file, os.O_RDONLY | os.O_NONBLOCK)
        try:
            if not stat.S_ISREG(os.fstat(handle).st_mode):
                raise DamagedFile(file, "it is not a regular file")
            with open(handle, "rb", closefd=False) as source:
                content = source.read(limit)
        finally:
            os.close(handle)
    except OSError as error:
        if isinstance(error, FileNotFoundError) and os.path.islink(file):
            raise DamagedFile(file, "it is a link to nothing") from error
        if not is_damage(error):
            raise
        raise DamagedFile(file, f"it cannot be read ({error.strerror})") from error
    return parse_checked(file, content, parse)


def read_json[T](file: Path, kind: type[T]) -> T:
    """Return a JSON file's content as `kind`; raises as `read_checked` does."""
    return read_checked(file, lambda content: msgspec.json.decode(content, type=kind))


def check_start(file: Path, start: bytes = b"") -> None:
    """Raise DamagedFile unless a large file is missing, empty or begins with `start`."""

    def check(content: bytes) -> None:
        if not start.startswith(content[: len(start)]):
            raise ValueError("it begins with other bytes")

    with contextlib.suppress(FileNotFoundError):
        read_checked(file, check, len(start) + 1)


def parse_checked[T](file: Path, content: bytes, parse: Callable[[bytes], T]) -> T:
    """Parse the content of `file`; DamagedFile if `parse` rejects it."""
    try:
        parsed = parse(content)
    except (ValueError, msgspec.MsgspecError, ClusterError) as error:
        if not content:
            cause = "it is empty"
        elif not content.strip(b"\0"):
            cause = "it contains only zeros"
        else:
            cause = f"its content is invalid ({str(error)[:200]})"
        raise DamagedFile(file, cause) from error
    is_struct = isinstance(parsed, msgspec.Struct)
    if is_struct and content.strip() == b"{}" != msgspec.json.encode(parsed):
        raise DamagedFile(file, "it has no fields")  # their defaults were never written
    return parsed


def is_damage(error: OSError) -> bool:
    """Whether an error of reading a file shows that the file is damaged."""
    if isinstance(error, PermissionError):
        return os.geteuid() == 0
    return not isinstance(error, FileNotFoundError) and error.errno not in _NOT_THE_FILES_FAULT


def delete_damaged(path: Path) -> None:
    """Delete a file, or the directory that is in its place. Idempotent."""
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def spare_of(file: Path) -> Path:
    """Return where a file's spare copy is, if it has one."""
    return file.with_name(f"{file.name}.spare")
