"""Finds the changes of a new image that an already filled volume hides. Blocking.

It reads the images' layers without mounting them, and follows no symlink in them. A file in a
layer that both images have is not read at all.
"""

import os
import posixpath
import stat
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime
from itertools import islice
from pathlib import Path, PurePosixPath
from typing import BinaryIO, NamedTuple

from agent.disk.merged_directories import directory_in, listing
from agent.images.image import ImageConfig
from agent.runtime.oci.rootfs import open_inside
from agent.volumes.seeding.entries import ROOT, child_of
from shoal.common.clock import monotonic
from shoal.common.sparse_files import same_content
from shoal.model.api.node_checks.hidden_files import HiddenFileNames, HiddenFilesQuery
from shoal.model.apps.files.sent_files import is_text
from shoal.model.volumes.database_files import Databases
from shoal.model.volumes.refresh_commands import refreshes, script_names

_SAMPLE = 2000
"""How many names of a volume are searched for a database, nearest to its root first."""
_MOST_FILES = 4
_MOST_WITNESSES = 20
"""How many files of the old image must show that the app copies them at its start."""
_MOST_SCRIPTS, _SCRIPT_BYTES = 40, 32 << 10
_PROGRAM_DIRECTORIES = ("/usr/local/bin", "/usr/bin", "/bin")


class ImageChange(NamedTuple):
    """The layers of two images, topmost first. `old` is empty if that image is unknown."""

    old: Sequence[Path]
    new: Sequence[Path]
    config: ImageConfig


class VolumeFiles(NamedTuple):
    """A volume's directory."""

    root: Path
    created_at: datetime


def find_hidden(
    query: HiddenFilesQuery, change: ImageChange, volume: VolumeFiles | None, seconds: float
) -> HiddenFileNames:
    """Answer a query; without `volume`, from the images alone.

    Raises:
        TimeoutError: files that differ in size or time were not compared within `seconds`.
    """
    declared = (PurePosixPath("/", path) for path in change.config.volumes or ())
    if query.is_of_image and PurePosixPath(query.target) not in declared:
        return HiddenFileNames()
    search = _Search(query, change, volume, seconds)
    names = list(islice(search.hidden(), _MOST_FILES))
    return HiddenFileNames(
        names=tuple(name.encode(errors="replace").decode() for name in names),
        is_compared=volume is not None,
        is_refreshed=bool(names)
        and (search.was_refreshed(names) or _has_refreshing_script(query, change)),
    )


