"""State that a failing disk rejects is buffered, and survives agent restarts."""

import asyncio
import errno
from pathlib import Path

import pytest

from agent.disk import state_files
from agent.disk.state_files import StateFiles, replace

pytestmark = pytest.mark.looptime


class Disk:
    """Accepts writes, or fails them with an errno."""

    def __init__(self, path: Path) -> None:
        self.refuses = 0
        self.state, self.run = path / "state", path / "run"
        self.state.mkdir()

    def write(self, file: Path, content: bytes) -> None:
        if self.refuses and self.state in file.parents:
            raise OSError(self.refuses, "refused")
        replace(file, content)


@pytest.fixture
def disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Disk:
    made = Disk(tmp_path)
    monkeypatch.setattr(state_files, "replace", made.write)
    return made


@pytest.mark.parametrize("reason", [errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO])
def test_buffered_state_survives_agent_restart(disk: Disk, reason: int) -> None:
    file, files = disk.state / "a", StateFiles(disk.run)
    files.keep(file, b"runs", disk.write)
    disk.refuses = reason
    files.keep(file, b"ended", disk.write)
    assert file.read_bytes() == b"runs"
    assert files.read(file) == b"ended"
    assert files.reason
    later = StateFiles(disk.run)
    assert later.read(file) == b"ended"
    later.flush()
    assert later.reason
    disk.refuses = 0
    later.flush()
    assert file.read_bytes() == b"ended"
    assert not later.reason
    assert not list(disk.run.iterdir())


def test_required_write_fails_on_full_disk(disk: Disk) -> None:
    file, files = disk.state / "a", StateFiles(disk.run)
    disk.refuses = errno.ENOSPC
    with pytest.raises(OSError, match="refused"):
        files.write(file, b"new", disk.write)
    files.keep(file, b"ended", disk.write)
    with pytest.raises(OSError, match="refused"):
        files.write(file, b"new", disk.write)
    assert files.read(file) == b"ended"
    disk.refuses = 0
    files.write(file, b"new", disk.write)
    files.flush()
    assert file.read_bytes() == b"new", "an older record never comes after a newer one"


def test_removed_file_is_not_recreated_by_flush(disk: Disk) -> None:
    files = StateFiles(disk.run)
    disk.refuses = errno.ENOSPC
    place = disk.state / "container"
    place.mkdir()
    for file in (place / "a", disk.state / "b"):
        files.keep(file, b"removing", disk.write)
    place.rmdir()
    files.remove(disk.state / "b")
    disk.refuses = 0
    assert not StateFiles(disk.run).reason
    files.flush()
    assert not files.reason
    assert not list(disk.state.iterdir())


def test_other_write_errors_are_raised(disk: Disk) -> None:
    disk.refuses = errno.EACCES
    with pytest.raises(PermissionError):
        StateFiles(disk.run).keep(disk.state / "a", b"x", disk.write)


async def test_buffered_state_is_flushed_when_disk_has_space(disk: Disk) -> None:
    file, files = disk.state / "a", StateFiles(disk.run)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(files.run())
        await asyncio.sleep(100)
        disk.refuses = errno.ENOSPC
        await asyncio.to_thread(files.keep, file, b"ended", disk.write)
        await asyncio.sleep(100)
        assert not file.exists()
        disk.refuses = 0
        await asyncio.sleep(1.1)
        assert file.read_bytes() == b"ended"
        running.cancel()
