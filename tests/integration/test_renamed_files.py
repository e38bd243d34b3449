"""A file that exists during a whole read is saved, or the read has a doubt. Nothing pauses."""

import asyncio
import errno
import io
import os
import shutil
import sys
import tarfile
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from agent.backups.consistency import consistent_read, partial_copy
from agent.backups.consistency.consistent_read import ConsistentRead, Writers
from agent.backups.consistency.moved_files import MovedFiles, SavedFiles, Survey
from agent.backups.consistency.open_files import OpenFiles
from agent.backups.consistency.torn_reads import TornReads
from agent.backups.files import snapshots
from agent.backups.files.listing import list_saved
from agent.disk.change_times import CLOCK_LAG_NS
from agent.disk.tree_removal import temporary_directory
from agent.volumes.archives import pack
from shoal.common.aio.child_processes import child_process
from shoal.common.backup.restic import Restic
from shoal.model.backups.volume_jobs import MAX_READS

pytestmark = pytest.mark.root

ODD_NAME = os.fsdecode(b'caf\xe9 "\\ \n\xc3\xa9')
SHUFFLE = """
import os, sys, time
os.chdir(sys.argv[1])
while True:
    for name in map(str, range(200)):
        old, new = ("a", "z") if os.path.exists(f"a/{name}") else ("z", "a")
        os.rename(f"{old}/{name}", f"{new}/{name}")
        time.sleep(0.001)
"""


def nothing() -> None:
    pass


class Store:
    """A volume in which each file contains its first path. `saved` has the saved contents."""

    def __init__(self, volume: Path) -> None:
        self.volume = volume
        self.torn_reads = TornReads()
        self.saved: list[str] = []
        self.listings = 0
        for name in ("a/0", "m/large", "z/1"):
            self.write(name)

    def write(self, name: str) -> None:
        (self.volume / name).parent.mkdir(parents=True, exist_ok=True)
        (self.volume / name).write_bytes(os.fsencode(name))

    def move(self, old: str, new: str) -> None:
        (self.volume / old).rename(self.volume / new)

    def link_and_unlink(self, old: str, new: str) -> None:
        os.link(self.volume / old, self.volume / new)
        (self.volume / old).unlink()

    def consistent_read(self) -> tuple[ConsistentRead, Writers]:
        staging = partial(temporary_directory, self.volume.parent)
        writers = Writers(OpenFiles(), lambda: pytest.fail("the writers were paused"))
        return ConsistentRead(self.volume, staging, self.torn_reads), writers

    async def read(
        self,
        halfway: Callable[[], object] = nothing,
        before: Callable[[], object] = nothing,
        after: Callable[[], object] = nothing,
    ) -> ConsistentRead:
        """Pack the volume with tar, which reads `a` before `halfway` is called, then `z`."""
        await asyncio.sleep(0.03)
        (read, writers), files, archive = self.consistent_read(), SavedFiles(), bytearray()
        calls = [halfway]

        async def write(chunk: bytes) -> None:
            archive.extend(chunk)
            if len(archive) > 100_000 and calls:  # tar is still in the large file
                calls.pop()()

        async def packed() -> SavedFiles:
            self.listings += 1
            return files

        async with read.reading(writers, packed):
            before()
            view = snapshots.view_of(self.volume, "ro", instant=read.instant)
            sorting = (*view, "/usr/bin/env", "TAR_OPTIONS=--sort=name")
            await pack(self.volume, write, None, sorting, files.add)
            after()
        assert not calls
        with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
            small = (entry for entry in tar if entry.isfile() and entry.size < 100)
            self.saved = sorted(os.fsdecode(tar.extractfile(entry).read()) for entry in small)
        return read


@pytest.fixture
def store(tmp_path: Path, monkeypatch) -> Store:
    monkeypatch.setattr(consistent_read, "_OBSERVED_SECONDS", 0.01)
    monkeypatch.setattr(consistent_read, "_OBSERVED_AFTER_SECONDS", 0.01)
    store = Store(tmp_path / "_data")
    (store.volume / "m/large").write_bytes(os.urandom(3 << 20))
    return store


@pytest.mark.parametrize("way", ["move", "link_and_unlink"])
async def test_file_that_moves_behind_the_reader_is_saved_by_the_next_read(store, way) -> None:
    move = getattr(store, way)
    store.write("z/2")
    read = await store.read(lambda: move("z/1", "a/1"))
    assert store.saved == ["a/0", "z/2"]
    assert ("a/1 are renamed" in read.doubt, read.may_repeat) == (True, True)

    read = await store.read(lambda: move("z/2", "a/2"), before=lambda: move("a/0", "z/0"))
    assert (read.doubt, store.saved) == ("", ["a/0", "z/1", "z/2"])
    read = await store.read(lambda: move("z/0", "a/0"))
    assert (read.doubt, store.saved) == ("", ["a/0", "z/1", "z/2"])


