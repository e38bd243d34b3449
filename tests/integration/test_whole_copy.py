"""A copy of one instant has the files as they were during the pause."""

import mmap
import os
import shutil
import stat
import subprocess
from collections.abc import Callable, Iterator
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path

import pytest

from agent.backups.consistency import instant_copy, whole_copy
from agent.backups.consistency.whole_copy import WholeCopy
from shoal.model.errors import FailedPrecondition
from tests.small_file_system import small_file_system

pytestmark = pytest.mark.root


@pytest.fixture
def volume(tmp_path: Path) -> Path:
    for name in ("same", "table", "log", "dropped/1", "linked/1", "../outside/1"):
        (file := tmp_path / "volume" / name).parent.mkdir(parents=True, exist_ok=True)
        file.write_text("old")
    (tmp_path / "copy").mkdir()
    return tmp_path / "volume"


def change(volume: Path) -> None:
    before = (volume / "table").stat()
    (volume / "table").write_text("new")
    os.utime(volume / "table", ns=(before.st_atime_ns, before.st_mtime_ns))
    (volume / "log").rename(volume / "next-log")
    shutil.rmtree(volume / "dropped")
    shutil.rmtree(volume / "linked")
    (volume / "linked").symlink_to(volume.with_name("outside"))


def check_same(volume: Path, copy: Path) -> None:
    subprocess.run(["diff", "--recursive", "--no-dereference", volume, copy], check=True)


async def check_copy_after(volume: Path, last_change: Callable[[], object]) -> None:
    @asynccontextmanager
    async def paused():
        last_change()
        yield

    await WholeCopy(volume, copy := volume.with_name("copy")).make(paused)
    check_same(volume, copy)


async def test_copy_has_the_changes_up_to_the_pause(volume: Path) -> None:
    await check_copy_after(volume, lambda: change(volume))


async def test_copy_that_cannot_catch_up_pauses_nothing(volume: Path, monkeypatch) -> None:
    monkeypatch.setattr(instant_copy, "PAUSE_SECONDS", 0)
    with pytest.raises(FailedPrecondition, match="would pause the service"):
        await WholeCopy(volume, volume.with_name("copy")).make(pytest.fail)


def add_special_files(volume: Path) -> None:
    os.truncate(volume / "table", 64 << 20)
    os.mkfifo(volume / "pipe")
    os.mknod(volume / "null", stat.S_IFCHR, os.makedev(1, 3))


async def test_holes_stay_and_pipes_and_devices_are_not_read(volume: Path) -> None:
    add_special_files(volume)
    await WholeCopy(volume, copy := volume.with_name("copy")).make(nullcontext)
    assert (copy / "table").stat().st_blocks < 1000
    assert (copy / "pipe").is_fifo()
    assert (copy / "null").is_char_device()


@pytest.fixture
def mapping(volume: Path) -> Iterator[mmap.mmap]:
    with (volume / "table").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        yield mapped


async def test_copy_has_writes_through_a_mapping(volume: Path, mapping, monkeypatch) -> None:
    """Only the first write to a page changes the file's times."""
    monkeypatch.setattr(whole_copy, "SETTLED_SECONDS", 0)
    mapping.write(b"n")
    await check_copy_after(volume, lambda: mapping.write(b"ew"))


async def test_copy_has_writes_that_set_no_time_at_all(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(whole_copy, "SETTLED_SECONDS", 0)
    with small_file_system(tmp_path / "memory", 1) as memory:
        (memory / "copy").mkdir()
        (volume := memory / "volume").mkdir()
        (volume / "table").write_text("old")
        with (volume / "table").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
            mapping.write(b"n")
            await check_copy_after(volume, lambda: mapping.write(b"ew"))


async def test_copy_has_a_directory_that_replaced_another(volume: Path, monkeypatch) -> None:
    """A rename changes no time of the files in the directory."""
    monkeypatch.setattr(whole_copy, "SETTLED_SECONDS", 0)
    (volume / "linked/1").write_text("new")
    shutil.copystat(volume / "dropped/1", volume / "linked/1")

    def swap() -> None:
        (volume / "dropped").rename(volume / "former")
        (volume / "linked").rename(volume / "dropped")

    await check_copy_after(volume, swap)


async def test_copy_writes_through_no_link_of_an_earlier_pass(volume: Path) -> None:
    (volume / "link").symlink_to(outside := volume.with_name("outside"))

    def replace_link() -> None:
        (volume / "link").unlink()
        (volume / "link").mkdir()
        (volume / "link/1").write_text("new")

    await check_copy_after(volume, replace_link)
    assert (outside / "1").read_text() == "old"


async def test_unchanged_file_is_not_copied_during_the_pause(volume: Path, monkeypatch) -> None:
    monkeypatch.setattr(whole_copy, "SETTLED_SECONDS", 0)
    copy, earlier = volume.with_name("copy") / "linked/1", volume.with_name("earlier")
    await check_copy_after(volume, lambda: earlier.hardlink_to(copy))
    assert copy.samefile(earlier)


async def test_copy_keeps_hard_links_that_changed_between_passes(volume: Path) -> None:
    (volume / "twin").hardlink_to(volume / "table")
    await check_copy_after(volume, lambda: (volume / "twin").write_text("new"))
    assert (volume.with_name("copy") / "twin").stat().st_nlink == 2
