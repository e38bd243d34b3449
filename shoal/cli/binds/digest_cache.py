"""Remembers the digest of a large bind, so that a deploy without changes reads no file.

The digest holds while a scan finds the same entries. They include the ctime, which changes with
each write and which no program can set. A missing or damaged cache only costs time. Blocking.
"""

import hashlib
import marshal
import os
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from msgspec.structs import astuple

from shoal import __version__
from shoal.cli.binds.archive import Ownership
from shoal.cli.binds.entries import Entry, Source
from shoal.common.linux.synced_files import replace_file

_MIN_ENTRIES, _MIN_BYTES = 1000, 32 << 20
"""A bind below both is read in a moment."""
_MAX_CACHED = 500
_SETTLED_NS = 100_000_000
"""Two writes within one tick of the kernel's clock leave the same ctime."""
_COARSE_NS = 10_000_000
"""FAT, exFAT and SFTP count in such steps or larger ones, and have no real ctime."""
_BATCH = 1000
_MARSHAL_VERSION = 2
"""Later versions encode equal values differently, depending on their reference counts."""


class CachedDigest:
    """The cache's file for one part of a bind. Create it before the part's files are read."""

    def __init__(
        self, source: Source, part: str, entries: Sequence[Entry], ownership: Ownership
    ) -> None:
        self._directory = _cache_directory()
        key = repr((source.label, str(source.path), part, astuple(ownership)))
        self._file = self._directory / hashlib.sha256(key.encode()).hexdigest()
        self._listing = ""
        if _is_large(entries) and _has_reliable_times(entries) and _is_own(self._directory):
            self._listing = _listing_digest(source, entries)

    def load(self) -> str | None:
        """Return the digest that was saved for the same entries."""
        if not self._listing:
            return None
        try:
            listing, _, digest = self._file.read_text("ascii", "replace").partition(" ")
        except OSError:
            return None
        return digest if listing == self._listing else None

    def save(self, digest: str) -> None:
        if not self._listing:
            return
        with suppress(OSError):  # the home directory may be read-only or full
            self._directory.mkdir(0o700, parents=True, exist_ok=True)
            replace_file(self._file, f"{self._listing} {digest}".encode(), sync="none")
            files = sorted(self._directory.iterdir(), key=os.path.getmtime)
            for oldest in files[:-_MAX_CACHED]:
                oldest.unlink()


def _cache_directory() -> Path:
    base = os.environ.get("XDG_CACHE_HOME", "")
    return Path(base if base.startswith("/") else os.path.expanduser("~/.cache"), "shoal/binds")


def _is_own(directory: Path) -> bool:
    """Under `sudo -E`, root must neither trust the user's cache nor leave its files there."""
    for path in (directory, *directory.parents):
        with suppress(OSError):
            return directory.is_absolute() and path.stat().st_uid == os.geteuid()
    return False


def _is_large(entries: Sequence[Entry]) -> bool:
    return len(entries) >= _MIN_ENTRIES or sum(entry.size for entry in entries) >= _MIN_BYTES


def _has_reliable_times(entries: Sequence[Entry]) -> bool:
    """Whether any later write will change a ctime.

    A few files have a round time by chance, so the directories stand for their file systems.
    """
    times = [entry.ctime_ns for entry in entries]
    if max(times) > time.time_ns() - _SETTLED_NS:
        return False
    coarse = [e for e in entries if not e.ctime_ns % _COARSE_NS and not e.is_placeholder]
    read = (entry for entry in entries if not entry.is_placeholder)
    return not any(entry.is_directory for entry in coarse) and next(read, None) not in coarse


def _listing_digest(source: Source, entries: Sequence[Entry]) -> str:
    """Hash the entries, and which directory has them; "" if that is gone.

    A rename below the source changes the time of a directory among the entries.
    """
    try:
        top = source.path.lstat()
    except OSError:
        return ""
    digest = hashlib.sha256(f"{__version__} {top.st_dev} {top.st_ino}".encode())
    for start in range(0, len(entries), _BATCH):
        batch = list(map(astuple, entries[start : start + _BATCH]))
        digest.update(marshal.dumps(batch, _MARSHAL_VERSION))
    return digest.hexdigest()
