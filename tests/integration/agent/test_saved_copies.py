"""The saved states of replicated volumes survive torn writes, and work on a full disk."""

import errno
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.disk.tree_sizes import measure_files
from agent.replication.saved_state import SavedState
from agent.replication.state_store import DiskStateStore
from tests.unit.agent.replication.pair import NEW

OLD = SavedState(record=NEW)
NEWER = SavedState(record=replace(NEW, epoch=2), join_epoch=2, mark="m" * 25)


def tear(file: Path) -> None:
    file.write_bytes(file.read_bytes().replace(b'"epoch":', b'"epoch":9', 1))


async def test_state_is_loaded_as_saved_until_it_is_removed(tmp_path: Path) -> None:
    store = DiskStateStore(tmp_path / "states")
    await store.save(NEWER)
    await store.save(OLD)  # a shorter one
    assert await store.load() == [OLD]

    await store.remove(NEW.uid)

    assert list((tmp_path / "states").iterdir()) == []


async def test_loaded_state_survives_a_second_torn_write(tmp_path: Path) -> None:
    store = DiskStateStore(tmp_path)
    await store.save(OLD)
    old = (tmp_path / "uid.2").read_bytes()
    await store.save(NEWER)
    (tmp_path / "uid.2").write_bytes(old)  # the power failed between the two files
    assert await store.load() == [NEWER]

    tear(tmp_path / "uid.1")

    assert await store.load() == [NEWER]


async def test_damaged_state_is_not_believed(tmp_path: Path) -> None:
    await DiskStateStore(tmp_path).save(OLD)

    tear(tmp_path / "uid.1")
    tear(tmp_path / "uid.2")

    assert await DiskStateStore(tmp_path).load() == []


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64k", "tmpfs", tmp_path], check=True)
    yield tmp_path
    subprocess.run(["umount", tmp_path], check=True)


async def test_state_is_saved_on_a_full_disk(small_disk: Path) -> None:
    store = DiskStateStore(small_disk / "states")
    await store.save(OLD)
    with pytest.raises(OSError, match=str(errno.ENOSPC)):
        (small_disk / "filler").write_bytes(bytes(1 << 20))

    await store.save(NEWER)

    assert await store.load() == [NEWER]


def test_directory_is_measured_without_holes_and_hard_links(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"x" * (1 << 20))
    (tmp_path / "link").hardlink_to(tmp_path / "file")
    with (tmp_path / "sparse").open("wb") as sparse:
        sparse.truncate(1 << 30)

    size, files = measure_files(tmp_path)

    assert (size >> 20, files) == (1, 2)
