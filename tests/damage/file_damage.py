"""The ways in which tests damage a file. Each keeps the file's path and mode."""

import os
import random
import shutil
from collections.abc import Callable
from pathlib import Path


def empty(file: Path) -> None:
    file.write_bytes(b"")


def zeroed(file: Path) -> None:
    file.write_bytes(bytes(file.stat().st_size or 16))


def cut(file: Path) -> None:
    """Keep the first half, not counting padding."""
    content = file.read_bytes().rstrip(b" \n\0")
    file.write_bytes(content[: len(content) // 2])


def garbage(file: Path) -> None:
    file.write_bytes(random.Random(file.name).randbytes(max(file.stat().st_size, 16)))


def unreadable(file: Path) -> None:
    """Make reading fail with EIO, also for root: address 0 of a process is unmapped."""
    file.unlink()
    file.symlink_to("/proc/self/mem")


def directory(file: Path) -> None:
    """Put a directory in the file's place, as a file system check can."""
    file.unlink()
    file.mkdir()


def missing(file: Path) -> None:
    """A file system check has moved the file to lost+found."""
    file.unlink()


def dangling(file: Path) -> None:
    file.unlink()
    file.symlink_to("nothing/there")


def _replaced_by(content: bytes) -> Callable[[Path], None]:
    return lambda file: file.write_bytes(content)


DAMAGES: dict[str, Callable[[Path], None]] = {
    damage.__name__: damage for damage in (empty, zeroed, cut, garbage, unreadable)
}
"""The five ways, by name."""
ALL_DAMAGES = {**DAMAGES, "directory": directory}
RECORD_DAMAGES = {
    **ALL_DAMAGES,
    "dangling": dangling,
    "null": _replaced_by(b"null"),
    "list": _replaced_by(b"[]"),
    "object": _replaced_by(b"{}"),
}
"""Also valid JSON of the wrong shape."""


def put_back(file: Path, content: bytes, mode: int = 0o600) -> None:
    """Undo any of the damages."""
    if file.is_dir() and not file.is_symlink():
        shutil.rmtree(file)
    file.unlink(missing_ok=True)
    file.write_bytes(content)
    os.chmod(file, mode)