async def test_renamed_directory_is_saved_by_the_next_read(store: Store) -> None:
    for name in ("z/first/inner/file", "z/second/inner/file"):
        store.write(name)
    read = await store.read(lambda: store.move("z/first", "a/first"))
    assert "a/first/inner/file" in read.doubt

    read = await store.read(lambda: store.move("z/second", "a/second"))
    assert read.doubt == ""
    assert store.saved == ["a/0", "z/1", "z/first/inner/file", "z/second/inner/file"]


@pytest.mark.parametrize("name", ["z/1", "z/job"], ids=["file", "directory"])
async def test_entry_that_moves_away_and_back_is_missed_and_doubted(store, name) -> None:
    def come_back() -> None:
        store.move("a/away", name)
        store.write("z/job/result")

    store.write("z/job/input")
    read = await store.read(lambda: store.move(name, "a/away"), after=come_back)
    assert (name in read.doubt, len(store.saved)) == (True, 2)


async def test_symbolic_link_that_moves_behind_the_reader_is_doubted(store: Store) -> None:
    (store.volume / "z/link").symlink_to("1")
    assert "a/link" in (await store.read(lambda: store.move("z/link", "a/link"))).doubt


@pytest.mark.parametrize("moment", ["before", "halfway", "after"])
async def test_renames_that_hide_nothing_need_no_second_read(store: Store, moment) -> None:
    def rename() -> None:
        store.move(f"a/{ODD_NAME}", f"a/{ODD_NAME}.old")
        store.move("a/job", "a/done")

    store.write(f"a/{ODD_NAME}")
    store.write("a/job/input")
    read = await store.read(**{moment: rename})
    assert (read.doubt, len(store.saved), store.listings) == ("", 4, 1)


async def test_uploads_that_come_and_go_need_no_list_and_no_second_read(store: Store) -> None:
    def upload() -> None:
        (store.volume / "z/1").unlink()
        store.write("z/partial")  # it may get the deleted file's inode
        store.move("z/partial", "a/photo")

    read = await store.read(upload)
    assert (read.doubt, store.saved, store.listings) == ("", ["a/0"], 0)


async def test_file_that_is_replaced_with_the_same_mtime_needs_no_second_read(store) -> None:
    def synchronize() -> None:
        shutil.copy2(store.volume / "a/0", store.volume / "a/partial")
        store.move("a/partial", "a/0")
        store.move("z/1", "z/2")

    read = await store.read(synchronize)
    assert (read.doubt, store.saved, store.listings) == ("", ["a/0", "z/1"], 1)


def test_new_file_with_a_deleted_ones_inode_and_mtime_is_not_missed(tmp_path: Path) -> None:
    began_ns, survey = time.time_ns() - CLOCK_LAG_NS, Survey()
    (unpacked := tmp_path / "package-2").touch()
    os.utime(unpacked, (0, 1000))
    survey.add("package-1", unpacked.stat())
    moved = MovedFiles(tmp_path, survey, began_ns, {}, threading.Event())
    assert moved.missing_from(SavedFiles(), lambda _: False) == set()


@pytest.mark.parametrize("has_equal_times", [False, True])
async def test_rotated_log_is_not_mistaken_for_the_next_one(store, has_equal_times) -> None:
    def rotate() -> None:
        """The logs pass the reader: `z/log.1` goes where it has read another file."""
        store.move("a/log.2", "a/log.3")
        store.move("z/log.1", "a/log.2")
        store.move("z/log", "z/log.1")
        store.write("z/log")

    for age, name in enumerate(("z/log", "z/log.1", "a/log.2")):
        store.write(name)
        os.utime(store.volume / name, (0, 1000 if has_equal_times else 1000 - age))
    read = await store.read(rotate)
    assert ("z/log.1" in store.saved, read.may_repeat) == (False, True)

    (store.volume / "a/log.3").unlink()
    read = await store.read(rotate)
    assert read.doubt == ""
    assert store.saved == ["a/0", "z/1", "z/log", "z/log", "z/log.1"]


async def test_new_file_with_a_deleted_ones_inode_does_not_get_its_name(store: Store) -> None:
    def replace() -> None:
        (store.volume / "a/0").unlink()
        store.write("a/new")

    await store.read(lambda: store.move("z/1", "a/1"))
    assert ((await store.read(before=replace)).doubt, store.saved) == ("", ["z/1"])


async def test_frozen_directory_that_is_renamed_itself_keeps_its_files(store: Store) -> None:
    await store.read(lambda: store.move("z/1", "a/1"))
    read = await store.read(before=lambda: store.move("a", "b"))
    assert (read.doubt, store.saved) == ("", ["a/0", "z/1"])


