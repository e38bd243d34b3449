"""Keeps files' digests on disk, so that builds read each version of a file once. Blocking.

Directories are named by their path from the root of the tree, such as `/a/b`; the root is "".
Names are stored as bytes, because they need not be UTF-8.
"""

import contextlib
import os
import zlib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import override

import msgspec
import structlog

from agent.disk.tree_removal import remove_path
from agent.images.on_disk.layers import digests_file
from shoal.common.linux.checked_reads import DamagedFile, read_checked

_log = structlog.get_logger(__name__)
_CHECKSUM = 4


class KnownFile(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A regular file, as in `files.Entry`. `is_linked`: it may have other names."""

    mode: int
    record: bytes
    modified: int
    size: int
    is_linked: bool


class _Directory(msgspec.Struct, frozen=True, array_like=True):
    """The regular files of a directory, with None for unread ones, and its subdirectories."""

    files: dict[bytes, KnownFile | None] = {}
    directories: set[bytes] = set()


class _DigestFile:
    """The directories of one tree, each decoded at its first use.

    The file is neither synced nor locked. After a power cut or concurrent writes its checksum
    is wrong, and nothing is known.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self.is_changed = False
        self.directories: dict[bytes, _Directory | msgspec.Raw] = {}
        try:
            content = memoryview(read_checked(path, bytes))
        except FileNotFoundError:
            return
        except DamagedFile as damage:
            _log.warning("damaged file is rebuilt", path=str(path), reason=damage.cause)
            with contextlib.suppress(OSError):  # on a read-only disk, saving fails anyway
                remove_path(path)
            return
        if content[_CHECKSUM:] and content[:_CHECKSUM] == _checksum(content[_CHECKSUM:]):
            stored = msgspec.msgpack.decode(content[_CHECKSUM:], type=dict[bytes, msgspec.Raw])
            self.directories.update(stored)

    def get(self, directory: bytes) -> _Directory | None:
        found = self.directories.get(directory)
        if isinstance(found, msgspec.Raw):
            found = self.directories[directory] = msgspec.msgpack.decode(found, type=_Directory)
        return found

    def save(self) -> None:
        if self.is_changed:
            content = msgspec.msgpack.encode(self.directories)
            self._path.write_bytes(_checksum(content) + content)


def _checksum(content: bytes | memoryview) -> bytes:
    return zlib.crc32(content).to_bytes(_CHECKSUM)


class KnownFiles:
    """The digests of a tree's regular files. This base class keeps none."""

    def files_in(self, directory: bytes) -> Mapping[bytes, KnownFile | None]:
        """Return what is known about the files in a directory, by name."""
        del directory
        return {}

    def add(self, directory: bytes, name: bytes, file: KnownFile) -> None:
        """Remember a file that was read."""

    def save(self) -> None:
        """Store the changes."""

    def try_to_save(self) -> None:
        """Store added files if the disk has room. Otherwise a later build reads them again."""
        try:
            self.save()
        except OSError as error:
            _log.warning("failed to store the digests of files", reason=str(error))


class ContextDigests(KnownFiles):
    """The digests of a context's copy. Whoever changes the copy must `forget` what changes."""

    def __init__(self, file: Path) -> None:
        self._file = _DigestFile(file)

    @override
    def files_in(self, directory: bytes) -> Mapping[bytes, KnownFile | None]:
        found = self._file.get(directory)
        return found.files if found else {}

    @override
    def add(self, directory: bytes, name: bytes, file: KnownFile) -> None:
        if (found := self._file.get(directory)) is None:
            found = self._file.directories[directory] = _Directory()
        found.files[name] = file
        self._file.is_changed = True

    def forget(self, directory: bytes, name: bytes) -> None:
        """Forget a file, or a directory and the files directly in it."""
        self._file.directories.pop(b"%b/%b" % (directory, name), None)
        if found := self._file.get(directory):
            found.files.pop(name, None)
        self._file.is_changed = True

    @override
    def save(self) -> None:
        self._file.save()


class LayerDigests(KnownFiles):
    """The digests of an image's files, kept with the layers (topmost first) that have them.

    The mounted image decides which files exist. One that does is from the topmost layer that
    has a file at its path, so whiteouts and opaque directories play no part here.
    """

    def __init__(self, layers: Sequence[Path]) -> None:
        self._files = {layer: _DigestFile(digests_file(layer)) for layer in layers}
        self._listed: dict[bytes, dict[Path, _Directory]] = {}

    @override
    def files_in(self, directory: bytes) -> Mapping[bytes, KnownFile | None]:
        found: dict[bytes, KnownFile | None] = {}
        for listed in reversed(self._in_layers(directory).values()):
            found |= listed.files
        return found

    @override
    def add(self, directory: bytes, name: bytes, file: KnownFile) -> None:
        for layer, listed in self._in_layers(directory).items():
            if name in listed.files:
                listed.files[name] = file
                self._files[layer].is_changed = True
                return

    @override
    def save(self) -> None:
        for file in self._files.values():
            file.save()

    def _in_layers(self, directory: bytes) -> dict[Path, _Directory]:
        """Return a directory in each layer that has it, without following symbolic links."""
        if not self._listed:
            self._listed[b""] = {layer: self._list(layer, b"") for layer in self._files}
        missing, path = [], directory
        while path not in self._listed:
            missing.append(path)
            path = path.rpartition(b"/")[0]
        for path in reversed(missing):
            parent, _, name = path.rpartition(b"/")
            self._listed[path] = {
                layer: self._list(layer, path)
                for layer, above in self._listed[parent].items()
                if name in above.directories
            }
        return self._listed[directory]

    def _list(self, layer: Path, directory: bytes) -> _Directory:
        file = self._files[layer]
        if (found := file.get(directory)) is None:
            found = file.directories[directory] = _list_directory(layer, directory)
            file.is_changed = True
        return found


def _list_directory(layer: Path, directory: bytes) -> _Directory:
    root = os.open(layer, os.O_PATH)
    try:  # relative to the layer, because the whole path may be too long
        descriptor = os.open(b"." + directory, os.O_DIRECTORY | os.O_NOATIME, dir_fd=root)
    finally:
        os.close(root)
    found = _Directory()
    try:
        with os.scandir(descriptor) as entries:
            for entry in entries:
                if entry.is_file(follow_symlinks=False):
                    found.files[os.fsencode(entry.name)] = None
                elif entry.is_dir(follow_symlinks=False):
                    found.directories.add(os.fsencode(entry.name))
    finally:
        os.close(descriptor)
    return found
