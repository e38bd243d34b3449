"""Tells the items that `restic backup --json` could not read from those that have vanished."""

import os
import stat
import time
from pathlib import Path

import msgspec

from shoal.common.aio.copy_watch import in_watched_thread

_GONE = (": no such file or directory", ": not a directory", " levels of symbolic links")
_RETYPED = ("changed type", "type changed")
_UNCLEAR = ": invalid argument"
"""The result of reading a link that was replaced, but also of a faulty file system."""
_NO_REASON = "restic gave no reason"
_TICK_NS = 10_000_000
"""The clock of file times can be so far behind."""


class _Cause(msgspec.Struct, frozen=True):
    """restic 0.14 gives an error number, or nothing, as for a directory; later ones a text."""

    number: int = msgspec.field(default=0, name="Err")
    message: str = ""


class _ItemError(msgspec.Struct, frozen=True):
    during: str
    item: str
    error: _Cause


class ReadErrors:
    """Examines each error of one backup of `volume` when restic reports it.

    Attributes:
        count: the items that restic has left out, for whatever reason.
        unread: the first of them that has not vanished, with the cause; empty without one.
    """

    def __init__(self, volume: Path) -> None:
        self._directory = volume.parent
        self._began_ns = time.time_ns() - _TICK_NS
        self.count = 0
        self.unread = ""

    async def examine(self, line: bytes) -> None:
        try:
            found = msgspec.json.decode(line[line.find(b"{") :], type=_ItemError)
        except msgspec.MsgspecError:  # another kind of message
            return
        if found.during != "archival":
            return
        self.count += 1
        if not self.unread and (cause := await self._cause_of(found)):
            self.unread = f"{self._directory / found.item} ({cause})"

    async def _cause_of(self, found: _ItemError) -> str:
        """Return why an item was not read; "" if it was deleted or replaced."""
        number, path = found.error.number, self._directory / found.item
        text = f": {os.strerror(number).lower()}" if number else found.error.message
        without_name = text.replace(path.name, "")
        if text.endswith(_GONE) or any(words in without_name for words in _RETYPED):
            return ""
        cause = text.removeprefix(": ") or _NO_REASON
        # restic's JSON garbles a name that is not UTF-8, so that item cannot be looked up.
        if (text and not text.endswith(_UNCLEAR)) or "\N{REPLACEMENT CHARACTER}" in found.item:
            return cause
        try:
            return "" if await in_watched_thread(self._was_replaced, path) else cause
        except FileNotFoundError, NotADirectoryError:
            return ""
        except OSError as error:
            return (error.strerror or cause).lower()

    def _was_replaced(self, path: Path) -> bool:
        """Whether another item has taken this path during the backup. Raise if it is faulty."""
        directory = self._directory
        for name in path.parent.relative_to(directory).parts:
            if (directory := directory / name).is_symlink():
                return True
        status = path.lstat()
        if stat.S_ISDIR(status.st_mode):
            with os.scandir(path) as entries:
                for _ in entries:
                    continue
        return min(status.st_ctime_ns, directory.lstat().st_ctime_ns) >= self._began_ns
