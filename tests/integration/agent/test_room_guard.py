"""The guard of free disk, and the size of a copy, on a small real file system."""

import asyncio
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from agent.disk.room_guard import room_guard
from agent.disk.tree_sizes import copy_size
from shoal.common.linux.disk_space import exhausted_part
from shoal.model.errors import FailedPrecondition, ResourceExhausted
from shoal.model.volumes.room import CopySize
from tests.small_file_system import small_file_system

MIB = 1 << 20


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    with small_file_system(tmp_path / "disk", 32, inodes=1000) as place:
        yield place


async def copy(file: Path, megabytes: int, size: CopySize | None = None) -> None:
    async with room_guard(file.parent, "a copy", size, way="Use another node"):
        with file.open("wb", buffering=0) as output:
            for _ in range(megabytes * 8):
                output.write(bytes(MIB // 8))
                await asyncio.sleep(0.002)


async def test_copy_that_cannot_fit_is_refused_before_it_begins(disk: Path) -> None:
    with pytest.raises(ResourceExhausted, match=r"at least 41.9 MB.*33.6 MB free.*another"):
        await copy(disk / "file", 40, CopySize(least=40 * MIB))
    assert not os.listdir(disk)


@pytest.mark.parametrize(("written", "expected"), [(1, 400), (30, 30)])
async def test_copy_that_fits_is_not_stopped(disk: Path, written: int, expected: int) -> None:
    await copy(disk / "file", written, CopySize(expected=expected * MIB))


async def test_two_copies_that_fit_only_alone_do_not_fill_the_disk(disk: Path) -> None:
    size = CopySize(expected=20 * MIB, least=20 * MIB)
    copies = (copy(disk / name, 20, size) for name in "ab")
    results = await asyncio.gather(*copies, return_exceptions=True)  # noqa: TID251
    assert any(isinstance(result, ResourceExhausted) for result in results)
    assert not exhausted_part(os.statvfs(disk))


async def test_copy_is_stopped_before_the_inodes_run_out(disk: Path) -> None:
    with pytest.raises(ResourceExhausted, match="inodes"):  # noqa: PT012
        async with room_guard(disk, "a copy"):
            for number in range(2000):
                (disk / str(number)).touch()
                await asyncio.sleep(0.001 * (number > 700))
    assert not exhausted_part(os.statvfs(disk))


async def test_write_that_outruns_the_guard_gets_its_message(disk: Path) -> None:
    with pytest.raises(ResourceExhausted, match="no room for a copy"):
        async with room_guard(disk, "a copy"):
            (disk / "file").write_bytes(bytes(40 * MIB))


async def test_other_errors_pass_the_guard(disk: Path) -> None:
    with pytest.raises(FailedPrecondition, match="damaged"):
        async with room_guard(disk, "a copy"):
            raise FailedPrecondition("damaged")


def test_size_of_a_copy_counts_no_holes_links_or_reserved_room(disk: Path) -> None:
    (disk / "data").write_bytes(os.urandom(2 * MIB))
    os.link(disk / "data", disk / "link")
    os.truncate(shutil.copy(disk / "data", disk / "sparse"), 500 * MIB)
    with (disk / "reserved").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, 8 * MIB)
    assert copy_size(disk) == CopySize(expected=12 * MIB, least=4 * MIB, files=3)
