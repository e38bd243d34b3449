"""Receives a directory of the client's, as an archive that `agent.building.context` unpacks.

The client first lists its files, then sends those that are asked for by their number in the
list. Paths and links in it are not trusted: the archive is unpacked by a process that cannot
leave the new directory.
"""

import asyncio
import tarfile
from collections import defaultdict, deque
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

import grpc
import msgspec

from proto.buildkit import filesync_pb2
from shoal.model import go_file_mode
from shoal.model.errors import InvalidArgument, Unavailable

_Packet = filesync_pb2.Packet
_BLOCK = 512
_REQUESTED_AHEAD = 4 << 20
"""Bytes that may be asked for before the files in front of them have come."""

_MAX_FILES = 1_000_000


class _File(msgspec.Struct):
    """An entry of the client's list; `number` is its place there."""

    number: int
    info: tarfile.TarInfo


async def archive(call: Any) -> AsyncIterator[bytes]:
    """Yield a tar archive of what the client sends on an open `DiffCopy` stream.

    Raises:
        InvalidArgument: the client cannot read its files, or has too many.
    """
    files = await _read_list(call)
    contents = _Contents(call, [each for each in files if each.info.isreg()])
    for each in files:
        yield each.info.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")
        if each.info.isreg():
            async for chunk in contents.read(each):
                yield chunk
            yield bytes(-each.info.size % _BLOCK)
    yield bytes(2 * _BLOCK)
    await _send(call, _Packet(type=_Packet.PACKET_FIN))
    while (packet := await call.read()) is not grpc.aio.EOF:
        if packet.type == _Packet.PACKET_FIN:
            break
    await call.done_writing()


async def _read_list(call: Any) -> list[_File]:
    found: list[_File] = []
    number = 0
    while (packet := await _next_packet(call)).HasField("stat"):
        if number == _MAX_FILES:
            raise InvalidArgument(f"the directory has more than {_MAX_FILES} files")
        if not packet.stat.mode & go_file_mode.SOCKET:  # a socket is useless in an image
            found.append(_File(number=number, info=_tar_info(packet.stat)))
        number += 1
    return found


class _Contents:
    """The contents of regular files, which come in the order in which they are asked for."""

    def __init__(self, call: Any, files: list[_File]) -> None:
        self._call = call
        self._not_requested = deque(files)
        self._requested_bytes = 0
        self._chunks: defaultdict[int, deque[bytes]] = defaultdict(deque)

    async def read(self, file: _File) -> AsyncIterator[bytes]:
        """Yield a file's content. Files must be read in the order of the list."""
        await self._request_more()
        chunks, left = self._chunks[file.number], file.info.size
        while True:
            while not chunks:
                packet = await _next_packet(self._call)
                if packet.type == _Packet.PACKET_DATA:
                    self._chunks[packet.ID].append(packet.data)
            chunk = chunks.popleft()
            left -= len(chunk)
            if left < 0 or (left and not chunk):
                raise InvalidArgument(f"{file.info.name} has changed while it was sent")
            if not chunk:
                break
            yield chunk
        del self._chunks[file.number]
        self._requested_bytes -= file.info.size

    async def _request_more(self) -> None:
        while self._not_requested and self._requested_bytes < _REQUESTED_AHEAD:
            file = self._not_requested.popleft()
            self._requested_bytes += file.info.size
            await _send(self._call, _Packet(type=_Packet.PACKET_REQ, ID=file.number))


async def _send(call: Any, packet: Any) -> None:
    """Send a packet. If the client has ended the transfer, the next read says why."""
    with suppress(asyncio.InvalidStateError):
        await call.write(packet)


async def _next_packet(call: Any) -> Any:
    packet = await call.read()
    if packet is grpc.aio.EOF:
        raise Unavailable("the client has ended the transfer of its files")
    if packet.type == _Packet.PACKET_ERR:
        message = packet.data.decode(errors="replace")
        raise InvalidArgument(f"the client cannot send its files: {message}")
    return packet


def _tar_info(stat: Any) -> tarfile.TarInfo:
    info = tarfile.TarInfo(stat.path)
    info.mode = go_file_mode.to_permissions(stat.mode)
    info.uid, info.gid = stat.uid, stat.gid
    info.mtime = stat.modTime // 10**9
    info.linkname = stat.linkname
    if stat.mode & go_file_mode.DIRECTORY:
        info.type = tarfile.DIRTYPE
    elif stat.mode & go_file_mode.SYMLINK:
        info.type = tarfile.SYMTYPE
    elif stat.mode & go_file_mode.FIFO:
        info.type = tarfile.FIFOTYPE
    elif stat.mode & go_file_mode.DEVICE:
        raise InvalidArgument(f"{stat.path} is a device: it cannot be part of a build context")
    elif stat.linkname:
        info.type = tarfile.LNKTYPE
    else:
        info.size = stat.size
    return info


def go_mode(info: tarfile.TarInfo) -> int:
    """Return the mode of a member of an archive, with the bits of Go's os.FileMode."""
    kinds = {
        tarfile.DIRTYPE: go_file_mode.DIRECTORY,
        tarfile.SYMTYPE: go_file_mode.SYMLINK,
        tarfile.FIFOTYPE: go_file_mode.FIFO,
        tarfile.BLKTYPE: go_file_mode.DEVICE,
        tarfile.CHRTYPE: go_file_mode.DEVICE | go_file_mode.CHARACTER_DEVICE,
    }
    return kinds.get(info.type, 0) | go_file_mode.from_permissions(info.mode)
