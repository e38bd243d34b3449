"""Volumes with mount options on the real kernel: mounting, unmounting and removal."""

import asyncio
import os
import subprocess
import threading
from pathlib import Path
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from agent.disk.tree_removal import remove_tree
from agent.engine.mounts.images_and_subpaths import PreparedMounts
from agent.engine.mounts.task_volume_options import mount_for_task
from agent.engine.mounts.volumes_with_options import VolumeMounts
from agent.engine.records import MountPoint, Record
from agent.volumes.local_driver import Volumes
from agent.volumes.records import Volume
from shoal.common.clock import SystemClock
from shoal.common.linux import libc
from shoal.common.linux.mountinfo import is_mounted
from shoal.model.errors import Conflict, InvalidArgument, Unimplemented
from tests.containers import make_record

pytestmark = pytest.mark.root


@pytest.fixture
def volumes(tmp_path: Path) -> Volumes:
    return Volumes(tmp_path / "volumes", SystemClock())


def user_of(volume: Volume, identity: str) -> Record:
    mount = MountPoint(type="volume", name=volume.name, destination="/v")
    return make_record(identity, mounts=(mount,))


async def test_removing_a_bind_volume_keeps_the_host_directory(
    volumes: Volumes, tmp_path: Path
) -> None:
    behind = tmp_path / "be hind"
    behind.mkdir()
    volume = volumes.ensure("v", options={"type": "none", "o": "bind", "device": str(behind)})
    mounts = VolumeMounts(volumes, volumes.directory.with_name("parts"))
    await mounts.mount(user_of(volume, "a"))
    try:
        assert is_mounted(Path(volume.mountpoint))
        (Path(volume.mountpoint) / "kept").touch()
    finally:
        volumes.remove("v")
    assert (behind / "kept").exists()
    assert "v" not in [volume.name for volume in volumes]


async def test_option_of_over_255_bytes_is_mounted(volumes: Volumes, tmp_path: Path) -> None:
    layers = [tmp_path / (name * 150) for name in "ab"]
    for layer in layers:
        layer.mkdir()
        (layer / layer.name[0]).touch()
    lower = f"ro,lowerdir={layers[0]}:{layers[1]}"
    volume = volumes.ensure("v", options={"type": "overlay", "o": lower, "device": "overlay"})
    try:
        await VolumeMounts(volumes, volumes.directory.with_name("parts")).mount(
            user_of(volume, "a")
        )
        assert sorted(os.listdir(volume.mountpoint)) == ["a", "b"]
    finally:
        volumes.remove("v")


async def test_hanging_nfs_mounts_do_not_block_the_thread_pool(volumes: Volumes) -> None:
    answer = threading.Event()
    options = {"type": "nfs", "device": ":/", "o": "addr=192.0.2.1"}
    made = [volumes.ensure(f"v{number}", options=options) for number in range(40)]
    with patch.object(volumes, "mount", lambda _: answer.wait(20)):
        mounts = VolumeMounts(volumes, volumes.directory.with_name("parts"))
        async with asyncio.timeout(10), asyncio.TaskGroup() as group:
            for volume in made:
                group.create_task(mounts.mount(user_of(volume, volume.name)))
            await asyncio.sleep(0)
            await asyncio.to_thread(answer.set)


async def test_volume_stays_mounted_until_its_last_container_stops(volumes: Volumes) -> None:
    options = {"type": "tmpfs", "device": "tmpfs", "o": "size=1m,mode=700"}
    volume = volumes.ensure("v", options=options)
    first, second = user_of(volume, "a"), user_of(volume, "b")
    mounts = VolumeMounts(volumes, volumes.directory.with_name("parts"))
    try:
        for record in (first, second, second):
            await mounts.mount(record)
        assert os.statvfs(volume.mountpoint).f_blocks * os.statvfs(
            volume.mountpoint
        ).f_bsize == (1 << 20)
        mounts = VolumeMounts(
            volumes, volumes.directory.with_name("parts")
        )  # as after an agent restart
        mounts.add_running(first)
        mounts.add_running(second)
        await mounts.unmount(first)
        assert is_mounted(Path(volume.mountpoint))
        await mounts.unmount(second)
        assert not is_mounted(Path(volume.mountpoint))
        await mounts.unmount(second)
    finally:
        volumes.remove("v")


