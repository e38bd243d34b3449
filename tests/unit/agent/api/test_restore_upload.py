"""A host takes every cluster backup that fits into its store, and limits the upload by that."""

import gzip
import os
from datetime import UTC, datetime
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from agent.api.restore import RestoreHandlers
from manager.backup.cluster import snapshot
from shoal.common.host.config import HostConfig
from shoal.model.errors import InvalidArgument

MIB = 1 << 20
ROUTES = pytest.mark.parametrize("route", ["restore", "recreate", "verify"])


async def upload(route: str, config: HostConfig, chunks: list[bytes], length: int | None):
    """Send a backup with a declared `length`, and return the calls that passed it on."""

    async def body(_size):
        for chunk in [b"{}\n", *chunks] if route == "recreate" else chunks:
            yield chunk

    call = Mock(chunks=body, flag=lambda _: False)
    call.request.content_length = length
    node, commands = Mock(config=config, is_manager=False), AsyncMock()
    handlers = RestoreHandlers(node, commands, Mock(), Path("unused.sock"))
    handlers._state = AsyncMock()
    await getattr(handlers, route)(call)
    return commands.method_calls


@ROUTES
async def test_backup_as_large_as_the_default_store_is_accepted(route: str) -> None:
    assert len(await upload(route, HostConfig(), [gzip.compress(b"")], 4096 * MIB)) == 1


@ROUTES
@pytest.mark.parametrize(("chunks", "length"), [(1, 100 * MIB), (100, None)])
async def test_upload_that_cannot_fit_into_the_store_is_refused(route, chunks, length) -> None:
    body = [gzip.compress(b""), *[bytes(MIB)] * chunks]
    with pytest.raises(InvalidArgument, match="exceeds this host's store_quota of 33554432 B"):
        await upload(route, HostConfig(store_quota="32m"), body, length)


async def test_backup_of_a_store_full_of_random_bytes_is_accepted(monkeypatch) -> None:
    """Such a backup is larger than its store. The quota is below the minimum, to be quick."""
    records = [snapshot.Record(f"{number:04}", os.urandom(1020)) for number in range(1024)]
    monkeypatch.setattr(snapshot, "stored_records", AsyncMock(return_value=records))
    now = datetime(2026, 1, 1, tzinfo=UTC)
    chunks = [chunk async for chunk in snapshot.take_snapshot(Mock(), bytes(32), now)]
    assert sum(map(len, chunks)) > MIB
    assert len(await upload("restore", HostConfig(store_quota="1m"), chunks, None)) == 1
