"""Restores large files without writing their zeros, for restic 0.14.

That restic writes every zero, so a sparse file can exceed the disk that it came from. If a
snapshot may not fit like that, its largest files are left out of `restic restore`. Each is then
read with `restic dump`, and gets its metadata and hard links from the snapshot's tree.
"""

import asyncio
import heapq
import os
import re
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path, PurePosixPath

import msgspec

from agent.backups.databases.detection import below
from agent.backups.files.listing import ListedFile, listed_files
from shoal.common.aio.copy_watch import counted
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.backup.restic import Restic
from shoal.common.clock import SystemClock
from shoal.common.engine_http.timestamps import parse_nanoseconds
from shoal.common.error_text import printable
from shoal.common.sparse_files import PAGE, SparseWriter, is_zeros
from shoal.model.errors import FailedPrecondition

_SHARE_FOR_RESTIC = 0.8
"""The share of the room that may be filled before the zeros are freed."""
_SMALLEST_BYTES = 1 << 20
_MAX_FILES = 5000
"""Each is an argument of restic."""
_SPECIAL_BITS = {1 << 23: stat.S_ISUID, 1 << 22: stat.S_ISGID, 1 << 20: stat.S_ISVTX}
"""restic stores Go's file modes."""


class _Attribute(msgspec.Struct, frozen=True):
    name: str
    value: bytes | None = None


class _Node(msgspec.Struct, frozen=True):
    """An entry of a tree in a repository."""

    name: str
    mtime: str
    atime: str
    mode: int = 0
    uid: int = 0
    gid: int = 0
    inode: int = 0
    device_id: int = 0
    links: int = 1
    subtree: str = ""
    extended_attributes: tuple[_Attribute, ...] = ()


class _Tree(msgspec.Struct, frozen=True):
    nodes: tuple[_Node, ...] = ()


class _Snapshot(msgspec.Struct, frozen=True):
    tree: str


async def largest_files(
    restic: Restic, snapshot: str, size: int | None, room: int
) -> list[ListedFile]:
    """Return the files without which a snapshot of `size` bytes fits, with all its zeros."""
    limit = room * _SHARE_FOR_RESTIC
    if size is not None and size <= limit:
        return []
    total, largest = 0, list[tuple[int, str]]()
    async with listed_files(restic, snapshot) as files:
        async for file in files:
            total += file.size
            if file.size >= _SMALLEST_BYTES and file.has_exact_path:
                keep = heapq.heappush if len(largest) < _MAX_FILES else heapq.heappushpop
                keep(largest, (file.size, file.path))
    chosen: list[ListedFile] = []
    for file_size, path in sorted(largest, reverse=True):
        may_be_link = bool(chosen) and chosen[-1].size == file_size
        if total <= limit and not may_be_link:
            break
        chosen.append(ListedFile(type="file", path=path, size=file_size))
        total -= file_size
    return chosen


async def restore_sparsely(
    restic: Restic, snapshot: str, files: Sequence[ListedFile], directory: Path
) -> None:
    """Add files to the `directory` into which restic has restored the rest of the snapshot."""
    trees = _Trees(restic, snapshot)
    first_names: dict[tuple[int, int], PurePosixPath] = {}
    for file in files:
        node = await trees.node(path := PurePosixPath(file.path))
        first = first_names.setdefault((node.device_id, node.inode), path)
        with _parent_of(directory, path) as parent:
            if node.links > 1 and first != path:
                with _parent_of(directory, first) as other:
                    os.link(first.name, path.name, src_dir_fd=other, dst_dir_fd=parent)
                continue
            flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
            with os.fdopen(os.open(path.name, flags, 0o600, dir_fd=parent), "wb") as output:
                await _download(restic, snapshot, file, output.fileno())
                _set_metadata(output.fileno(), node)


@contextmanager
def _parent_of(directory: Path, path: PurePosixPath) -> Iterator[int]:
    """Yield a file's directory, which keeps its restored times. Follows no symbolic link."""
    with below(directory, "/".join(path.parts[1:-1])) as parent:
        before = os.fstat(parent)
        yield parent
        os.utime(parent, ns=(before.st_atime_ns, before.st_mtime_ns))


async def _download(restic: Restic, snapshot: str, file: ListedFile, output: int) -> None:
    writer = SparseWriter(output, PAGE)
    async with restic.output("dump", "--quiet", "--", snapshot, file.path) as chunks:
        async for chunk in counted(chunks, file.size):
            if is_zeros(chunk):  # saves a thread
                writer.offset += len(chunk)
            else:
                await uninterrupted(asyncio.to_thread(writer.write, chunk))
    if writer.offset != file.size:
        raise FailedPrecondition(
            f"restic read {writer.offset} of the {file.size} bytes of {printable(file.path)}"
        )
    writer.finish()


def _set_metadata(file: int, node: _Node) -> None:
    """The owner comes first: a change of it drops capabilities and the set-ID bits."""
    os.chown(file, node.uid, node.gid)
    special = sum(bit for stored, bit in _SPECIAL_BITS.items() if node.mode & stored)
    os.chmod(file, node.mode & 0o777 | special)
    if "system.posix_acl_access" in os.listxattr(file):  # inherited from the directory
        os.removexattr(file, "system.posix_acl_access")
    for attribute in node.extended_attributes:
        os.setxattr(file, attribute.name, attribute.value or b"")
    now = SystemClock().now()
    read_at, written_at = (parse_nanoseconds(t, "time", now) for t in (node.atime, node.mtime))
    os.utime(file, ns=(read_at, written_at))


class _Trees:
    """Reads the directories of a snapshot, each once."""

    def __init__(self, restic: Restic, snapshot: str) -> None:
        self._restic = restic
        self._snapshot = snapshot
        self._entries: dict[PurePosixPath, dict[str, _Node]] = {}

    async def node(self, path: PurePosixPath) -> _Node:
        if path.parent not in self._entries:
            printed = await self._restic.run(
                "cat", "--quiet", "blob", await self._id(path.parent)
            )
            nodes = msgspec.json.decode(printed, type=_Tree).nodes
            self._entries[path.parent] = {_unquoted(node.name): node for node in nodes}
        if (node := self._entries[path.parent].get(path.name)) is None:
            raise FailedPrecondition(f"the snapshot lacks {printable(str(path))}")
        return node

    async def _id(self, directory: PurePosixPath) -> str:
        if directory.name:
            return (await self.node(directory)).subtree
        printed = await self._restic.run("snapshots", "--json", "--", self._snapshot)
        return msgspec.json.decode(printed, type=tuple[_Snapshot])[0].tree


def _unquoted(name: str) -> str:
    """Undo Go's quoting of a name. Bytes that are not UTF-8 are replaced, as in a listing."""
    name = re.sub(r"\\(\\|x[89a-f].)", lambda m: m[0] if m[1] == "\\" else "\ufffd", name)
    return name.encode("ascii", "backslashreplace").decode("unicode_escape")
