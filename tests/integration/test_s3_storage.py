"""Backup files in a real S3-compatible store, which checks every signature."""

import os
import re
import subprocess
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from shoal.common.backup.s3 import PART_BYTES
from shoal.common.backup.storage import open_storage
from shoal.common.clock import SystemClock
from shoal.model.backup import Credentials, Destination
from shoal.model.errors import FailedPrecondition
from tests.tools import tool

KEYS = Credentials(access_key="test", secret_key="test/secret+")


@pytest.fixture
def bucket(tmp_path: Path) -> Iterator[Destination]:
    (tmp_path / "bucket").mkdir()
    flags = ("--addr=127.0.0.1:0", f"--auth-key={KEYS.access_key},{KEYS.secret_key}")
    command = (str(tool("rclone", "s3")), "serve", "s3", *flags, str(tmp_path))
    environment = {"HOME": str(tmp_path)}
    if b" s3 " not in subprocess.check_output((*command[:2], "--help"), env=environment):
        pytest.skip("needs rclone 1.65 or later: install micromamba and run scripts/test")
    with subprocess.Popen(
        command, env=environment, stderr=subprocess.PIPE, text=True
    ) as server:
        try:
            assert server.stderr is not None
            found = (re.search(r"http://127\.0\.0\.1:\d+", line) for line in server.stderr)
            yield Destination(
                location="s3://bucket/a b/ü+&", endpoint=next(filter(None, found))[0]
            )
        finally:
            server.kill()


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
