"""An S3 URL names a backup's file, or the prefix of a schedule."""

import argparse
from pathlib import Path

import pytest
from msgspec.structs import replace

from shoal.cli.backup import places
from shoal.common.backup.storage import open_storage
from shoal.common.clock import SystemClock
from shoal.model.errors import NotFound
from tests.integration.s3_server import KEYS, s3_server
from tests.integration.test_s3_storage import once

OLD, NEW = (f"shoal-aaaaaaaaaaaa-2020010{day}T030000Z.backup" for day in (1, 2))


async def test_prefix_gives_its_newest_backup_and_a_key_stays(
    tmp_path: Path, monkeypatch
) -> None:
    async def chosen(file: str) -> str:
        arguments = argparse.Namespace(file=file, at=None, cluster_id=None)
        await places.choose_file(arguments)
        return arguments.file

    with s3_server(tmp_path) as bucket:
        monkeypatch.setattr(
            places, "access_to", lambda at, _: (replace(bucket, location=at), KEYS)
        )
        async with open_storage(bucket, KEYS, SystemClock()) as storage:
            for name in (OLD, NEW, "volumes/config"):
                await storage.write(name, once(b"content"))
        place = bucket.location.rstrip("/")
        assert await chosen(place) == await chosen(f"{place}/") == f"{place}/{NEW}"
        for file in (f"{place}/{OLD}", f"{place}/missing"):
            assert await chosen(file) == file
        with pytest.raises(NotFound, match="has no scheduled backup"):
            await chosen("/".join(place.split("/")[:3]))
