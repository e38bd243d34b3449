"""Files that a host needs to start are synced to disk before they are renamed into place."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from agent.network.default_bridge import load_or_choose
from agent.volumes import users_file
from agent.volumes.local_driver import Volumes
from shoal.common.clock import SystemClock
from shoal.common.cluster.known_managers import save_managers

WRITERS: dict[str, Callable[[Path], object]] = {
    "volume": lambda state: Volumes(state, SystemClock()).ensure("data"),
    "managers": lambda state: save_managers(str(state), ["192.0.2.1:2377"]),
    "bridge": lambda state: load_or_choose(state, "zz", fresh=False),
}


@pytest.mark.parametrize("what", WRITERS)
def test_record_and_its_directory_are_fsynced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, what: str
) -> None:
    synced: dict[int, int] = {}

    def fsync(descriptor: int) -> None:
        synced[os.fstat(descriptor).st_ino] = os.fstat(descriptor).st_size

    monkeypatch.setattr(os, "fsync", fsync)
    WRITERS[what](tmp_path)
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    [file] = [path for path in files if path.stat().st_size]  # an empty one has only its entry
    assert synced.get(file.stat().st_ino) == file.stat().st_size
    assert all(path.parent.stat().st_ino in synced for path in files)


def test_volume_with_empty_record_keeps_its_data(tmp_path: Path) -> None:
    data = Path(Volumes(tmp_path, SystemClock()).ensure("data").mountpoint, "file")
    data.write_text("kept")
    (tmp_path / "data" / "volume.json").write_bytes(b"")
    assert Volumes(tmp_path, SystemClock()).ensure("data").mountpoint == str(data.parent)
    assert data.read_text() == "kept"


def test_old_volume_that_has_lost_its_record_stays_old(tmp_path: Path) -> None:
    files = tmp_path / "data" / "_data"
    files.mkdir(parents=True)
    (files / "file").write_text("written without /.dockerenv")
    Volumes(tmp_path, SystemClock()).ensure("data")
    assert users_file.read(files) is None
