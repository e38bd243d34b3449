"""The transfer of one of the client's directories.

The client first lists its files, then sends those that are asked for by their number in the
list. `directory_copy` writes them.
"""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import suppress
from typing import Any

import grpc
from google.protobuf.message import DecodeError

from agent.buildkit.file_lists import ListedFile
from proto.buildkit import filesync_pb2
from shoal.model.errors import InvalidArgument, Unavailable

_Packet = filesync_pb2.Packet
_MAX_FILES = 1_000_000
_BATCH_BYTES = 2 << 20
_BATCH_FILES = 256
"""Files that are asked for at once. A client stops reading while its answers are not read."""

Chunks = list[tuple[ListedFile, bytes]]


class FileTransfer:
    """An open `DiffCopy` stream whose messages are bytes. Methods raise `ClusterError`s."""

    def __init__(self, call: Any) -> None:
        self._call = call

    async def read_list(self) -> list[ListedFile]:
        """Return the client's list, which is not checked yet."""
        found: list[ListedFile] = []
        while batch := (await self._read(filesync_pb2.StatBatch)).stat:
            found += (
                ListedFile(it.path, it.mode, it.uid, it.gid, it.size, it.modTime, it.linkname)
                for it in batch
            )
            if len(found) > _MAX_FILES:
                raise InvalidArgument(f"the directory has more than {_MAX_FILES} files")
        return found

    async def read_contents(self, wanted: Mapping[int, ListedFile]) -> AsyncIterator[Chunks]:
        """Yield the chunks of files, which are given by their numbers, in batches."""
        numbers = list(wanted)
        for start in range(0, len(numbers), _BATCH_FILES):
            missing = {n: wanted[n].size for n in numbers[start : start + _BATCH_FILES]}
            for number in missing:
                await self._write(_Packet(type=_Packet.PACKET_REQ, ID=number))
            while missing:
                yield await self._read_batch(wanted, missing)

    async def _read_batch(
        self, files: Mapping[int, ListedFile], missing: dict[int, int]
    ) -> Chunks:
        """Read some chunks, and subtract them from the bytes that each file is `missing`."""
        chunks: Chunks = []
        size = 0
        while missing and size < _BATCH_BYTES:
            packet = await self._read()
            number, data = packet.ID, packet.data
            if packet.type != _Packet.PACKET_DATA or number not in missing:
                raise InvalidArgument("the client sends a file that was not asked for")
            missing[number] -= len(data)
            if missing[number] < 0 or (missing[number] and not data):
                raise InvalidArgument(
                    f"{files[number].path} has changed while it was sent, or the client may"
                    " not read it"
                )
            if data:
                chunks.append((files[number], data))
                size += len(data)
            else:
                del missing[number]
        return chunks

    async def finish(self) -> None:
        """Tell the client that no more files are needed."""
        await self._write(_Packet(type=_Packet.PACKET_FIN))
        await self._call.read()  # the client's own FIN

    async def _write(self, packet: Any) -> None:
        """Send a packet. If the client has ended the transfer, the next read says why."""
        with suppress(asyncio.InvalidStateError):
            await self._call.write(packet.SerializeToString())

    async def _read(self, kind: Any = _Packet) -> Any:
        message = await self._call.read()
        if message is grpc.aio.EOF:
            raise Unavailable("the client has ended the transfer of its files")
        try:
            packet = kind.FromString(message)
        except DecodeError as error:
            raise InvalidArgument(
                "the name of a file in the context is not UTF-8: rename it, or add it to"
                " .dockerignore. `find . | grep -axv '.*'` shows it"
            ) from error
        if packet.type == _Packet.PACKET_ERR:
            reason = packet.data.decode(errors="replace")
            raise InvalidArgument(f"the client cannot send its files: {reason}")
        return packet
