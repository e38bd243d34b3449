"""The real restic restores onto a small file system."""

import asyncio
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from agent.backups.files import snapshots
from agent.disk.room_guard import room_guard
from shoal.common.backup.restic import Restic
from shoal.common.backup.stored_size import stored_size
from shoal.model.errors import ResourceExhausted
from tests.small_file_system import small_file_system

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

MIB = 1 << 20


@pytest.fixture(scope="module")
def restic(tmp_path_factory: pytest.TempPathFactory) -> Restic:
    directory = tmp_path_factory.mktemp("restic")
    found = Restic(str(directory / "repository"), "key", directory)
    asyncio.run(found.run("init"))
    return found


@pytest.fixture
def volume(tmp_path: Path) -> Path:
    (directory := tmp_path / "_data").mkdir()
    return directory


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    with small_file_system(tmp_path / "disk", 16, inodes=1000) as place:
        yield place


def described(path: Path) -> tuple:
    info = path.lstat()
    attributes = {name: os.getxattr(path, name) for name in os.listxattr(path)}
    content = path.read_bytes() if path.is_file() else None
    owner = info.st_uid, info.st_gid
    return info.st_mode, owner, info.st_nlink, info.st_mtime_ns, attributes, content


@pytest.mark.slow
async def test_sparse_file_larger_than_the_disk_keeps_content_and_metadata(
    restic, volume, disk
):
    (folder := volume / 'a "*" \\xe9\né\u00a0').mkdir()
    with (image := folder / "[image]").open("wb") as file:
        for offset in (5, 7 * MIB - 3, 20 * MIB):
            file.seek(offset)
            file.write(os.urandom(5000))
        file.truncate(40 * MIB)
    os.chown(image, 70, 100_000)
    image.chmod(0o6750)
    os.setxattr(image, "trusted.origin", b"\0\xff")
    (folder / "link").hardlink_to(image)
    (folder / "small").write_text("small")
    saved = await snapshots.save_files(restic, volume, {})

    async with room_guard(disk, "a restore"):
        restored = await snapshots.restore_files(restic, saved.snapshot_id, disk)

    for name in ("", "[image]", "link", "small"):
        assert described(restored / folder.name / name) == described(folder / name)
    assert shutil.disk_usage(disk).used < 2 * MIB
    assert await stored_size(restic, saved.snapshot_id) < MIB


@pytest.mark.slow
async def test_large_file_is_not_reserved_at_once(disk):
    """`fallocate` would take the room faster than any guard can look."""
    command = (
        *snapshots.view_of(disk, "restore"),
        shutil.which("fallocate"),
        "-l1M",
        disk / "a",
    )
    process = await asyncio.create_subprocess_exec(*command, stderr=asyncio.subprocess.PIPE)
    assert b"not supported" in (await process.communicate())[1]


@pytest.mark.slow
async def test_restore_of_more_files_than_inodes_names_the_inodes(restic, volume, disk):
    for number in range(1100):
        (volume / str(number)).touch()
    saved = await snapshots.save_files(restic, volume, {})
    with pytest.raises(ResourceExhausted, match="inodes to spare"):
        async with room_guard(disk, "a restore"):
            await snapshots.restore_files(restic, saved.snapshot_id, disk, size=0)
