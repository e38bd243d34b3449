"""Backup files in a real S3-compatible store, which checks every signature."""

import os
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from shoal.common.backup.s3 import PART_BYTES
from shoal.common.backup.storage import open_storage
from shoal.common.clock import SystemClock
from shoal.model.cluster_backups import Destination
from shoal.model.errors import FailedPrecondition
from tests.integration.s3_server import KEYS, s3_server


@pytest.fixture
def bucket(tmp_path: Path) -> Iterator[Destination]:
    with s3_server(tmp_path) as destination:
        yield destination


async def once(data: bytes) -> AsyncIterator[bytes]:
    yield data


async def test_files_are_written_listed_read_and_deleted(bucket: Destination) -> None:
    files = {
        "shoal-small": b"one request",
        "shoal-large": os.urandom(PART_BYTES + 1),
        "other": b"x",
    }
    async with open_storage(bucket, KEYS, SystemClock()) as storage:
        for name, content in files.items():
            await storage.write(name, once(content))
            assert b"".join([chunk async for chunk in storage.read(name)]) == content
        await storage.delete("shoal-large")
        assert await storage.names("shoal-") == ["shoal-small"]
    async with open_storage(
        bucket, replace(KEYS, secret_key="wrong"), SystemClock()
    ) as storage:
        with pytest.raises(FailedPrecondition, match="SignatureDoesNotMatch"):
            await storage.names("")


@pytest.mark.parametrize("backend", ["s3", "directory"])
async def test_folders_sizes_and_ranges(request, tmp_path: Path, backend: str) -> None:
    directory = Destination(location=str(tmp_path / "new"))
    destination = request.getfixturevalue("bucket") if backend == "s3" else directory
    async with open_storage(destination, KEYS, SystemClock()) as storage:
        assert (await storage.folders("v/"), await storage.sizes("v/")) == ([], {})
        for name in ("v/a/config", "v/a/config2", "v/a/data/00/1", "v/ab/config", "v/file"):
            await storage.write(name, once(b"0123456789"))
        assert sorted(await storage.folders("v/")) == ["a", "ab"]
        assert await storage.sizes("v/a/config") == {"v/a/config": 10}
        assert await storage.sizes("v/a/data/") == {"v/a/data/00/1": 10}
        assert await storage.sizes("v/a/conf") == {}
        for offset, length, part in (
            (0, 3, b"012"),
            (4, 2, b"45"),
            (7, None, b"789"),
            (2, 0, b""),
        ):
            assert b"".join([c async for c in storage.read("v/file", offset, length)]) == part
