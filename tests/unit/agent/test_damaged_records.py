"""A damaged record deletes nothing, and one that fences counts as its strictest value."""

import shutil
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.cluster.tasks.task_journal import NO_STAMP, Entry, Journal
from agent.disk.state_files import StateFiles
from agent.engine import monitor_files, records
from agent.engine.container import Directories
from agent.engine.damaged_records import load_containers
from agent.mesh.stored_state import MeshFiles
from agent.plugins.shares import BoundPath, ShareNotMounted
from agent.replication.qemu.image import Image
from agent.replication.saved_state import SavedState
from agent.replication.state_store import DiskStateStore
from agent.volumes.local_driver import Volumes
from agent.volumes.records import write_mark
from shoal.common.clock import SystemClock
from shoal.common.host.config import HostConfig
from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.host.state_layout import keep_directories, repair_layout
from shoal.model.assignment import OutdatedVolume, Stamp
from shoal.model.errors import Unavailable
from tests.containers import make_record, make_shares
from tests.damage.file_damage import RECORD_DAMAGES, cut, missing
from tests.unit.agent.replication.pair import NEW


@pytest.fixture(params=RECORD_DAMAGES)
def damage(request):
    return RECORD_DAMAGES[request.param]


@pytest.fixture
def damaged(tmp_path):
    return DamagedFiles(tmp_path, tmp_path / "run")


def test_container_comes_from_spare_or_is_kept_as_dead(tmp_path, damaged, damage):
    record = replace(make_record(), restart_count=2)
    (directory := tmp_path / "containers" / record.id).mkdir(parents=True)
    file = directory / "container.json"
    directories = Directories(directory.parent, tmp_path, StateFiles(tmp_path / "w", damaged))
    records.save(directory, record)
    damage(file)
    ((_, container),) = load_containers(directories)
    assert (container.record, container.damage) == (record, "")
    damage(file)
    damage(directory / "container.json.spare")
    for _ in range(2):
        ((_, container),) = load_containers(directories)
        assert (container.id, container.state.status) == (record.id, "dead")
        assert damaged.is_reported(file)
        container.change_state(status="exited")  # it must not become the record


def test_cut_container_record_does_not_go_back_to_earlier_state(tmp_path):
    (directory := tmp_path / "containers" / make_record().id).mkdir(parents=True)
    for count in range(5):
        records.save(directory, replace(make_record(), restart_count=count))
    cut(directory / "container.json")
    directories = Directories(directory.parent, tmp_path, StateFiles(tmp_path / "w"))
    ((_, container),) = load_containers(directories)
    assert container.record.restart_count == 4


@pytest.mark.parametrize("lost", ["container.json*", "."])
def test_container_without_record_is_kept_and_strays_are_left_alone(tmp_path, damaged, lost):
    (directory := tmp_path / "containers" / make_record().id).mkdir(parents=True)
    (incomplete := directory.with_name("a" * 64)).joinpath("fs").mkdir(parents=True)
    directory.with_name("lost+found").mkdir()
    monitor_files.write(directory)
    if lost == ".":
        directory.rmdir()
    directories = Directories(directory.parent, tmp_path, StateFiles(tmp_path / "w", damaged))
    found = dict(load_containers(directories))
    assert (found.pop(directory).state.status, found) == ("dead", {incomplete: None})
    assert damaged.is_reported(directory / "container.json")


@pytest.mark.parametrize("lost", ["data", "data/_data"])
def test_lost_volume_is_not_used_empty_until_it_is_created_again(tmp_path, damaged, lost):
    Volumes(tmp_path, SystemClock()).ensure("data")
    shutil.rmtree(tmp_path / lost)
    Volumes(tmp_path, SystemClock(), damaged).expect("data")
    volumes = Volumes(tmp_path, SystemClock(), damaged)
    volumes.ensure("data", claimed_by="container")
    with pytest.raises(Unavailable, match="data/_data is missing"):
        volumes.check_open("data")
    assert damaged.is_reported(tmp_path / "data")
    assert Path(volumes.ensure("data").mountpoint).is_dir()
    volumes.check_open("data")
    assert not damaged.problems()


def test_crash_during_volume_removal_leaves_no_damage(tmp_path, damaged, monkeypatch):
    volumes = Volumes(tmp_path, SystemClock())
    Path(volumes.ensure("data").mountpoint, "file").touch()
    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", lambda *_: sys.exit())
        with pytest.raises(SystemExit):
            volumes.remove("data")
    assert [volume.name for volume in Volumes(tmp_path, SystemClock(), damaged)] == ["data"]
    assert not damaged.problems()


def test_volume_without_record_keeps_its_data(tmp_path, damaged):
    for name in ("data", "lost+found"):
        (tmp_path / name / "_data/file").mkdir(parents=True)
    (tmp_path / "incomplete/_data").mkdir(parents=True)
    volumes = Volumes(tmp_path, SystemClock(), damaged)
    assert [volume.name for volume in volumes] == ["data"]
    volumes.check_open("data")
    assert damaged.is_reported(tmp_path / "data/volume.json")


