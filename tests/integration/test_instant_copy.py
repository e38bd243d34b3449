"""A copy of one instant has the files as they were during the pause."""

import os
import shutil
import stat
import subprocess
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path

import pytest

from agent.backups.files import instant_copy
from agent.backups.files.instant_copy import InstantCopy
from shoal.model.errors import FailedPrecondition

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


async def test_copy_has_the_changes_up_to_the_pause(volume: Path) -> None:
    @asynccontextmanager
    async def paused():
        change(volume)
        yield

    await InstantCopy(volume, volume.with_name("copy")).make(paused)
    check_same(volume, volume.with_name("copy"))


async def test_copy_that_cannot_catch_up_pauses_nothing(volume: Path, monkeypatch) -> None:
    monkeypatch.setattr(instant_copy, "PAUSE_SECONDS", 0)
    with pytest.raises(FailedPrecondition, match="would pause the service"):
        await InstantCopy(volume, volume.with_name("copy")).make(pytest.fail)


def add_special_files(volume: Path) -> None:
    os.truncate(volume / "table", 64 << 20)
    os.mkfifo(volume / "pipe")
    os.mknod(volume / "null", stat.S_IFCHR, os.makedev(1, 3))


async def test_holes_stay_and_pipes_and_devices_are_not_read(volume: Path) -> None:
    add_special_files(volume)
    await InstantCopy(volume, copy := volume.with_name("copy")).make(nullcontext)
    assert (copy / "table").stat().st_blocks < 1000
    assert (copy / "pipe").is_fifo()
    assert (copy / "null").is_char_device()
