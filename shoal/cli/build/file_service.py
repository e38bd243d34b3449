"""Sends directories to the builder: the file list, then the requested files."""

import asyncio
import os
import stat
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import unquote_plus

import grpc
from typing_extensions import override

from proto.buildkit import filesync_pb2, filesync_pb2_grpc
from shoal.cli.build.file_listing import FileFilter, list_files
from shoal.cli.build.solve_request import CONTEXT
from shoal.model.build_protocol import CAPABILITY, CHANGE_ID
from shoal.model.errors import ClusterError, InvalidArgument
from shoal.model.formats import go_file_mode

_Packet = filesync_pb2.Packet
_CHUNK = 1 << 20
_KINDS = {stat.S_IFDIR: go_file_mode.DIRECTORY, stat.S_IFLNK: go_file_mode.SYMLINK}
_BATCH_ENTRIES = 500
_Requests = asyncio.Queue[list[int] | None]


class _Stream:
    """Reads and writes packets, each as a message or in batches."""

    def __init__(self, context: Any, *, has_batches: bool) -> None:
        self._context = context
        self._has_batches = has_batches

    async def read(self) -> Sequence[Any]:
        """Return the packets of the next message; none at the end of the stream."""
        message = await self._context.read()
        if message is grpc.aio.EOF:
            return []
        return list(message.packets) if self._has_batches else [message]

    async def write(self, packets: Sequence[Any]) -> None:
        messages = [filesync_pb2.PacketBatch(packets=packets)] if self._has_batches else packets
        for message in messages:
            await self._context.write(message)


class FileService(filesync_pb2_grpc.FileSyncServicer):
    """Serves `directories` by name. Context files that match `private` are never sent."""

    def __init__(self, directories: Mapping[str, Path], private: Sequence[str]) -> None:
        self._directories = directories
        self._private = private

    @override
    async def DiffCopy(self, request_iterator: Any, context: Any) -> None:  # type: ignore[override]
        await self._serve(context, _Stream(context, has_batches=False))

    @override
    async def DiffCopyBatches(self, request_iterator: Any, context: Any) -> None:  # type: ignore[override]
        await self._serve(context, _Stream(context, has_batches=True))

    async def _serve(self, context: Any, stream: _Stream) -> None:
        name = "".join(_header(context, "dir-name"))
        if name not in self._directories:
            await context.abort(grpc.StatusCode.NOT_FOUND, f"no access to the directory {name}")
        filters = [FileFilter(_header(context, "exclude-patterns"))]
        if name == CONTEXT:
            filters.append(FileFilter(self._private))
        root, only = self._directories[name], _header(context, "followpaths")
        # The builder may send many requests before it reads, so read them concurrently.
        wanted: _Requests = asyncio.Queue()
        async with asyncio.TaskGroup() as group:
            reading = group.create_task(_read_requests(stream, wanted), name="file requests")
            try:
                files = await asyncio.to_thread(_describe, root, filters, only)
                await _send(stream, root, files, wanted)
            except OSError as error:
                await _send_error(stream, f"cannot read {error.filename}: {error.strerror}")
            except ClusterError as error:
                await _send_error(stream, str(error))
            reading.cancel()


def _header(context: Any, name: str) -> list[str]:
    metadata = list(context.invocation_metadata())
    is_encoded = any(key == f"{name}-encoded" for key, _ in metadata)
    return [
        unquote_plus(value) if is_encoded else value for key, value in metadata if key == name
    ]


async def _read_requests(stream: _Stream, wanted: _Requests) -> None:
    while packets := await stream.read():
        if any(packet.type != _Packet.PACKET_REQ for packet in packets):
            break
        wanted.put_nowait([packet.ID for packet in packets])
    wanted.put_nowait(None)


