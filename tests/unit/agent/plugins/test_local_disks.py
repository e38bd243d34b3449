"""Which paths and volumes wait for a local disk. The mount table is a file here."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from agent.api.checks.host_paths import path_states
from agent.plugins.shares import BoundPath, ShareNotMounted
from agent.plugins.volume_disks import VolumeDisks
from agent.volumes.local_driver import Volumes
from shoal.common.clock import SystemClock
from shoal.common.linux import mountinfo
from shoal.model.api.node_checks.host_paths import PathKind, PathState
from shoal.model.errors import Conflict
from tests.containers import make_plugins, make_shares

Boot = Callable[..., None]


def mounted(point: Path, kind: str = "ext4", device: str = "8:17", root: str = "/") -> str:
    return f"2 1 {device} {root} {point} rw - {kind} /dev/sdb1 rw\n"


@pytest.fixture
def boot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Boot:
    """Sets the host's mounts, besides its root."""
    table = tmp_path / "mountinfo"
    monkeypatch.setattr(mountinfo, "_MOUNTINFO", table)

    def set_mounts(*rows: str) -> None:
        table.write_text("".join((mounted(Path("/"), device="8:1"), *rows)))

    set_mounts()
    return set_mounts


@pytest.fixture
def disk(tmp_path: Path) -> Path:
    (point := tmp_path / "mnt/disk").mkdir(parents=True)
    return point


async def test_used_disk_is_awaited_until_it_is_forgotten(
    tmp_path: Path, boot: Boot, disk: Path
) -> None:
    db = BoundPath(f"{disk}/db")
    boot(mounted(disk))
    async with make_shares(tmp_path) as shares:
        await shares.remember([db.path])
        with pytest.raises(Conflict, match=f"disk {disk} is mounted"):
            await shares.forget(str(disk))
    stored = json.loads((tmp_path / "state/shares.json").read_text())
    assert stored == {f"disk:{disk}": "ext4"}, "0.7 would wait for a share at a plain path"
    boot()
    (disk / "db").mkdir()
    (disk / "db/rows").write_text("these may be older than the disk's")
    async with make_shares(tmp_path) as shares:
        for bound in (db, BoundPath(str(disk), "rshared")):
            with pytest.raises(ShareNotMounted, match=f"forget-share {disk}$") as raised:
                await shares.check([bound])
            assert raised.value.delay.startswith(f"waits for disk {disk}, which is not mounted")
        await shares.check([BoundPath(str(disk.parent), is_recursive=True)])
        await shares.forget(str(disk))
    async with make_shares(tmp_path) as shares:
        await shares.check([db])


async def test_replacement_counts_as_the_disk_but_a_bind_onto_itself_does_not(
    tmp_path: Path, boot: Boot, disk: Path
) -> None:
    boot(mounted(disk))
    async with make_shares(tmp_path) as shares:
        await shares.remember([str(disk)])
        boot(mounted(disk, "xfs", "8:33"))
        await shares.check([BoundPath(str(disk))])
        boot(mounted(disk, device="8:1", root=str(disk)))
        with pytest.raises(ShareNotMounted):
            await shares.check([BoundPath(str(disk))])


async def test_mounts_without_data_of_their_own_are_not_awaited(
    tmp_path: Path, boot: Boot, disk: Path
) -> None:
    onto_itself = mounted(disk, device="8:1", root=str(disk))
    async with make_shares(tmp_path) as shares:
        for row in (mounted(disk, "tmpfs"), onto_itself, mounted(tmp_path)):
            boot(row)
            await shares.remember([f"{disk}/db"])
            boot()
            await shares.check([BoundPath(f"{disk}/db")])


async def test_unused_disk_of_fstab_holds_back_only_a_path_without_files(
    tmp_path: Path, boot: Boot, disk: Path
) -> None:
    (tmp_path / "fstab").write_text(f"/dev/sdb1 {disk} ext4 nofail\n")
    (disk / "old").mkdir()
    (disk / "old/rows").touch()
    above = BoundPath(str(disk.parent), is_recursive=True)
    async with make_shares(tmp_path) as shares:
        await shares.check([BoundPath(f"{disk}/old"), above])
        with pytest.raises(ShareNotMounted, match=f"remove it from {tmp_path}/fstab$"):
            await shares.check([BoundPath(f"{disk}/new")])
        boot(mounted(disk))
        await shares.remember([above.path])
        boot()
        with pytest.raises(ShareNotMounted, match="fstab and run on its node"):
            await shares.check([above])


async def test_plan_takes_a_path_on_a_missing_disk_for_a_directory_of_that_node(
    tmp_path: Path, boot: Boot, disk: Path
) -> None:
    (state := tmp_path / "state").mkdir()
    plugins, path = make_plugins(state), f"{disk}/db"
    boot(mounted(disk))
    await plugins.shares.remember([path])
    boot()
    expected = PathState(kind=PathKind.DIRECTORY, is_on_network=False, missing_share=str(disk))
    assert await path_states(plugins, [path]) == {path: expected}


@pytest.mark.parametrize("below", ["", "db/_data"])
async def test_volumes_wait_for_their_disk_and_are_read_when_it_comes(
    tmp_path: Path, boot: Boot, below: str
) -> None:
    directory, away = tmp_path / "state/volumes", tmp_path / "away"
    point = directory / below
    boot(mounted(point))
    async with make_shares(tmp_path) as shares:
        volumes = Volumes(directory, SystemClock())
        volumes.ensure("db", labels={"app": "shop"})
        await VolumeDisks(shares, volumes).remember(["db"])
    boot()
    point.rename(away)
    point.mkdir()
    async with make_shares(tmp_path) as shares:
        volumes = Volumes(directory, SystemClock())
        disks = VolumeDisks(shares, volumes)
        with pytest.raises(ShareNotMounted, match=f"disk {point} is not mounted"):
            await disks.check(["db"])
        away.replace(point)
        boot(mounted(point))
        await disks.check(["db"])
        assert volumes.get("db").labels["app"] == "shop"


async def test_directory_that_had_data_is_awaited_after_its_disk(
    tmp_path: Path, boot: Boot, disk: Path
) -> None:
    db = BoundPath(f"{disk}/db", had_data=True)
    boot(mounted(disk))
    async with make_shares(tmp_path) as shares:
        await shares.remember([db.path])
        boot()
        with pytest.raises(ShareNotMounted, match=f"disk {disk} is not mounted"):
            await shares.check([db])
        boot(mounted(disk))
        await shares.check([BoundPath(db.path)])
        with pytest.raises(ShareNotMounted, match=f"mkdir -p {disk}/db$") as raised:
            await shares.check([db])
        assert raised.value.delay.startswith(f"waits for directory {disk}/db, which has had")
        (disk / "db").mkdir()
        await shares.check([db])
