"""A small NBD client for probes, flushes and bitmap marks. It carries no data of a volume.

Unlike a system call on the FUSE file, a request that stalls here can be cancelled.
"""

import asyncio
import os
import struct
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from itertools import batched
from pathlib import Path

from agent.replication.data_path import DataPathError
from agent.replication.qemu.unix_sockets import connected

_GREETING_BYTES, _EXPORT_DETAILS_BYTES = 18, 10
_FIXED_NEWSTYLE_NO_ZEROES, _EXPORT_NAME = 3, 1
_OPTION = struct.Struct(">I8sII")
_REQUEST, _REQUEST_MAGIC = struct.Struct(">IHHQQI"), 0x25609513
_REPLY = struct.Struct(">IIQ")
_READ, _WRITE, _DISCONNECT, _FLUSH = range(4)
_BLOCK = 4096
_WRITES_IN_FLIGHT = 256


class Export:
    """An open export."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, subject: str
    ) -> None:
        self._reader, self._writer, self._subject = reader, writer, subject

    async def read_first_block(self) -> None:
        self._send(_READ, length=_BLOCK)
        await self._reply("read")
        await self._reader.readexactly(_BLOCK)

    async def flush(self) -> None:
        self._send(_FLUSH)
        await self._reply("flush")

    async def touch(self, offsets: Sequence[int]) -> None:
        """Write one byte at each offset."""
        for batch in batched(offsets, _WRITES_IN_FLIGHT, strict=False):
            for offset in batch:
                self._send(_WRITE, offset, 1, b"\0")
            for _ in batch:
                await self._reply("write")

    def disconnect(self) -> None:
        self._send(_DISCONNECT)

    def _send(self, command: int, offset: int = 0, length: int = 0, data: bytes = b"") -> None:
        self._writer.write(_REQUEST.pack(_REQUEST_MAGIC, 0, command, 0, offset, length) + data)

    async def _reply(self, action: str) -> None:
        _, error, _ = _REPLY.unpack(await self._reader.readexactly(_REPLY.size))
        if error:
            raise DataPathError(f"{self._subject} failed a {action}: {os.strerror(error)}")


@asynccontextmanager
async def opened(socket: Path, name: str, subject: str) -> AsyncIterator[Export]:
    """Open the export `name`. `subject` stands for it in errors."""
    async with connected(socket, subject) as (reader, writer):
        await reader.readexactly(_GREETING_BYTES)
        option = _OPTION.pack(_FIXED_NEWSTYLE_NO_ZEROES, b"IHAVEOPT", _EXPORT_NAME, len(name))
        writer.write(option + name.encode())
        await reader.readexactly(_EXPORT_DETAILS_BYTES)
        export = Export(reader, writer, subject)
        yield export
        export.disconnect()  # or the server logs a complaint