async def test_directory_that_moves_while_it_is_frozen_gives_no_doubt(
    store, monkeypatch
) -> None:
    """The view shows it in `z`, but its own entries were listed under its earlier path."""
    list_directory = partial_copy.PartialCopy._copy_directory
    store.write("a/mail/inner/file")

    def change() -> None:
        store.move("z/1", "a/1")
        store.write("a/mail/new")
        for name in ("z/2", "z/3", "z/4"):  # larger directories are listed later
            store.write(name)

    def list_and_move(copy, parent: str, *arguments):
        listing = list_directory(copy, parent, *arguments)
        if parent == "a/mail":
            store.move("a/mail", "z/mail")
        return listing

    await store.read(change)
    monkeypatch.setattr(partial_copy, "_LISTINGS", 1)
    monkeypatch.setattr(partial_copy.PartialCopy, "_copy_directory", list_and_move)
    read = await store.read(after=lambda: store.move("z/mail", "a/mail"))
    assert (read.doubt, "a/mail/inner/file" in store.saved) == ("", True)


async def test_volume_is_read_in_place_if_the_disk_has_no_room_to_freeze(store, monkeypatch):
    def fail(_) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(partial_copy.PartialCopy, "_finish", fail)
    await store.read(lambda: store.move("z/1", "a/1"))
    read = await store.read()
    assert (read.doubt, read.instant, store.saved) == ("", None, ["a/0", "z/1"])
    assert os.listdir(store.volume.parent) == ["_data"]


async def test_frozen_read_changes_nothing_and_restores_owners_and_modes(store, tmp_path):
    def entries(top: Path) -> dict[Path, tuple[int, ...]]:
        found = {path.relative_to(top): path.lstat() for path in (top, *top.rglob("*"))}
        return {p: (s.st_mode, s.st_uid, s.st_gid, s.st_mtime_ns) for p, s in found.items()}

    restic = Restic(str(tmp_path / "repository"), "key", tmp_path)
    await restic.run("init")
    (store.volume / "a/link").symlink_to("/etc")
    os.mkfifo(store.volume / "a/pipe")
    for name, mode in (("a", 0o2750), ("a/0", 0o4711), ("z", 0o1777), ("z/1", 0o400)):
        os.chown(store.volume / name, 33, 34)
        os.chmod(store.volume / name, mode)
    await store.read(lambda: store.move("z/1", "a/1"))
    await asyncio.sleep(0.03)
    before, (read, writers) = entries(store.volume), store.consistent_read()

    async with read.reading(writers, lambda: pytest.fail("nothing has moved")):
        view = snapshots.view_of(store.volume, "ro", instant=read.instant)
        saved = await snapshots.save_files(restic, store.volume, {}, view=view)
    (target := tmp_path / "restored").mkdir()
    restored = await snapshots.restore_files(restic, saved.snapshot_id, target)
    assert entries(restored) == entries(store.volume) == before
    assert (read.doubt, read.instant.exists()) == ("", False)


async def test_directories_that_are_too_large_to_freeze_end_torn(store, monkeypatch) -> None:
    monkeypatch.setattr(partial_copy, "_MAX_ENTRIES", 0)
    for number in range(MAX_READS):
        store.write(f"z/mail-{number}")
        read = await store.read(partial(store.move, f"z/mail-{number}", f"a/mail-{number}"))
    assert ("are renamed" in read.doubt, read.may_repeat, read.is_torn) == (True, False, True)


async def test_snapshot_of_restic_is_listed_with_exact_names_and_times(store, tmp_path) -> None:
    restic = Restic(str(tmp_path / "repository"), "key", tmp_path)
    await restic.run("init")
    store.write(f"a/{ODD_NAME}")
    (store.volume / "a/link").symlink_to("0")
    await asyncio.sleep(0.03)
    (read, writers), files = store.consistent_read(), SavedFiles()

    async def listed() -> SavedFiles:
        await list_saved(restic, saved.snapshot_id, files.add)
        return files

    async with read.reading(writers, listed):
        store.move("z/1", "../away")
        saved = await snapshots.save_files(restic, store.volume, {})
        store.move("../away", "z/back")
        store.move("a", "b")
    assert "such as z/back are renamed" in read.doubt


@pytest.mark.slow
@pytest.mark.parametrize("suffix", ["", "/inner/file"], ids=["files", "directories"])
async def test_store_that_never_stops_renaming_is_saved_completely(store, suffix) -> None:
    for name in ("a/0", "z/1"):
        (store.volume / name).unlink()
    names = [f"a/{number}{suffix}" for number in range(200)]
    for name in names:
        store.write(name)
    async with child_process(sys.executable, "-c", SHUFFLE, str(store.volume)):
        for _ in range(5):
            store.torn_reads = TornReads()
            while (read := await store.read()).may_repeat:
                continue
            assert (read.doubt, set(store.saved)) == ("", set(names))
