"""The S3 client against a proxy that simulates hosted stores' restrictions and faults."""

import asyncio
import base64
import hashlib
import io
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from msgspec.structs import replace
from yarl import URL

from manager.backup.storage.repository_files import RepositoryFiles
from manager.backup.storage.repository_server import Permission, RepositoryServer
from shoal.common.aio.backoff import Backoff
from shoal.common.backup import s3
from shoal.common.backup.s3_retries import RetryPolicy
from shoal.common.clock import SystemClock
from shoal.model.cluster_backups import Destination
from shoal.model.errors import FailedPrecondition, Unavailable
from tests.integration.test_s3_storage import KEYS, bucket, once
from tests.polling import until

__all__ = ["bucket"]

_QUICK = RetryPolicy(backoff=Backoff(first=0.001, cap=0.002), seconds=0.03)
_PART = 1000


class Proxy:
    """Requires `Content-MD5`, as a bucket with Object Lock does.

    `faults` lists the next failures per request kind: `STATUS CODE`, `lost` for a response that
    never arrives, or `cut` for a truncated one.
    """

    def __init__(self, session: aiohttp.ClientSession, endpoint: str) -> None:
        self._session, self._endpoint = session, endpoint
        self.faults: dict[str, list[str]] = {}
        self.part_sizes: list[int] = []
        self.ranges: list[str] = []
        self.ignores_ranges = False
        self.aborted = False
        self.abort_seconds = 0.0

    async def answer(self, request: web.Request) -> web.StreamResponse:
        body, kind = await request.read(), request.method
        if request.method == "POST":
            kind = "complete" if "uploadId" in request.query else "create"
        checksum = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
        fault = (self.faults.get(kind) or [""]).pop(0)
        if kind == "PUT" and request.headers.get("Content-MD5") != checksum:
            fault = "400 InvalidRequest"
        if " " in fault:
            status, code = fault.split()
            return web.Response(status=int(status), text=f"<Error><Code>{code}</Code></Error>")
        await asyncio.sleep(self.abort_seconds * (kind == "DELETE"))
        self.aborted |= kind == "DELETE" and "uploadId" in request.query
        if "partNumber" in request.query:
            self.part_sizes.append(len(body))
        headers = request.headers.copy()
        self.ranges += headers.getall("Range", [])
        if self.ignores_ranges:
            headers.popall("Range", None)
        url, data = URL(self._endpoint + request.raw_path, encoded=True), io.BytesIO(body)
        async with self._session.request(
            request.method, url, headers=headers, data=data if body else None
        ) as real:
            content = await real.read()
        kept = {
            name: real.headers[name]
            for name in ("ETag", "Content-Range")
            if name in real.headers
        }
        response = web.StreamResponse(status=real.status, headers=kept)
        response.content_length = len(content)
        if fault != "lost":
            await response.prepare(request)
            await response.write(content[: len(content) // 2] if fault else content)
        if fault:
            assert request.transport is not None
            request.transport.close()
        return response


@asynccontextmanager
async def proxied(destination: Destination) -> AsyncIterator[tuple[Proxy, s3.Bucket]]:
    async with aiohttp.ClientSession() as outgoing, aiohttp.ClientSession() as session:
        proxy, app = Proxy(outgoing, destination.endpoint), web.Application()
        app.router.add_route("*", "/{path:.*}", proxy.answer)
        async with TestServer(app, host="127.0.0.1") as server:
            place = replace(destination, endpoint=f"http://127.0.0.1:{server.port}")
            yield proxy, s3.Bucket(session, place, KEYS, SystemClock(), _PART, _QUICK)


async def content_of(storage: s3.Bucket, name: str) -> bytes:
    return b"".join([chunk async for chunk in storage.read(name)])


async def test_upload_parts_have_equal_size_and_checksum(bucket: Destination) -> None:
    async with proxied(bucket) as (proxy, storage):
        await storage.write("small", once(b"x"))
        await storage.write("large", once(bytes(502 * _PART + 1)))
    assert proxy.part_sizes == [_PART] * 502 + [1]


def test_part_size_scales_with_expected_upload_size() -> None:
    assert s3.part_size(0) == s3.part_size(30 * 10**9) == s3.PART_BYTES
    for size in (100 * 10**9, 880 * 10**9):
        assert s3.part_size(size) * s3.MAX_PARTS >= size
    assert s3.part_size(10**15) == s3.part_size(None) == s3.part_size(880 * 10**9)


async def test_upload_survives_temporary_errors(bucket: Destination) -> None:
    data = os.urandom(2 * _PART + 1)
    async with proxied(bucket) as (proxy, storage):
        proxy.faults = {
            "create": ["429 TooManyRequests", "200 InternalError"],
            "PUT": ["400 RequestTimeout", "lost", *["503 SlowDown"] * 5, "", "408 Timeout"],
            "complete": ["200 InternalError", "lost"],
        }
        await storage.write("file", once(data))
        assert not any(proxy.faults.values())
        assert await content_of(storage, "file") == data


@pytest.mark.parametrize(
    ("kind", "faults", "error"),
    [
        ("PUT", ["403 AccessDenied"], FailedPrecondition),
        ("PUT", ["501 NotImplemented"], FailedPrecondition),
        ("PUT", ["503 SlowDown"] * 100, Unavailable),
        ("complete", ["503 SlowDown", "404 NoSuchUpload"], FailedPrecondition),
    ],
)
async def test_failed_upload_is_aborted_and_keeps_the_old_file(
    bucket: Destination, kind: str, faults: list[str], error: type[Exception]
) -> None:
    old = os.urandom(_PART + 1)
    async with proxied(bucket) as (proxy, storage):
        await storage.write("file", once(old))
        proxy.faults[kind] = list(faults)
        with pytest.raises(error, match=faults[-1].split()[1]):
            await storage.write("file", once(os.urandom(len(old))))
        assert proxy.aborted
        assert await content_of(storage, "file") == old


@pytest.mark.parametrize("ignores_ranges", [False, True])
async def test_interrupted_download_resumes(bucket: Destination, ignores_ranges: bool) -> None:
    data = os.urandom(4 * _PART)
    async with proxied(bucket) as (proxy, storage):
        await storage.write("file", once(data))
        proxy.ignores_ranges = ignores_ranges
        proxy.faults["GET"] = ["503 SlowDown", "cut", "429 SlowDown", "cut"]
        assert await content_of(storage, "file") == data
        assert not proxy.faults["GET"]


async def test_download_fails_if_the_file_is_replaced(bucket: Destination) -> None:
    async with proxied(bucket) as (proxy, storage):
        await storage.write("file", once(os.urandom(900)))
        proxy.faults["GET"] = ["cut"]
        chunks = storage.read("file")
        await anext(chunks)
        await storage.write("file", once(os.urandom(900)))
        with pytest.raises(FailedPrecondition, match="was replaced during the download"):
            await anext(chunks)
        assert proxy.ranges == ["bytes=450-"]


def test_default_retries_last_two_minutes_unless_store_never_responded() -> None:
    assert sum(RetryPolicy().delays(has_answered=True)) >= 120
    assert 5 <= sum(RetryPolicy().delays(has_answered=False)) < 20


async def test_upload_whose_content_fails_is_aborted(bucket: Destination) -> None:
    async def cut() -> AsyncIterator[bytes]:
        yield bytes(3 * _PART)
        raise ConnectionResetError

    async with proxied(bucket) as (proxy, storage):
        with pytest.raises(ConnectionResetError):
            await storage.write("file", cut())
        assert proxy.aborted


async def test_job_ends_only_after_its_stalled_upload_is_aborted(bucket: Destination) -> None:
    async with proxied(bucket) as (proxy, storage):
        proxy.abort_seconds = 0.3
        server = RepositoryServer(RepositoryFiles(storage, "v"), Permission.APPEND, print)
        login = base64.b64encode(f"shoal:{server.token}".encode()).decode()
        async with server.listening() as port:
            _, restic = await asyncio.open_connection("127.0.0.1", port)
            head = f"POST /data/{'0' * 64} HTTP/1.1\r\nHost: h\r\nContent-Length: 9999\r\n"
            restic.write(f"{head}Authorization: Basic {login}\r\n\r\n".encode() + bytes(5000))
            await until(lambda: proxy.part_sizes)
        restic.close()
        assert proxy.aborted


async def test_only_old_uploads_of_the_named_files_are_aborted(bucket, monkeypatch) -> None:
    async def open_uploads() -> list[str]:
        listed = await storage._document("GET", "", {"uploads": ""})
        return sorted(key.text for key in listed.iterfind("{*}Upload/{*}Key"))

    async with proxied(replace(bucket, location="s3://bucket/p")) as (_, storage):
        keys = ["p/other", "p/volumes/a", "p/volumes/b", "q/volumes/a"]
        for key in keys:
            await storage._document("POST", key, {"uploads": ""})
        await storage.abort_abandoned(("volumes/",))
        assert await open_uploads() == keys
        monkeypatch.setattr(s3, "_ABANDONED_AFTER", timedelta(minutes=-1))
        await storage.abort_abandoned(("volumes/",))
        assert await open_uploads() == ["p/other", "q/volumes/a"]