async def test_mount_failure_reports_the_reason(volumes: Volumes) -> None:
    options = {"type": "none", "o": "bind", "device": "/nowhere at all"}
    volume = volumes.ensure("v", options=options)
    with pytest.raises(
        InvalidArgument, match=r"failed to mount local volume v: .*nowhere at all"
    ):
        await VolumeMounts(volumes, volumes.directory.with_name("parts")).mount(
            user_of(volume, "a")
        )
    volumes.remove("v")


@pytest.mark.parametrize(
    ("options", "sentence"),
    [
        ({"type": "tmpfs"}, 'missing required option: "device"'),
        ({"device": "/a"}, 'missing required option: "type"'),
        (
            {"type": "none", "device": "/a", "x": "1"},
            'invalid option: "x": the local driver has',
        ),
    ],
)
def test_invalid_volume_options_are_rejected(
    volumes: Volumes, options: dict[str, str], sentence: str
) -> None:
    with pytest.raises(InvalidArgument, match=sentence):
        volumes.ensure("v", options=options)
    with pytest.raises(Unimplemented, match="quotas"):
        volumes.ensure("v", options={"size": "1g"})
    assert list(volumes) == []


def test_rbind_volume_is_removed_without_its_sources_submount(tmp_path: Path) -> None:
    source = tmp_path / "source"
    for directory in (source, source / "disk"):
        directory.mkdir()
        libc.mount("none", directory, 0, "tmpfs", "")
    try:
        subprocess.run(["mount", "--make-rshared", source], check=True)
        (source / "disk/kept").touch()
        (tmp_path / "link").symlink_to(tmp_path)
        volumes = Volumes(tmp_path / "link/volumes", SystemClock())
        options = {"type": "none", "o": "rbind", "device": str(source)}
        volumes.mount(volumes.ensure("v", options=options))
        volumes.remove("v")
        assert (source / "disk/kept").exists()
        assert not os.listdir(volumes.directory)
    finally:
        libc.detach_mount(source)


def test_nothing_is_deleted_through_a_mount_in_a_volume(
    volumes: Volumes, tmp_path: Path
) -> None:
    source = tmp_path / "source"
    source.mkdir()
    (source / "kept").touch()
    inner = Path(volumes.ensure("v").mountpoint, "a b/inner")
    inner.mkdir(parents=True)
    libc.mount(str(source), inner, libc.MS_BIND)
    try:
        with pytest.raises(Conflict, match="Unmount it first"):
            volumes.remove("v")
        with pytest.raises(OSError, match="still mounted"):
            remove_tree(inner.parent)
    finally:
        libc.detach_mount(inner)
    volumes.remove("v")
    assert (source / "kept").exists()


async def test_busy_volume_keeps_its_files_and_holds_no_other_volume(volumes: Volumes) -> None:
    options = {"type": "tmpfs", "device": "tmpfs"}
    busy, other = (volumes.ensure(name, options=options) for name in ("busy", "other"))
    record = make_record(mounts=(*user_of(busy, "a").mounts, *user_of(other, "a").mounts))
    mounts = VolumeMounts(volumes, volumes.directory.with_name("parts"))
    await mounts.mount(record)
    held = os.open(f"{busy.mountpoint}/kept", os.O_CREAT)
    try:
        with pytest.raises(Conflict, match="could not be unmounted"):
            await mounts.unmount(record)
        assert not is_mounted(Path(other.mountpoint))
        with pytest.raises(Conflict, match="could not be unmounted"):
            volumes.remove("busy")
        assert os.listdir(busy.mountpoint) == ["kept"]
    finally:
        os.close(held)
        await mounts.unmount(record)


@pytest.mark.parametrize("flag", ["bind", "rbind"])
def test_own_mount_of_a_task_ends_without_a_later_submount_of_its_source(
    volumes: Volumes, tmp_path: Path, flag: str
) -> None:
    (source := tmp_path / "source").mkdir()
    libc.mount("none", source, 0, "tmpfs", "")
    try:
        subprocess.run(["mount", "--make-rshared", source], check=True)
        volume = volumes.ensure("v", options={"type": "none", "o": flag, "device": str(source)})
        own = tmp_path / "parts/gone-volume0"
        mount_for_task(volumes, replace(volume, mountpoint=str(own)))
        (source / "disk").mkdir()
        libc.mount("none", source / "disk", 0, "tmpfs", "")
        (source / "disk/kept").touch()
        assert (own / "disk/kept").exists()
        PreparedMounts(own.parent).unmount_orphans(())
        assert (source / "disk/kept").exists()
        assert not os.listdir(own.parent)
    finally:
        libc.detach_mount(source)
