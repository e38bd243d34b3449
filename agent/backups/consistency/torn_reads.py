"""Remembers why a volume's last read was torn, for the next one."""

from pathlib import Path

import msgspec

from shoal.common.clock import monotonic

_REMEMBERED_SECONDS = 600


class TornRead(msgspec.Struct, frozen=True):
    """Why the last `reads` reads were torn. The first began at `since_ns`.

    Files were renamed in the directories `frozen`, so the next read holds them in place.
    """

    reason: str
    reads: int
    since_ns: int
    rewritten: frozenset[str]
    at: float
    may_repeat: bool = False
    frozen: tuple[str, ...] = ()


class TornReads:
    """The volumes whose last read was torn a short while ago."""

    def __init__(self) -> None:
        self._reads: dict[Path, TornRead] = {}

    def of(self, volume: Path) -> TornRead | None:
        oldest = monotonic() - _REMEMBERED_SECONDS
        self._reads = {path: kept for path, kept in self._reads.items() if kept.at > oldest}
        return self._reads.get(volume)

    def take(self, volume: Path) -> TornRead | None:
        torn_read = self.of(volume)
        self._reads.pop(volume, None)
        return torn_read

    def add(self, volume: Path, torn_read: TornRead) -> None:
        self._reads[volume] = torn_read
