"""Local volumes under concurrent requests."""

import shutil
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from agent.volumes.local_driver import Volumes
from shoal.common.clock import SystemClock
from shoal.model.assignment import AssignedVolumes, ClaimedVolume, OutdatedVolume
from shoal.model.errors import Conflict, NotFound

AT_ONCE = 8


def at_once[T](work: Callable[[], T]) -> list[T]:
    """Run `work` in many threads simultaneously; return their results."""
    gate = threading.Barrier(AT_ONCE)

    def run(_: int) -> T:
        gate.wait()
        return work()

    with ThreadPoolExecutor(AT_ONCE) as threads:
        return list(threads.map(run, range(AT_ONCE)))


@pytest.fixture
def volumes(tmp_path: Path) -> Volumes:
    return Volumes(tmp_path / "volumes", SystemClock())


def test_concurrent_creates_make_one_volume(volumes: Volumes, tmp_path: Path) -> None:
    for number in range(20):
        made = at_once(lambda name=f"v{number}": volumes.ensure(name))  # type: ignore[misc]
        assert made == made[:1] * AT_ONCE
    again = Volumes(tmp_path / "volumes", SystemClock())
    assert list(again) == list(volumes)


def test_volume_about_to_be_used_cannot_be_removed(volumes: Volumes) -> None:
    volumes.ensure("v", claimed_by="web")
    with pytest.raises(Conflict, match=r"volume is in use - \[web\]"):
        volumes.remove("v")
    volumes.release("web")
    with pytest.raises(Conflict, match=r"in use - \[db\]"):
        volumes.remove("v", lambda _: ["db"])
    volumes.remove("v")
    with pytest.raises(NotFound):
        volumes.remove("v")


def test_only_one_of_concurrent_removals_succeeds(volumes: Volumes, tmp_path: Path) -> None:
    volumes.ensure("v")

    def removed() -> bool:
        try:
            volumes.remove("v")
        except NotFound:
            return False
        return True

    assert sorted(at_once(removed)) == [False] * (AT_ONCE - 1) + [True]
    assert not list((tmp_path / "volumes").iterdir())


def test_manually_deleted_volume_can_be_removed(volumes: Volumes, tmp_path: Path) -> None:
    volumes.ensure("v")
    shutil.rmtree(tmp_path / "volumes" / "v")
    volumes.remove("v")
    assert not list(volumes)


def test_create_and_remove_do_not_scan_other_volumes(
    volumes: Volumes, monkeypatch: pytest.MonkeyPatch
) -> None:
    volumes.ensure("kept")
    assert "kept" in volumes.report.local
    with monkeypatch.context() as patch:
        patch.setattr("agent.volumes.local_driver.is_on_local_disk", None)
        patch.setattr(Path, "glob", None)
        volumes.remove(volumes.ensure().name)
        volumes.ensure("new")
    assert volumes.report.local == ("kept", "new")


def test_removal_also_finishes_one_interrupted_by_crash(tmp_path: Path) -> None:
    (tmp_path / ".removed-1" / "_data").mkdir(parents=True)
    volumes = Volumes(tmp_path, SystemClock())
    volumes.remove(volumes.ensure().name)
    assert not list(tmp_path.iterdir())


def test_claimed_volume_is_removed_only_on_request(volumes: Volumes) -> None:
    volumes.ensure("data")
    volumes.assign(AssignedVolumes(claimed=(ClaimedVolume(name="data", service="db"),)))
    with pytest.raises(Conflict, match="in use by service db"):
        volumes.remove("data")
    volumes.remove("data", if_claimed=True)
    assert "data" not in volumes


def test_mark_of_outdated_copy_outlasts_assignments_and_restart(
    volumes: Volumes, tmp_path: Path
) -> None:
    volumes.ensure("data")
    mark = OutdatedVolume(name="data", service="db", moved_to="w2")
    volumes.assign(AssignedVolumes(outdated=(mark,)))
    volumes.assign(AssignedVolumes())
    restarted = Volumes(tmp_path / "volumes", SystemClock())
    assert restarted.outdated == {"data": mark}
    restarted.unmark("data")
    assert Volumes(tmp_path / "volumes", SystemClock()).outdated == {}
