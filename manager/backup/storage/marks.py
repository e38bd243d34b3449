"""Random IDs in files, by which a destination is recognized."""

import shlex
from collections.abc import AsyncIterator
from contextlib import aclosing

from shoal.common.backup.storage import Storage
from shoal.common.random_values import new_hex_id

_MARK_BYTES = 256


async def read_mark(storage: Storage, name: str) -> str:
    """Return "" if there is no such file."""
    if not await storage.sizes(name):
        return ""
    async with aclosing(storage.read(name, 0, _MARK_BYTES)) as chunks:
        return b"".join([chunk async for chunk in chunks]).decode(errors="replace").strip()


async def ensure_mark(storage: Storage, name: str) -> str:
    """Return the mark; write one if there is none."""

    async def content() -> AsyncIterator[bytes]:
        yield f"{new_hex_id()}\n".encode()

    if not await read_mark(storage, name):
        await storage.write(name, content())
    return await read_mark(storage, name)


def how_to_accept(location: str) -> str:
    return (
        "If it was emptied or replaced on purpose, an admin accepts it with"
        f" `shoal backup schedule --to {shlex.quote(location)}`"
    )
