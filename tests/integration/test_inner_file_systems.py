"""A volume may hold mounts and Btrfs subvolumes, each of which numbers its own inodes."""

import asyncio
import os
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, nullcontext
from pathlib import Path

import pytest

from agent.backups.consistency import consistent_read
from agent.backups.consistency.whole_copy import WholeCopy
from agent.backups.files.snapshots import view_of
from agent.backups.files.sqlite_copies import copy_databases
from agent.backups.files.volume_walk import files_in
from agent.disk.tree_sizes import copy_size, measure_files
from tests.integration.test_consistent_read import App
from tests.integration.test_renamed_files import Store
from tests.small_file_system import small_file_system

pytestmark = pytest.mark.root

ON_OLD_KERNEL = """
import sys
from agent.backups.files.safe_mount import enter_view
from shoal.common.linux import libc
libc._MOUNT_SETATTR = -1
enter_view(sys.argv[1], is_read_only=True)
open(sys.argv[2])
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
def test_old_kernel_refuses_only_a_view_with_inner_mounts(volume: Path, inner: str) -> None:
    (volume / "one/link").symlink_to("data")
    command = [sys.executable, "-c", ON_OLD_KERNEL, volume / inner, volume / "one/link"]
    errors = subprocess.run(command, capture_output=True, text=True, check=False).stderr
    assert ("levels of symbolic links" if inner else "need Linux 5.14") in errors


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
