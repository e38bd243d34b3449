"""Data on its way to a slow storage is progress, also while restic only waits."""

import asyncio
from pathlib import Path

import pytest
from aiohttp import ClientSession, web
from aiohttp.test_utils import TestServer

from manager.backup.storage.repositories import open_repositories
from shoal.common.aio.copy_watch import IdleLimits, watched_copy
from shoal.common.backup import s3
from shoal.common.clock import SystemClock
from shoal.model.cluster_backups import Credentials, Destination
from tests.tools import tool

pytestmark = pytest.mark.slow


async def test_requests_to_a_repository_are_activity(tmp_path: Path) -> None:
    tool("restic")
    place, credentials = Destination(location=str(tmp_path / "at")), Credentials(passphrase="p")
    async with open_repositories(place, credentials, tmp_path, SystemClock()) as repositories:
        repository = await repositories.open_or_create("data")
        async with watched_copy(IdleLimits(9000, 9000)) as copy:
            await repository.snapshots()
            assert copy.is_active


async def test_upload_to_s3_may_take_longer_than_any_limit(monkeypatch) -> None:
    size, received = 60 << 20, 0

    async def read_slowly(request: web.Request) -> web.Response:
        nonlocal received
        while received < size:
            received += len(await request.content.readexactly(1 << 20))
            await asyncio.sleep(0.1)
        return web.Response()

    async def content():
        yield bytes(size)

    monkeypatch.setattr(s3, "_REQUEST_SECONDS", 4)
    app = web.Application()
    app.router.add_put("/{key:.*}", read_slowly)
    async with TestServer(app) as server, ClientSession() as session:
        place = Destination(location="s3://bucket/at", endpoint=str(server.make_url("")))
        keys = Credentials(passphrase="p", access_key="a", secret_key="s")
        bucket = s3.Bucket(session, place, keys, SystemClock(), part_bytes=2 * size)
        async with watched_copy(IdleLimits(stalled=3, ended=4)):
            await bucket.write("pack", content())
    assert received == size
