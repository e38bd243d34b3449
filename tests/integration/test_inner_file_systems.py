"""A volume may hold mounts and Btrfs subvolumes, each of which numbers its own inodes."""

import asyncio
import os
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, nullcontext
from pathlib import Path
from unittest.mock import Mock

import pytest

from agent.backups.backup import VolumeBackup
from agent.backups.consistency import consistent_read
from agent.backups.consistency.torn_reads import TornReads
from agent.backups.consistency.whole_copy import WholeCopy
from agent.backups.files import inner_mounts
from agent.backups.files.inner_mounts import LeftOutMounts
from agent.backups.files.snapshots import view_of
from agent.backups.files.sqlite_copies import copy_databases
from agent.backups.files.volume_walk import files_in
from agent.disk.tree_sizes import copy_size, measure_files
from agent.engine.volume_replacement import replacement
from shoal.common.backup.restic import Restic
from shoal.common.linux import libc
from shoal.common.linux.mountinfo import Mount, is_mounted
from shoal.model.errors import FailedPrecondition
from shoal.model.volumes.snapshot_content import SnapshotContent
from tests.integration.agent.test_replicated_volumes import new_engine
from tests.integration.test_consistent_read import App
from tests.integration.test_renamed_files import Store
from tests.small_file_system import small_file_system

pytestmark = pytest.mark.root

ON_OLD_KERNEL = """
import os, sys
from agent.backups.files.safe_mount import enter_view
from shoal.common.linux import libc
libc._MOUNT_SETATTR = -1
enter_view(sys.argv[1], is_read_only=True)
os.chdir(sys.argv[2])
os.system(sys.argv[3])
"""


@pytest.fixture
def volume(tmp_path: Path, monkeypatch) -> Iterator[Path]:
    """`one` and `two` have the same inode number, and so have their files."""
    monkeypatch.setattr(consistent_read, "_OBSERVED_SECONDS", 0.05)
    monkeypatch.setattr(consistent_read, "_OBSERVED_AFTER_SECONDS", 0.05)
    volume = tmp_path / "volume"
    with small_file_system(volume / "one", 1), small_file_system(volume / "two", 1):
        for name in ("one", "two"):
            (volume / name / "data").write_text(name)
        assert (volume / "one/data").stat().st_ino == (volume / "two/data").stat().st_ino
        yield volume


async def test_frozen_directory_keeps_siblings_with_one_inode_number(volume: Path) -> None:
    store = Store(volume)
    (volume / "m/large").write_bytes(os.urandom(3 << 20))
    assert (await store.read(lambda: store.move("z/1", "1"))).may_repeat
    read = await store.read()
    assert (read.doubt, store.saved) == ("", ["a/0", "one", "two", "z/1"])


async def test_rewritten_files_with_one_inode_number_keep_their_content(volume: Path) -> None:
    app = App(volume.parent)

    def commit() -> None:
        app.count += 1
        for name in ("one", "two"):
            with (volume / name / "data").open("r+") as file:
                file.write(f"{name} {app.count:08}")

    app.step = commit
    while (read := await app.read()).may_repeat:
        continue
    count = app.saved_text("one/data").split()[1]
    assert (read.doubt, app.saved_text("one/data")) == ("", f"one {count}")
    assert app.saved_text("two/data") == f"two {count}"


async def test_growing_files_with_one_inode_number_are_not_rewritten(volume: Path) -> None:
    app = App(volume.parent)
    await asyncio.sleep(0.03)
    app.step = lambda: (app.append("one/data"), app.append("two/data"))
    assert ((await app.read()).doubt, app.pauses) == ("", 0)


async def test_whole_copy_has_the_inner_file_systems(volume: Path) -> None:
    (copy := volume.with_name("copy")).mkdir()
    await WholeCopy(volume, copy).make(nullcontext)
    assert [(copy / name / "data").read_text() for name in ("one", "two")] == ["one", "two"]


def test_view_is_read_only_and_follows_no_link_in_an_inner_file_system(volume: Path) -> None:
    (volume / "one/link").symlink_to("data")
    script = f"cd {volume}/one; cat data link; touch new"
    command = [*view_of(volume, "ro"), "/bin/sh", "-c", script]
    assert subprocess.run(command, capture_output=True, check=False).stdout == b"one"
    assert not (volume / "one/new").exists()