class _Search:
    def __init__(
        self,
        query: HiddenFilesQuery,
        change: ImageChange,
        volume: VolumeFiles | None,
        seconds: float,
    ) -> None:
        self._query = query
        self._volume = volume
        self._deadline = monotonic() + seconds
        self._has_old_image = bool(change.old)
        self._old = self._files(change.old)
        self._new = self._files(change.new)

    def hidden(self) -> Iterator[str]:
        """Yield the changed files that the volume has in another state, except a database's."""
        old, new, volume = self._old, self._new, self._volume
        names = [name for name in {*old, *new} if old.get(name) != new.get(name)]
        if not names or not (volume or self._has_old_image):
            return
        sample = (
            list(islice(_names(volume.root, self._query.subpath), _SAMPLE)) if volume else []
        )
        if volume and not sample:  # the new image will fill it
            return
        databases = Databases({*old, *new, *sample})
        names.sort(key=lambda name: (_look_alike(old.get(name), new.get(name)), name))
        for name in names:
            if databases.owns(name):
                continue
            if any(PurePosixPath(name).is_relative_to(path) for path in self._query.covered):
                continue
            try:
                is_hidden = self._is_hidden(name)
            except TimeoutError:
                if _look_alike(old.get(name), new.get(name)):
                    return
                raise
            if is_hidden:
                yield name

    def _is_hidden(self, name: str) -> bool:
        self._check_time()
        old, new = self._old.get(name), self._new.get(name)
        if old is None and new is not None and not new.stat().st_size:  # such as .gitkeep
            return False
        if new is None and self._query.after_refresh:
            return False
        with ExitStack() as files:
            before = files.enter_context(old.open("rb")) if old else None
            after = files.enter_context(new.open("rb")) if new else None
            if self._are_equal(before, after):
                return False
            if self._volume is None:
                return True
            present = files.enter_context(self._in_volume(self._volume, name))
            if self._are_equal(present, after):
                return False
            if present is None:
                return self._has_old_image
            # A file that is older than the volume came from an image.
            if os.fstat(present.fileno()).st_mtime < self._volume.created_at.timestamp():
                return True
            if self._query.after_refresh:
                return self._are_equal(present, before)
            return self._has_old_image

    def was_refreshed(self, hidden: Sequence[str]) -> bool:
        """Whether the present tasks have written the old image's files to the volume again.

        A fill keeps the files' modification times. A `chown` changes only their ctime.
        """
        volume, since = self._volume, self._query.since
        witnesses = [name for name in hidden if name in self._old]
        witnesses = witnesses or sorted(self._old)[:_MOST_WITNESSES]
        if volume is None or since is None or not witnesses:
            return False
        for name in witnesses:
            with self._in_volume(volume, name) as present, self._old[name].open("rb") as old:
                modified = os.fstat(present.fileno()).st_mtime if present else 0
                is_copy = modified >= since.timestamp()
                if not is_copy or modified == self._old[name].stat().st_mtime:
                    return False
                if not self._are_equal(present, old):
                    return False
        return True

    @contextmanager
    def _in_volume(self, volume: VolumeFiles, name: str) -> Iterator[BinaryIO | None]:
        with _regular_file(volume.root, f"{self._query.subpath}/{name}") as file:
            yield file

    def _are_equal(self, one: BinaryIO | None, other: BinaryIO | None) -> bool:
        if one is None or other is None:
            return one is other
        return same_content(one.fileno(), other.fileno(), self._check_time)

    def _files(self, layers: Sequence[Path]) -> dict[str, Path]:
        """Return the mount's regular files, each in the layer that provides it."""
        found, waiting = {}, [(ROOT, directory_in(layers, self._query.target))]
        while waiting:
            self._check_time()
            parent, sources = waiting.pop()
            files, directories, _ = listing(sources)
            found.update({child_of(parent, name): path for name, path in files.items()})
            waiting += [(child_of(parent, name), at) for name, at in directories.items()]
        return found

    def _check_time(self) -> None:
        if monotonic() > self._deadline:
            raise TimeoutError


def _has_refreshing_script(query: HiddenFilesQuery, change: ImageChange) -> bool:
    """Whether the image's command, or a script that a command names, copies the files."""
    config = change.config
    defaults = " ".join(
        (
            *((config.entrypoint or ()) if query.uses_entrypoint else ()),
            *((config.cmd or ()) if query.uses_cmd else ()),
        )
    )
    scripts = [defaults]
    for name in (*script_names(defaults), *query.programs)[:_MOST_SCRIPTS]:
        on_path = () if "/" in name else _PROGRAM_DIRECTORIES
        for start in (config.working_dir or "/", *on_path):
            directory, base = posixpath.split(posixpath.normpath(posixpath.join(start, name)))
            if file := listing(directory_in(change.new, directory)).files.get(base):
                with file.open("rb") as opened:
                    content = opened.read(_SCRIPT_BYTES)
                scripts += [content.decode(errors="replace")] if is_text(content) else []
    return any(refreshes(script, query.written_at) for script in scripts)


def _look_alike(one: Path | None, other: Path | None) -> bool:
    """Whether two files have the same size and time. They are compared last."""
    if one is None or other is None:
        return False
    first, second = one.lstat(), other.lstat()
    return (first.st_size, first.st_mtime_ns) == (second.st_size, second.st_mtime_ns)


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
