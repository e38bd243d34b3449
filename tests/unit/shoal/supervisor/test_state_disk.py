"""A host does not start with an empty state directory while its disk is not mounted."""

import threading
from pathlib import Path

import pytest

from shoal.model.errors import FailedPrecondition
from shoal.supervisor.state_disk import wait_for_state_disk


@pytest.fixture
def disk(tmp_path: Path) -> Path:
    (point := tmp_path / "data").mkdir()
    mounted = "/dev/a / ext4 defaults\nproc /proc proc defaults\n"
    (tmp_path / "fstab").write_text(f"{mounted}/dev/b {point} ext4 nofail 0 2\n")
    return point


@pytest.mark.parametrize("state", ["data", "data/shoal", "link"])
def test_empty_state_on_a_missing_disk_is_refused(disk: Path, state: str) -> None:
    (disk.parent / "link").symlink_to(disk / "shoal")
    with pytest.raises(FailedPrecondition, match=f"{disk} is not mounted.*fstab"):
        wait_for_state_disk(disk.parent / state, disk.parent, seconds=0)
    assert not any(disk.iterdir())


def test_host_starts_once_its_state_is_there(disk: Path) -> None:
    arrival = threading.Timer(0.1, (disk / "host.lock").touch)
    arrival.start()
    wait_for_state_disk(disk, disk.parent)
    assert (disk / "host.lock").exists()
    arrival.join()


@pytest.mark.parametrize("state", ["elsewhere", "/proc/shoal"])
def test_new_state_outside_of_missing_disks_is_accepted(disk: Path, state: str) -> None:
    assert wait_for_state_disk(disk.parent / state, disk.parent, seconds=0) is None
