"""Finds the changes of a new image that an already filled volume hides. Blocking.

It reads the images' layers without mounting them, and follows no symlink in them. A file in a
layer that both images have is not read at all.
"""

import os
import stat
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from itertools import islice
from pathlib import Path, PurePosixPath
from typing import BinaryIO

from agent.disk.overlay_attributes import OPAQUE
from agent.runtime.oci.rootfs import open_inside
from agent.volumes.seeding.entries import ROOT, child_of
from shoal.common.clock import monotonic
from shoal.model.volumes.database_files import SINGLE_FILE_SUFFIXES, Databases

_CHUNK = 1 << 18
_SAMPLE = 2000
"""How many names of a volume are searched for a database, nearest to its root first."""


class HiddenFiles:
    """Compares one directory of two images, each given as its layers with the topmost first.

    The search ends after `seconds`, with what it has found by then.
    """

    def __init__(
        self, old: Sequence[Path], new: Sequence[Path], directory: str, seconds: float
    ) -> None:
        self._old, self._new, self._directory = old, new, directory
        self._deadline = monotonic() + seconds

    def in_volume(self, volume: Path, subpath: str, covered: Sequence[str]) -> Iterator[str]:
        """Yield the changed files that the volume has in another state, except a database's.

        `covered` are paths in the directory at which the container has other mounts.
        """
        old, new = self._files(self._old), self._files(self._new)
        names = [name for name in {*old, *new} if old.get(name) != new.get(name)]
        if not names:
            return
        databases = Databases({*old, *new, *islice(_names(volume, subpath), _SAMPLE)})
        names.sort(key=lambda name: (_look_alike(old.get(name), new.get(name)), name))
        for name in names:
            if monotonic() > self._deadline:
                return
            if name.endswith(SINGLE_FILE_SUFFIXES) or databases.containing(name) is not None:
                continue
            if any(PurePosixPath(name).is_relative_to(path) for path in covered):
                continue
            with ExitStack() as files:
                before, after = (
                    files.enter_context(path.open("rb")) if path else None
                    for path in (old.get(name), new.get(name))
                )
                if self._are_equal(before, after):
                    continue
                with _regular_file(volume, f"{subpath}/{name}") as present:
                    is_hidden = not self._are_equal(present, after)
            if is_hidden:
                yield name

    def _are_equal(self, one: BinaryIO | None, other: BinaryIO | None) -> bool:
        """Whether nothing shows a difference before the deadline."""
        if one is None or other is None:
            return one is other
        if os.fstat(one.fileno()).st_size != os.fstat(other.fileno()).st_size:
            return False
        one.seek(0)
        other.seek(0)
        while monotonic() < self._deadline and (chunk := one.read(_CHUNK)):
            if chunk != other.read(_CHUNK):
                return False
        return True

    def _files(self, layers: Sequence[Path]) -> dict[str, Path]:
        """Return the directory's regular files, each in the layer that provides it."""
        for part in PurePosixPath("/", self._directory).parts[1:]:
            layers = _merged(layers)[1].get(part, ())
        found, waiting = {}, [(ROOT, layers)]
        while waiting:
            if monotonic() > self._deadline:
                raise TimeoutError  # a part of the files would look like a change
            parent, sources = waiting.pop()
            files, directories = _merged(sources)
            found.update({child_of(parent, name): path for name, path in files.items()})
            waiting += [(child_of(parent, name), at) for name, at in directories.items()]
        return found


def _merged(sources: Sequence[Path]) -> tuple[dict[str, Path], dict[str, list[Path]]]:
    """Return the regular files and the subdirectories of a directory, as overlayfs does."""
    files, directories, decided = {}, dict[str, list[Path]](), set[str]()
    for source in sources:
        with os.scandir(source) as entries:
            for entry in (entry for entry in entries if entry.name not in decided):
                if entry.is_dir(follow_symlinks=False):
                    directories.setdefault(entry.name, []).append(source / entry.name)
                    if not _is_opaque(entry.path):
                        continue
                elif entry.is_file(follow_symlinks=False) and entry.name not in directories:
                    files[entry.name] = source / entry.name
                decided.add(entry.name)
    return files, directories


def _look_alike(one: Path | None, other: Path | None) -> bool:
    """Whether two files have the same size and time. They are compared last."""
    if one is None or other is None:
        return False
    first, second = one.lstat(), other.lstat()
    return (first.st_size, first.st_mtime_ns) == (second.st_size, second.st_mtime_ns)


def _is_opaque(directory: str) -> bool:
    try:
        return os.getxattr(directory, OPAQUE, follow_symlinks=False) == b"y"
    except OSError:
        return False


def _names(volume: Path, subpath: str) -> Iterator[str]:
    waiting = deque([ROOT])
    while waiting:
        parent = waiting.popleft()
        with suppress(OSError), ExitStack() as opened:  # the app may remove it meanwhile
            directory = open_inside(volume, f"{subpath}/{parent}", os.O_RDONLY | os.O_DIRECTORY)
            opened.callback(os.close, directory)
            for entry in opened.enter_context(os.scandir(directory)):
                yield (name := child_of(parent, entry.name))
                if entry.is_dir(follow_symlinks=False):
                    waiting.append(name)


@contextmanager
def _regular_file(volume: Path, path: str) -> Iterator[BinaryIO | None]:
    try:
        descriptor = open_inside(volume, path, os.O_RDONLY | os.O_NONBLOCK)
    except OSError:
        yield None
        return
    try:
        if stat.S_ISREG(os.fstat(descriptor).st_mode):
            with open(descriptor, "rb", closefd=False) as file:
                yield file
        else:
            yield None
    finally:
        os.close(descriptor)
