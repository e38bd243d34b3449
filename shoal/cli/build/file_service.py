"""Sends directories to the builder: the file list, then the requested files."""

import asyncio
import os
import stat
from collections.abc import AsyncIterator, Mapping, Sequence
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


class FileService(filesync_pb2_grpc.FileSyncServicer):
    """Serves `directories` by name. Context files that match `private` are never sent."""

    def __init__(self, directories: Mapping[str, Path], private: Sequence[str]) -> None:
        self._directories = directories
        self._private = private

    @override
    async def DiffCopy(self, request_iterator: Any, context: Any) -> None:  # type: ignore[override]
        name = "".join(_header(context, "dir-name"))
        if name not in self._directories:
            await context.abort(grpc.StatusCode.NOT_FOUND, f"no access to the directory {name}")
        filters = [FileFilter(_header(context, "exclude-patterns"))]
        if name == CONTEXT:
            filters.append(FileFilter(self._private))
        root, only = self._directories[name], _header(context, "followpaths")
        # The builder may send many requests before it reads, so read them concurrently.
        wanted: asyncio.Queue[int | None] = asyncio.Queue()
        async with asyncio.TaskGroup() as group:
            reading = group.create_task(_read_requests(context, wanted), name="file requests")
            try:
                files = await asyncio.to_thread(_describe, root, filters, only)
                await _send(context, root, files, wanted)
            except OSError as error:
                await _send_error(context, f"cannot read {error.filename}: {error.strerror}")
            except ClusterError as error:
                await _send_error(context, str(error))
            reading.cancel()


def _header(context: Any, name: str) -> list[str]:
    metadata = list(context.invocation_metadata())
    is_encoded = any(key == f"{name}-encoded" for key, _ in metadata)
    return [
        unquote_plus(value) if is_encoded else value for key, value in metadata if key == name
    ]


async def _read_requests(context: Any, wanted: asyncio.Queue[int | None]) -> None:
    while (packet := await context.read()) is not grpc.aio.EOF:
        if packet.type != _Packet.PACKET_REQ:
            break
        wanted.put_nowait(packet.ID)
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


async def _send(
    context: Any, root: Path, files: Sequence[Any], wanted: asyncio.Queue[int | None]
) -> None:
    for file in files:
        await context.write(_Packet(type=_Packet.PACKET_STAT, stat=file))
    await context.write(_Packet(type=_Packet.PACKET_STAT))
    while (number := await wanted.get()) is not None:
        if number >= len(files) or files[number].mode & sum(_KINDS.values()):
            raise InvalidArgument(f"the builder requested entry {number}, which is not a file")
        async for data in read_chunks(root / files[number].path):
            await context.write(_Packet(type=_Packet.PACKET_DATA, ID=number, data=data))
        await context.write(_Packet(type=_Packet.PACKET_DATA, ID=number))
    await context.write(_Packet(type=_Packet.PACKET_FIN))


async def _send_error(context: Any, text: str) -> None:
    await context.write(_Packet(type=_Packet.PACKET_ERR, data=text.encode(errors="replace")))


async def read_chunks(path: Path, offset: int = 0) -> AsyncIterator[bytes]:
    """Yield a file's content. The file is closed between chunks, so callers may stop early."""
    while data := await asyncio.to_thread(_read_chunk, path, offset):
        yield data
        if len(data) < _CHUNK:
            return
        offset += _CHUNK


def _read_chunk(path: Path, offset: int) -> bytes:
    with path.open("rb") as file:
        file.seek(offset)
        return file.read(_CHUNK)
