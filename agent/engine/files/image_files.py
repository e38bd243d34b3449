"""Tells whether a container's file equals any file of its image. Blocking.

An image can have very many files, so they are listed only when needed, and a part at a time.
"""

import os
import posixpath
import threading
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

from agent.engine.files.layer_files import Entry, opened, reading
from shoal.common.sparse_files import same_content

_MAX_FILES, _MAX_PATH_LENGTH = 500_000, 1000
"""These bound the memory. A copy of a further file counts as data."""
_RECENT_LISTINGS = 16
_SECONDS = 0.3


class _Place(NamedTuple):
    layer: Path
    path: str


class _Listing(NamedTuple):
    """A directory's subdirectories, and the names of its files by their size."""

    directories: list[_Place]
    names: dict[int, list[str]]


class OutOfTime(Exception):
    """The answer needs more time than one search has."""


class Allowance:
    """The time that one search may spend on its image. A command may be waiting for it."""

    def __init__(self) -> None:
        self._left = _SECONDS
        self._since = 0.0

    @contextmanager
    def spending(self) -> Iterator[None]:
        self._since = time.perf_counter()
        try:
            self.check()
            yield
        finally:
            self._left -= time.perf_counter() - self._since

    def check(self) -> None:
        if time.perf_counter() - self._since >= self._left:
            raise OutOfTime


class ImageFiles:
    """The files of one image, whose `layers` are given topmost first.

    Attributes:
        listed: how many entries have been listed so far.
    """

    def __init__(self, layers: Sequence[Path]) -> None:
        self.layers = layers
        self.listed = 0
        self._unlisted = deque(_Place(layer, "/") for layer in layers)
        self._places: dict[int, list[_Place]] = {}
        self._recent_listing = lru_cache(_RECENT_LISTINGS)(_listing_of)
        self._lock = threading.Lock()

    def has_content(self, file: Entry, allowance: Allowance) -> bool:
        """Whether any file of the image equals this one.

        Raises:
            OutOfTime: a later call goes on with the listing.
        """
        with self._lock:
            return self._find(file, allowance)

    def _find(self, file: Entry, allowance: Allowance) -> bool:
        compared = 0
        while True:
            for place in self._places.get(file.status.st_size, [])[compared:]:
                compared += 1
                if self._is_in(place, file, allowance):
                    return True
            if not self._unlisted or self.listed >= _MAX_FILES:
                return False
            allowance.check()
            self._list(self._unlisted.popleft())

    def _list(self, place: _Place) -> None:
        """Note a directory under the size of each of its files."""
        listing = _listing_of(place)
        self._unlisted += listing.directories
        self.listed += len(listing.directories) + sum(map(len, listing.names.values()))
        for size in listing.names:
            self._places.setdefault(size, []).append(place)

    def _is_in(self, place: _Place, file: Entry, allowance: Allowance) -> bool:
        own_name = posixpath.basename(file.path)
        names = self._recent_listing(place).names.get(file.status.st_size, [])
        for name in sorted(names, key=lambda name: name != own_name):
            allowance.check()
            with opened(place.layer, posixpath.join(place.path, name)) as other:
                if other is not None and _are_equal(file, other, allowance):
                    return True
        return False


def _listing_of(place: _Place) -> _Listing:
    listing = _Listing([], {})
    with opened(place.layer, place.path) as directory:
        if directory is None or len(place.path) > _MAX_PATH_LENGTH:
            return listing
        with os.scandir(directory.link) as entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    path = posixpath.join(place.path, entry.name)
                    listing.directories.append(_Place(place.layer, path))
                elif entry.is_file(follow_symlinks=False):
                    size = entry.stat(follow_symlinks=False).st_size
                    listing.names.setdefault(size, []).append(entry.name)
    return listing


def _are_equal(first: Entry, second: Entry, allowance: Allowance) -> bool:
    with reading(first) as one, reading(second) as other:
        return same_content(one, other, allowance.check)