def test_wrong_directories_are_reported_and_link_to_data_stays(tmp_path, damaged):
    keep_directories(tmp_path, damaged)
    assert not damaged.problems()
    names = ("audit", "networks", "volumes")
    for name in names:
        (tmp_path / name).rmdir()
    (tmp_path / "networks").touch()
    (tmp_path / "volumes").symlink_to("disk")
    repair_layout(tmp_path, damaged)
    keep_directories(tmp_path, damaged)
    damaged.review()
    assert all(damaged.is_reported(tmp_path / name) for name in names)
    assert [(tmp_path / name).is_dir() for name in names] == [True, True, False]
    (tmp_path / "disk").mkdir()
    repair_layout(tmp_path, damaged)
    assert not damaged.is_reported(tmp_path / "volumes")


@pytest.mark.parametrize("way", [*RECORD_DAMAGES.values(), missing])
def test_lost_journal_keeps_its_fence_until_the_node_leaves(tmp_path, damaged, way):
    Journal(tmp_path).save(Entry(stamp=Stamp(incarnation=2, epoch=7, revision=50)))
    way(tmp_path / "agent.json")
    for _ in range(2):
        journal = Journal(tmp_path, StateFiles(tmp_path / "w", damaged))
        assert journal.load().stamp == Stamp(incarnation=2, epoch=7, revision=0)
        assert damaged.is_reported(tmp_path / "agent.json")
    journal.remove()
    assert (Journal(tmp_path).load(), damaged.problems()) == (Entry(), ())


def test_volumes_stay_listed_and_fenced(tmp_path, damaged, damage):
    volumes = Volumes(tmp_path, SystemClock())
    Path(volumes.ensure("data").mountpoint, "file").touch()
    volumes.ensure("share", options={"type": "nfs", "device": ":/x"})
    write_mark(tmp_path / "data", OutdatedVolume(name="data", service="db", moved_to="w1"))
    files = [
        tmp_path / n for n in ("data/volume.json", "data/outdated.json", "share/volume.json")
    ]
    for file in files:
        damage(file)
    volumes = Volumes(tmp_path, SystemClock(), damaged)
    assert [volume.name for volume in volumes] == ["data", "share"]
    assert all(map(damaged.is_reported, files))
    volumes.check_open("data")
    volumes.ensure("share", claimed_by="container")
    with pytest.raises(Unavailable, match=r"share/volume\.json is damaged"):
        volumes.check_open("share")
    volumes.ensure("data", labels={"a": "b"})
    assert "data" in volumes.outdated
    volumes.unmark("data")
    volumes.release("container")
    volumes.remove("share")
    assert Volumes(tmp_path, SystemClock(), damaged).get("data").labels == {"a": "b"}
    assert not damaged.problems()


def test_journal_is_reported_until_assignments_arrive(tmp_path, damaged, damage):
    entry = Entry(stamp=replace(NO_STAMP, revision=5))
    Journal(tmp_path).save(entry)
    damage(tmp_path / "agent.json")
    journal = Journal(tmp_path, StateFiles(tmp_path / "w", damaged))
    journal.save(journal.load())
    assert damaged.is_reported(tmp_path / "agent.json")
    journal.save(entry)
    assert not damaged.problems()


def test_removed_node_stays_removed(tmp_path, damage):
    files = MeshFiles(HostConfig(state=str(tmp_path), run=str(tmp_path / "run")))
    files.load_or_create_key()
    files.save_removal("the node was removed")
    damage(tmp_path / "mesh/removed")
    assert files.load_removal()


@pytest.mark.parametrize("way", sorted(RECORD_DAMAGES.keys() - {"object"}))  # a valid list
async def test_bind_of_empty_directory_waits_for_list_of_shares(tmp_path, way):
    for name in ("state", "empty", "used/file"):
        (tmp_path / name).mkdir(parents=True)
    (file := tmp_path / "state/shares.json").write_text('{"/mnt/nas": "nfs"}')
    RECORD_DAMAGES[way](file)
    async with make_shares(tmp_path) as shares:
        await shares.check([BoundPath(str(tmp_path / "used"))])
        for name in ("empty", "empty/missing"):
            with pytest.raises(ShareNotMounted, match=r"shares\.json is damaged"):
                await shares.check([BoundPath(str(tmp_path / name))])
        file.rmdir() if file.is_dir() else file.unlink()
        await shares.check([BoundPath(str(tmp_path / "empty"))])


async def test_replication_state_is_repaired_or_reported(tmp_path, damaged, damage):
    state, store = SavedState(record=NEW), DiskStateStore(tmp_path / "states", damaged)
    await store.save(state)
    first, second = sorted((tmp_path / "states").iterdir())
    damage(first)
    assert await store.load() == [state]
    assert first.read_bytes().rstrip() == second.read_bytes().rstrip()
    damage(first)
    damage(second)
    assert await store.load() == []
    assert damaged.is_reported(first)
    await store.save(state)
    assert (await store.load(), damaged.problems()) == ([state], ())


def test_image_of_replicated_volume_outlives_its_size_note(tmp_path, damage):
    with (tmp_path / "image").open("wb") as image:
        image.seek(2 << 20)
        image.write(b"data")
    (tmp_path / "reserved").write_text(str(3 << 20))
    damage(tmp_path / "reserved")
    assert Image(tmp_path).reserved() == 3 << 20
    assert (tmp_path / "reserved").read_text() == str(3 << 20)
