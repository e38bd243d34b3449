"""The transfer of one of the client's directories.

The client first lists its files, then sends those that are requested by index. `directory_copy`
writes them.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import suppress
from itertools import batched
from typing import Any

import grpc
import msgspec
from google.protobuf.message import DecodeError

from proto.buildkit import filesync_pb2
from shoal.model.dockerfile.build_protocol import CAPABILITY, CHANGE_ID, ListedFile
from shoal.model.errors import InvalidArgument, Unavailable

_Packet = filesync_pb2.Packet
_REQUEST, _DATA, _ERROR = _Packet.PACKET_REQ, _Packet.PACKET_DATA, _Packet.PACKET_ERR
_MAX_FILES = 1_000_000
_BATCH_BYTES = 2 << 20
_BATCH_FILES = 256
"""Files requested at once. A client stops reading while its responses are unread."""

_FILES_IN_ONE_REQUEST = 4096
_ROWS = msgspec.msgpack.Decoder(list[ListedFile])


class Chunk(msgspec.Struct, gc=False):
    """The next part of a file's content."""

    file: ListedFile
    data: bytes
    is_last: bool = False


class FileTransfer:
    """An open `DiffCopy` stream whose messages are bytes. Methods raise `ClusterError`s.

    With `has_batches` it is a `DiffCopyBatches` stream.
    """

    def __init__(self, call: Any, *, has_batches: bool = False) -> None:
        self._call = call
        self._has_batches = has_batches
        self._unread: deque[Any] = deque()

    async def read_list(self) -> list[ListedFile]:
        """Return the client's file list, not yet validated."""
        found: list[ListedFile] = []
        while batch := await self._read_entries():
            found += batch
            if len(found) > _MAX_FILES:
                raise InvalidArgument(f"the directory has more than {_MAX_FILES} files")
        return found

    async def _read_entries(self) -> list[ListedFile]:
        """Return the next entries of the list; none at its end."""
        await self._fill(filesync_pb2.StatBatch)
        packet = self._next()
        if not self._has_batches:
            return list(map(_listed_file, packet.stat))
        if not packet.data:
            return [_listed_file(packet.stat)] if packet.HasField("stat") else []
        try:
            return _ROWS.decode(packet.data)
        except (msgspec.MsgspecError, UnicodeError, RecursionError) as error:
            raise InvalidArgument(f"the client's list of files is invalid: {error}") from error

    async def read_contents(
        self, wanted: Mapping[int, ListedFile]
    ) -> AsyncIterator[list[Chunk]]:
        """Request files by index, and yield their chunks in batches."""
        numbers = list(wanted)
        count = _FILES_IN_ONE_REQUEST if self._has_batches else _BATCH_FILES
        for batch in batched(numbers, count, strict=False):
            sizes = dict.fromkeys(batch, 0)
            await self._write([_Packet(type=_REQUEST, ID=number) for number in sizes])
            while sizes:
                yield await self._read_batch(wanted, sizes)

    async def _read_batch(
        self, files: Mapping[int, ListedFile], sizes: dict[int, int]
    ) -> list[Chunk]:
        """Read a batch of chunks. `sizes` has the bytes received for each incomplete file.

        A file may differ from its listed size, like a growing log. But an empty response is how
        clients report a file that they cannot open.
        """
        chunks: list[Chunk] = []
        latest: dict[int, Chunk] = {}
        size = 0
        while sizes and size < _BATCH_BYTES:
            if not self._unread:
                await self._fill(_Packet)
            packet = self._next()
            number, data = packet.ID, packet.data
            if packet.type != _DATA or number not in sizes:
                raise InvalidArgument("the client sent a file that was not requested")
            if data or number not in latest:
                latest[number] = Chunk(files[number], data)
                chunks.append(latest[number])
                sizes[number] += len(data)
                size += len(data)
            if not data:
                latest[number].is_last = True
                if not sizes.pop(number):
                    raise InvalidArgument(
                        f"the client cannot read {files[number].path}, or it was emptied or"
                        " removed during the build: check its permissions, or add it to"
                        " .dockerignore"
                    )
        return chunks

    async def finish(self) -> None:
        """Tell the client that no more files are needed."""
        await self._write([_Packet(type=_Packet.PACKET_FIN)])
        if not self._has_batches:  # Shoal's client needs no answer to its own FIN
            await self._call.read()

    async def _write(self, packets: Sequence[Any]) -> None:
        """Send packets. If the client has ended the transfer, the next read raises why."""
        messages = [filesync_pb2.PacketBatch(packets=packets)] if self._has_batches else packets
        with suppress(asyncio.InvalidStateError):
            for message in messages:
                await self._call.write(message.SerializeToString())

    async def _fill(self, kind: Any) -> None:
        """Wait for a packet. One that is a message of its own is parsed as `kind`."""
        while not self._unread:
            self._unread += await self._read_message(kind)

    def _next(self) -> Any:
        packet = self._unread.popleft()
        if packet.type == _ERROR:
            reason = packet.data.decode(errors="replace")
            raise InvalidArgument(f"the client cannot send its files: {reason}")
        return packet

    async def _read_message(self, kind: Any) -> Sequence[Any]:
        message = await self._call.read()
        if message is grpc.aio.EOF:
            raise Unavailable("the client has ended the transfer of its files")
        try:
            if self._has_batches:
                return list(filesync_pb2.PacketBatch.FromString(message).packets)
            return [kind.FromString(message)]
        except DecodeError as error:
            raise InvalidArgument(
                "the name of a file in the context is not UTF-8: rename it, or add it to"
                " .dockerignore. `find . | grep -axv '.*'` shows it"
            ) from error


def _listed_file(stat: Any) -> ListedFile:
    """Convert a protobuf `Stat`, dropping xattrs that vary between checkouts."""
    attributes = stat.xattrs
    extra = (
        (attributes.get(CAPABILITY, b""), attributes.get(CHANGE_ID, b"")) if attributes else ()
    )
    return ListedFile(
        stat.path, stat.mode, stat.uid, stat.gid, stat.size, stat.modTime, stat.linkname, *extra
    )
