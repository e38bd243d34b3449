"""Tells whether an anonymous volume has files that no image has put there. Blocking.

A file is known by its path, size and modification time, so `chown -R` and new empty directories
are no writes. What an earlier look has found is stored beside the volume, because the next task
may have another image.
"""

import hashlib
import os
import re
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import NamedTuple

import msgspec

from agent.runtime.oci import rootfs
from agent.volumes.records import Volume
from shoal.common.linux.synced_files import replace_file
from shoal.model.volumes.written_volumes import is_temporary_name

_FILE_NAME = "content.json"
_RUNTIME_SUFFIXES = (".pid", ".lock")
_REDIS_SNAPSHOT = re.compile(r"dump\.rdb|temp-[\d.]+\.rdb")


class Content(msgspec.Struct, frozen=True, kw_only=True):
    """What a look has found: a write, or else the number and digest of the image's files."""

    is_written: bool = False
    files: int = 0
    digest: str = ""


class Look(NamedTuple):
    """The result of `look`; `directories` begin at the top, and `seconds` is processor time."""

    content: Content
    directories: list[Path]
    seconds: float


class Mounted(NamedTuple):
    """How a container mounts the volume.

    Attributes:
        root: the container's root file system, without its mounts.
        mount_points: the paths of all its mounts, for which the runtime creates empty files.
        keeps_snapshots: tells whether a snapshot of Redis counts.
    """

    root: Path
    destination: str
    mount_points: Collection[str]
    keeps_snapshots: Callable[[], bool]


class _File(NamedTuple):
    path: str
    size: int
    modified: int


def read_content(volume: Volume) -> Content | None:
    """Return what was stored. Without it, `look` compares with the image alone."""
    try:
        return msgspec.json.decode(_file_of(volume).read_bytes(), type=Content)
    except OSError, msgspec.MsgspecError:
        return None


def write_content(volume: Volume, content: Content) -> None:
    replace_file(_file_of(volume), msgspec.json.encode(content), sync="content")


def look(volume: Volume, mounted: Mounted, known: Content | None) -> Look:
    """Compare a volume with `known`, and then with the image. Ends at the first write."""
    began, directories = time.thread_time(), list[Path]()
    files = (
        file
        for file in _files(Path(volume.mountpoint), directories)
        if _may_be_data(file, mounted)
    )
    first = list(islice(files, known.files + 1 if known else 1))
    if known is None or _content(first) != known:
        known = _compare(volume, mounted, first, files)
    return Look(known, directories, time.thread_time() - began)


def _compare(
    volume: Volume, mounted: Mounted, first: list[_File], rest: Iterator[_File]
) -> Content:
    """A file that is older than its volume may be from an earlier version of the image."""
    image = _image_files(mounted) if first else {}
    created, seeded = volume.created_at.timestamp() * 1e9, []
    for files in (first, rest):
        for file in files:
            original = image.get(file.path)
            if original is None or (file != original and file.modified >= created):
                return Content(is_written=True)
            seeded.append(file)
    return _content(seeded)


def _image_files(mounted: Mounted) -> dict[str, _File]:
    try:
        top = rootfs.open_inside(mounted.root, mounted.destination, os.O_PATH | os.O_DIRECTORY)
    except FileNotFoundError, NotADirectoryError:
        return {}
    try:
        return {file.path: file for file in _files(Path(f"/proc/self/fd/{top}"), [])}
    finally:
        os.close(top)


def _files(top: Path, directories: list[Path]) -> Iterator[_File]:
    """Yield files and links outside of temporary directories, which go into `directories`."""
    waiting = deque([""])
    while waiting:
        parent = waiting.popleft()
        directories.append(top / parent)
        with suppress(FileNotFoundError, NotADirectoryError), os.scandir(top / parent) as found:
            for entry in found:
                if entry.is_dir(follow_symlinks=False):
                    if not is_temporary_name(entry.name):
                        waiting.append(f"{parent}{entry.name}/")
                elif entry.is_symlink() or entry.is_file(follow_symlinks=False):
                    with suppress(FileNotFoundError):
                        status = entry.stat(follow_symlinks=False)
                        yield _File(parent + entry.name, status.st_size, status.st_mtime_ns)


def _may_be_data(file: _File, mounted: Mounted) -> bool:
    if _REDIS_SNAPSHOT.fullmatch(file.path):
        return mounted.keeps_snapshots()
    if file.size == 0 and f"{mounted.destination}/{file.path}" in mounted.mount_points:
        return False
    return not file.path.endswith(_RUNTIME_SUFFIXES)


def _content(files: Iterable[_File]) -> Content:
    listing = sorted(files)
    digest = hashlib.sha256(ascii([tuple(file) for file in listing]).encode())
    return Content(files=len(listing), digest=digest.hexdigest())


def _file_of(volume: Volume) -> Path:
    return Path(volume.mountpoint).with_name(_FILE_NAME)