def _describe(root: Path, filters: Sequence[FileFilter], only: Sequence[str]) -> list[Any]:
    """Return the file list for the builder. As with buildx, root owns all files."""
    files = []
    for path, status in list_files(root, filters, only).items():
        mode = status.st_mode
        try:
            described = filesync_pb2.Stat(
                path=path,
                mode=_KINDS.get(stat.S_IFMT(mode), 0) | go_file_mode.from_permissions(mode),
                size=status.st_size if stat.S_ISREG(mode) else 0,
                modTime=status.st_mtime_ns,
                linkname=os.readlink(root / path) if stat.S_ISLNK(mode) else "",
                xattrs=_attributes(f"{root}/{path}", status) if stat.S_ISREG(mode) else None,
            )
        except UnicodeError as error:
            raise InvalidArgument(
                f"the name {path} is not UTF-8: rename the file, or add it to .dockerignore"
            ) from error
        files.append(described)
    return files


def _attributes(path: str, status: os.stat_result) -> dict[str, bytes]:
    """Return a file's xattrs: its capabilities, and a ctime-based change ID."""
    found = {}
    if status.st_ctime_ns % 10**9:  # whole seconds are too coarse to show every change
        found[CHANGE_ID] = f"{status.st_ino}:{status.st_ctime_ns}".encode()
    if hasattr(os, "getxattr"):  # only Linux has it
        with suppress(OSError):  # no capabilities, or no xattr support
            found[CAPABILITY] = os.getxattr(path, CAPABILITY)
    return found


async def _send(stream: _Stream, root: Path, files: Sequence[Any], wanted: _Requests) -> None:
    for start in range(0, len(files), _BATCH_ENTRIES):
        entries = files[start : start + _BATCH_ENTRIES]
        await stream.write([_Packet(type=_Packet.PACKET_STAT, stat=file) for file in entries])
    await stream.write([_Packet(type=_Packet.PACKET_STAT)])
    while (numbers := await wanted.get()) is not None:
        batches = _contents(root, files, numbers)
        while packets := await asyncio.to_thread(next, batches, None):
            await stream.write(packets)
    await stream.write([_Packet(type=_Packet.PACKET_FIN)])


def _contents(root: Path, files: Sequence[Any], numbers: Sequence[int]) -> Iterator[list[Any]]:
    """Yield the packets of the requested files, about one chunk's bytes at a time."""
    packets, size = [], 0
    for number in numbers:
        if number >= len(files) or files[number].mode & sum(_KINDS.values()):
            raise InvalidArgument(f"the builder requested entry {number}, which is not a file")
        for data in _chunks(f"{root}/{files[number].path}"):
            packets.append(_Packet(type=_Packet.PACKET_DATA, ID=number, data=data))
            size += len(data)
            if size >= _CHUNK:
                yield packets
                packets, size = [], 0
        packets.append(_Packet(type=_Packet.PACKET_DATA, ID=number))
    yield packets


async def _send_error(stream: _Stream, text: str) -> None:
    await stream.write([_Packet(type=_Packet.PACKET_ERR, data=text.encode(errors="replace"))])


async def read_chunks(path: Path, offset: int = 0) -> AsyncIterator[bytes]:
    """Yield a file's content. The file is closed between chunks, so callers may stop early."""
    chunks = _chunks(str(path), offset)
    while data := await asyncio.to_thread(next, chunks, b""):
        yield data


def _chunks(path: str, offset: int = 0) -> Iterator[bytes]:
    has_more = True
    while has_more:
        data, has_more = _read_chunk(path, offset)
        offset += len(data)
        if data:
            yield data


def _read_chunk(path: str, offset: int) -> tuple[bytes, bool]:
    """Return a chunk, and whether it has filled its buffer, so that more may follow."""
    with open(path, "rb") as file:
        left = os.fstat(file.fileno()).st_size - offset
        size = min(left + 1, _CHUNK) if left > 0 else _CHUNK  # a large buffer costs an mmap
        if offset:
            file.seek(offset)
        data = file.read(size)
    return data, len(data) == size