@pytest.mark.parametrize("inner", ["", "one"])
def test_old_kernel_restricts_the_inner_mounts_too(volume: Path, inner: str) -> None:
    with small_file_system(place := volume / "one/a \\040 b", 1):
        libc.mount(None, place, libc.MS_REMOUNT | libc.MS_BIND | libc.MS_NOEXEC)
        (place / "data").write_text("read")
        (place / "link").symlink_to("data")
        script = "cat data link; touch new; grep 040b /proc/self/mountinfo | tail -n 1"
        command = [sys.executable, "-c", ON_OLD_KERNEL, volume / inner, place, script]
        output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
        assert output.count("read") == 1
        assert " ro,nosuid,nodev,noexec," in output
        assert not (place / "new").exists()


def test_only_visible_mounts_that_are_no_disks_are_left_out(tmp_path, monkeypatch) -> None:
    table = {
        "": "tmpfs",
        "2/beside": "nfs4",
        "/disk/hidden": "tmpfs",
        "/disk": "autofs",
        "/disk/": "ext4",
        "/disk/secrets": "tmpfs",
        "/pool": "zfs",
        "/share": "nfs4",
        "/share/inner": "fuse.rclone",
    }
    found = [
        Mount(mount_point=Path(f"{tmp_path}{path}"), filesystem=kind, options="")
        for path, kind in table.items()
    ]
    monkeypatch.setattr(inner_mounts, "mounts", lambda: found)
    assert inner_mounts.left_out_mounts(tmp_path).paths == ("disk/secrets", "share")


@pytest.mark.parametrize("step", ["_save_live_files", "_save_instant_copy"])
async def test_backup_leaves_out_a_tmpfs_and_says_so(tmp_path: Path, step: str) -> None:
    engine = new_engine(tmp_path / "node")
    files = Path(engine.volumes.ensure("data").mountpoint)
    (files / "own").write_text("saved")
    restic = Restic(str(tmp_path / "repository"), "key", tmp_path)
    await restic.run("init")
    backup = VolumeBackup(engine, restic, Mock(volume="data", tags={}), Mock(), TornReads())
    backup._doubts = [""]
    place = files / "secrets"
    with small_file_system(place, 1), small_file_system(place, 1):
        (place / "key").write_text("secret")
        arguments = ((), dict) if step == "_save_live_files" else (SnapshotContent(),)
        saved = await getattr(backup, step)(*arguments)
        assert (place / "key").exists()
    listed = (await restic.run("ls", "--quiet", saved.snapshot_id)).decode().split()
    assert listed == ["/_data", "/_data/own", "/_data/secrets"]
    assert backup._doubts == [""]
    assert "is not a local disk: secrets." in backup._warnings[0]


async def test_rewritten_files_beside_a_left_out_mount_give_no_doubt(volume: Path) -> None:
    app, left_out = App(volume.parent), LeftOutMounts(("one", "two"))
    (volume / "top").write_text("0")

    def commit() -> None:
        app.count += 1
        for name in ("top", "one/data"):
            with (volume / name).open("r+") as file:
                file.write(f"{app.count:08}")

    app.step, app.left_out = commit, left_out
    assert ((await app.read()).doubt, "top" in app.copied) == ("", True)
    assert list((app.saved / "one").iterdir()) == []


async def test_restore_does_not_displace_a_mount(tmp_path: Path) -> None:
    engine = new_engine(tmp_path)
    files = Path(engine.volumes.ensure("data").mountpoint)
    (staged := engine.volumes.new_staging_directory()).joinpath("restored").touch()
    async with replacement(engine, "data", staged, {}) as replace:
        with small_file_system(files / "disk", 1):
            with pytest.raises(FailedPrecondition, match=f"umount {files}/disk$"):
                await replace()
            assert is_mounted(files / "disk")
        await replace()
    assert [path for path, _ in files_in(files)] == ["restored"]


async def test_sqlite_database_in_an_inner_file_system_is_copied(volume: Path) -> None:
    async def walk(visit) -> None:
        for path, status in files_in(volume):
            visit(path, status)

    with closing(sqlite3.connect(volume / "one/app.db")) as database:
        database.execute("create table notes (text)")
    (directory := volume.with_name("copies")).mkdir()
    copies = await copy_databases(volume, directory, walk, {})
    assert ("one/app.db" in copies.paths, copies.warnings) == (True, ())


def test_room_counts_files_with_one_inode_number(volume: Path) -> None:
    for name in ("one", "two"):
        (volume / name / "link").hardlink_to(volume / name / "data")
    assert (copy_size(volume).files, measure_files(volume)[1]) == (4, 4)
