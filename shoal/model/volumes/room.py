"""Compares the size of a copy with the room on a disk, for dry runs and refusals. Pure.

Only a copy that is certain not to fit is refused. Any other one runs under the node's guard
(`agent/disk/room_guard.py`), which stops it before the disk is full.
"""

from collections.abc import Iterable
from enum import Enum, auto

from msgspec import Struct

from shoal.model.errors import ResourceExhausted
from shoal.model.formats.json_names import FullJSON
from shoal.model.formats.units import format_size

FREE_SOME_SPACE = "Free some space, and try again"
_LOADED_FACTOR = 2
"""A loaded dump also has indexes and a log."""


class DiskRoom(FullJSON, frozen=True, kw_only=True):
    """What is free on the file system that would get a copy.

    Attributes:
        free: bytes, of which a copy must leave `reserve` to others.
        usable_files: the inodes that a copy may take; None if they are not limited.
        may_compress: data may take less room there than its size.
    """

    free: int
    reserve: int = 0
    usable_files: int | None = None
    may_compress: bool = False

    @property
    def usable(self) -> int:
        return max(self.free - self.reserve, 0)


class CopySize(FullJSON, frozen=True, kw_only=True):
    """The room that a copy takes.

    Attributes:
        expected: an estimate in bytes; None if there is none.
        least: the bytes that it is certain to take, unless the disk compresses them.
        files: the inodes that it is certain to take.
    """

    expected: int | None = None
    least: int = 0
    files: int = 0


def restored_size(size: int | None, *, is_dump: bool) -> CopySize:
    """Return the estimate for a snapshot of `size` bytes; they include holes and hard links."""
    return CopySize(expected=size * (_LOADED_FACTOR if is_dump else 1) if size else None)


def total_size(sizes: Iterable[CopySize]) -> CopySize:
    """Return the size of copies that are on one disk at the same time."""
    parts = list(sizes)
    known = [part.expected for part in parts if part.expected is not None]
    return CopySize(
        expected=sum(known) if len(known) == len(parts) else None,
        least=sum(part.least for part in parts),
        files=sum(part.files for part in parts),
    )


class Fit(Enum):
    """Whether a copy fits on a disk."""

    LIKELY = auto()
    UNKNOWN = auto()
    DOUBTFUL = auto()
    IMPOSSIBLE = auto()


class Comparison(Struct, frozen=True):
    """A verdict, and a sentence with its figures; that is empty if the disk is unknown."""

    fit: Fit
    text: str = ""

    def check(self, way: str) -> None:
        """Refuse a copy that cannot fit. `way` is a sentence that says what to do instead."""
        if self.fit is Fit.IMPOSSIBLE:
            raise ResourceExhausted(f"{self.text}. {way}")


def compare(subject: str, size: CopySize, node: str, disk: DiskRoom | None) -> Comparison:
    """Judge `subject`, such as "a copy of volume db", on the disk of the node with that name.

    `node` is empty on the node itself. `disk` is None if the node could not be asked.
    """
    if disk is None:
        return Comparison(Fit.UNKNOWN)
    place = f"the disk of {node}" if node else "the node's disk"
    free = f"{format_size(disk.free)} free"
    kept = f"{free}, of which {format_size(disk.reserve)} must stay free"
    if disk.usable_files is not None and size.files > disk.usable_files:
        return Comparison(
            Fit.IMPOSSIBLE,
            f"{place} has no room for {subject}: it needs {size.files} inodes, and the disk has"
            f" {disk.usable_files} to spare",
        )
    if not disk.usable or (size.least > disk.usable and not disk.may_compress):
        needs = f"it needs at least {format_size(size.least)}, and " if size.least else ""
        return Comparison(
            Fit.IMPOSSIBLE, f"{place} has no room for {subject}: {needs}the disk has {kept}"
        )
    guard = "Shoal stops the copy before the disk is full"
    if size.expected is None:
        return Comparison(
            Fit.UNKNOWN,
            f"the room that {subject} needs is unknown, and {place} has {free}: {guard}",
        )
    needs = f"{subject} needs about {format_size(size.expected)} of room"
    if size.expected > disk.usable:
        return Comparison(
            Fit.DOUBTFUL, f"{needs}, but {place} has only {kept}. If it does not fit, {guard}"
        )
    return Comparison(Fit.LIKELY, f"{needs}, and {place} has {free}")
