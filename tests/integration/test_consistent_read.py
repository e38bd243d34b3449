"""A read has rewritten files as of one instant, or a doubt. Other changes cause neither."""

import asyncio
import mmap
import os
import shutil
import subprocess
from collections.abc import Callable
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from agent.backups.consistency import consistent_read, instant_copy, partial_copy
from agent.backups.consistency.consistent_read import ConsistentRead, Writers
from agent.backups.consistency.moved_files import SavedFiles
from agent.backups.consistency.open_files import open_files
from agent.backups.consistency.torn_reads import TornReads
from agent.backups.files.inner_mounts import LeftOutMounts
from agent.backups.files.snapshots import view_of
from agent.backups.files.volume_walk import files_in
from agent.disk.tree_removal import temporary_directory
from shoal.model.backups.volume_jobs import MAX_READS
from tests.small_file_system import small_file_system

pytestmark = pytest.mark.root


class App:
    """A volume with a program that calls `step` all the time, unless it is paused."""

    def __init__(self, directory: Path) -> None:
        self.volume = directory / "volume"
        self.saved = directory / "saved"
        for name in ("store/data", "store/index", "store/old", "log", "static/photo"):
            (self.volume / name).parent.mkdir(parents=True, exist_ok=True)
            (self.volume / name).write_text("00000000")
        self.torn_reads = TornReads()
        self.left_out = LeftOutMounts()
        self.pauses = self.count = 0
        self.is_paused = self.is_copying = False
        self.can_pause = True
        self.step: Callable[[], object] = lambda: None
        self.copied: set[str] = set()

    def commit(self) -> None:
        self.count += 1
        for name in ("store/data", "store/index"):
            with (self.volume / name).open("r+") as file:
                file.write(f"{self.count:08}")

    def append(self, name: str = "log") -> None:
        with (self.volume / name).open("a") as file:
            file.write("line\n")

    @asynccontextmanager
    async def _pause(self):
        self.pauses, self.is_paused = self.pauses + 1, True
        try:
            yield
        finally:
            self.is_paused = False

    async def _run(self) -> None:
        while True:
            if not self.is_paused:
                self.step()
            await asyncio.sleep(0.005)

    async def read(self, meanwhile: Callable[[], object] = lambda: None) -> ConsistentRead:
        """Copy the volume to `saved`, as restic or tar would read it."""
        read = ConsistentRead(
            self.volume,
            lambda: temporary_directory(self.volume.parent),
            self.torn_reads,
            left_out=self.left_out,
        )
        writers = Writers(open_files([os.getpid()]), self._pause if self.can_pause else None)
        async with asyncio.TaskGroup() as group:
            running = group.create_task(self._run())
            async with read.reading(writers, self._saved_files):
                await asyncio.sleep(0.03)
                meanwhile()
                shutil.rmtree(self.saved, ignore_errors=True)
                view = view_of(self.volume, "ro", None, read.instant, self.left_out.paths)
                copy = [*view, "/bin/cp", "-a", self.volume, self.saved]
                self.is_copying = True
                await asyncio.to_thread(subprocess.run, copy, check=True)
                self.is_copying = False
                files = read.instant.glob("*/*") if read.instant else ()
                self.copied = {f.name for f in files if f.is_file() and f.stat().st_size}
            running.cancel()
        return read

    async def _saved_files(self) -> SavedFiles:
        files, epoch = SavedFiles(), datetime.fromtimestamp(0, UTC)
        for path, status in files_in(self.saved):
            files.add(path, epoch + timedelta(microseconds=status.st_mtime_ns // 1000))
        return files

    def saved_text(self, name: str) -> str:
        return (self.saved / name).read_text()


@pytest.fixture
async def app(tmp_path: Path, monkeypatch) -> App:
    monkeypatch.setattr(consistent_read, "_OBSERVED_SECONDS", 0.05)
    monkeypatch.setattr(consistent_read, "_OBSERVED_AFTER_SECONDS", 0.1)
    app = App(tmp_path)
    await asyncio.sleep(0.03)
    return app


@pytest.fixture
def nothing_is_recent(monkeypatch) -> None:
    monkeypatch.setattr(consistent_read, "_RECENT_NS", 0)


async def test_only_changing_files_are_copied_and_their_directory_is_frozen(app: App) -> None:
    (app.volume / "store/link").symlink_to("/etc/hostname")
    (app.volume / "store/inner").mkdir()
    os.mkfifo(app.volume / "store/pipe")
    os.chown(app.volume / "store/data", 70, 71)
    os.setxattr(app.volume / "store/data", "user.note", b"kept")
    (app.volume / "store").chmod(0o750)
    await asyncio.sleep(0.03)
    app.step = lambda: (app.commit(), app.append())

    read = await app.read((app.volume / "store/later").touch)

    assert (read.doubt, app.pauses, app.copied) == ("", 1, {"data", "index", "log"})
    count = int(app.saved_text("store/data"))
    assert count == int(app.saved_text("store/index")) == app.saved_text("log").count("line")
    assert count < app.count
    names = sorted(os.listdir(app.saved / "store"))
    assert names == ["data", "index", "inner", "link", "old", "pipe"]
    assert app.saved_text("store/old") == app.saved_text("static/photo") == "00000000"
    assert os.readlink(app.saved / "store/link") == "/etc/hostname"
    assert (app.saved / "store/data").stat()[4:6] == (70, 71)
    assert os.getxattr(app.saved / "store/data", "user.note") == b"kept"
    assert (app.saved / "store").stat().st_mode & 0o777 == 0o750


async def test_new_replaced_vanished_and_growing_files_cause_nothing(app: App) -> None:
    def step() -> None:
        app.append()
        if not app.is_copying:  # unlike restic, `cp` fails if a file is replaced under it
            (app.volume / "next").write_text(str(os.urandom(4)))
            (app.volume / "next").rename(app.volume / "store/data")

    def meanwhile() -> None:
        (app.volume / "store/old").unlink()
        (app.volume / "log").rename(app.volume / "log.1")
        (app.volume / "static/photo").chmod(0o600)

    app.step = step
    read = await app.read(meanwhile)
    assert (read.doubt, app.pauses, read.instant) == ("", 0, None)


async def test_file_that_grows_and_is_rewritten_is_copied(app: App) -> None:
    app.step = lambda: (app.commit(), app.append("store/data"))
    assert not (await app.read()).doubt
    assert app.pauses == 1


@pytest.mark.usefixtures("nothing_is_recent")
async def test_quiet_store_that_wakes_is_doubted_and_then_copied(app: App) -> None:
    read = await app.read(app.commit)
    assert ("store/data" in read.doubt, read.may_repeat) == (True, True)
    assert not (await app.read(app.commit)).doubt
    assert app.saved_text("store/data") == app.saved_text("store/index") == "00000001"


@pytest.mark.usefixtures("nothing_is_recent")
async def test_quiet_logs_that_wake_one_after_another_end_without_pause_or_doubt(app) -> None:
    for name in ("log", "store/old", "static/photo")[:MAX_READS]:
        read = await app.read(lambda name=name: app.append(name))
        assert read.may_repeat == bool(read.doubt)
    assert (read.doubt, app.pauses) == ("", 0)


async def test_store_that_is_created_during_the_read_is_doubted_and_then_copied(app) -> None:
    def compact() -> None:
        for name in ("store/data", "store/index"):
            shutil.copy(app.volume / name, app.volume / "next")
            (app.volume / "next").rename(app.volume / name)
        app.step = app.commit

    read = await app.read(compact)
    assert ("store/data" in read.doubt, read.may_repeat) == (True, True)
    assert not (await app.read()).doubt
    assert int(app.saved_text("store/data")) == int(app.saved_text("store/index")) < app.count


@pytest.mark.usefixtures("nothing_is_recent")
async def test_store_that_wakes_and_grows_in_the_last_read_is_doubted(app: App) -> None:
    def wake() -> None:
        app.step = lambda: (app.commit(), app.append("store/data"), app.append("store/index"))

    for name in ("log", "static/photo"):
        await app.read(lambda name=name: app.append(name))
    read = await app.read(wake)
    assert ("store/data" in read.doubt, read.may_repeat, read.is_torn) == (True, False, True)


@pytest.mark.parametrize("is_kept_open", [True, False], ids=["store", "session"])
@pytest.mark.usefixtures("nothing_is_recent")
async def test_one_rewrite_in_the_last_read_tears_only_an_open_file(app, is_kept_open) -> None:
    for name in ("log", "static/photo"):
        await app.read(lambda name=name: app.append(name))
    with (app.volume / "store/data").open("r+" if is_kept_open else "r"):
        read = await app.read(app.commit)
    assert ("store/data" in read.doubt, read.may_repeat) == (True, False)
    assert read.is_torn is is_kept_open


async def use_up_repeats(app: App) -> None:
    for name in ("log", "static/photo"):
        assert (await app.read(lambda name=name: app.append(name))).may_repeat


@pytest.mark.parametrize("is_kept_open", [True, False], ids=["store", "session"])
@pytest.mark.usefixtures("nothing_is_recent")
async def test_store_that_is_replaced_in_the_last_read_is_doubted(app, is_kept_open) -> None:
    def compact() -> None:
        for name in ("store/data", "store/index"):
            shutil.copy(app.volume / name, app.volume / "next")
            (app.volume / "next").rename(app.volume / name)
        app.step = app.commit

    await use_up_repeats(app)
    with (app.volume / "store/data").open("r+" if is_kept_open else "r"):
        read = await app.read(compact)
    assert ("store/data" in read.doubt, read.may_repeat) == (True, False)
    assert read.is_torn is is_kept_open


@pytest.mark.parametrize("is_rewritten", [True, False], ids=["store", "log"])
@pytest.mark.usefixtures("nothing_is_recent")
async def test_open_file_that_grows_once_in_the_last_read_is_compared(app, is_rewritten):
    def write() -> None:
        if is_rewritten:
            app.commit()
        app.append("store/data")
        app.append("store/index")

    await use_up_repeats(app)
    with (app.volume / "store/data").open("r+"):
        read = await app.read(write)
    assert ("store/data" in read.doubt, read.is_torn) == (is_rewritten, is_rewritten)


@pytest.mark.usefixtures("nothing_is_recent")
async def test_file_of_the_store_that_vanishes_in_the_last_read_is_doubted(app, monkeypatch):
    monkeypatch.setattr(consistent_read, "_SMALL_BYTES", 0)
    await use_up_repeats(app)
    app.step = app.commit
    app.commit()
    read = await app.read((app.volume / "store/old").unlink)
    assert ("store/old" in read.doubt, read.may_repeat) == (True, False)


@pytest.mark.parametrize("is_index", [True, False], ids=["tantivy", "uploads"])
async def test_meta_json_is_a_commit_only_in_a_tantivy_index(app: App, is_index) -> None:
    def commit() -> None:
        app.count += 1
        (app.volume / f"store/{app.count}.idx").write_text("terms")
        (app.volume / "store/.tmp").write_text(f"{app.count}.idx")
        (app.volume / "store/.tmp").rename(app.volume / "store/meta.json")
        (app.volume / f"store/{app.count - 1}.idx").unlink(missing_ok=True)

    if is_index:
        (app.volume / "store/.managed.json").write_text("[]")
    commit()
    await asyncio.sleep(0.03)
    assert not (await app.read()).doubt
    assert (await app.read(commit)).may_repeat is is_index
    assert not (await app.read(commit)).doubt
    assert app.pauses == is_index
    if is_index:
        assert (app.saved_text("store/meta.json"), app.count) == ("2.idx", 3)
        assert app.saved_text("store/2.idx") == "terms"


async def test_leveldb_is_saved_with_the_tables_that_its_manifest_names(app: App) -> None:
    def compact() -> None:
        app.count += 1
        (app.volume / f"store/{app.count}.ldb").write_text("rows")
        with (app.volume / "store/MANIFEST-000002").open("a") as manifest:
            manifest.write(f"{app.count}.ldb\n")
        (app.volume / f"store/{app.count - 1}.ldb").unlink(missing_ok=True)

    compact()
    await asyncio.sleep(0.03)
    assert (await app.read(compact)).may_repeat
    assert not (await app.read(compact)).doubt
    assert app.saved_text("store/MANIFEST-000002").split()[-1] == "2.ldb"
    assert app.saved_text("store/2.ldb") == "rows"


async def test_lucene_index_is_saved_with_the_segments_that_its_commit_names(app: App) -> None:
    def commit() -> None:
        app.count += 1
        (app.volume / f"store/_{app.count}.cfs").write_text("documents")
        (app.volume / "store/pending").write_text(f"_{app.count}.cfs")
        (app.volume / "store/pending").rename(app.volume / f"store/segments_{app.count}")
        for name in (f"segments_{app.count - 1}", f"_{app.count - 1}.cfs"):
            (app.volume / "store" / name).unlink(missing_ok=True)

    commit()
    await asyncio.sleep(0.03)
    assert not (await app.read()).doubt
    assert app.pauses == 0
    assert (await app.read(commit)).may_repeat
    commit()  # the file that has spoiled the first read is gone
    assert not (await app.read(commit)).doubt
    assert [path.name for path in app.saved.glob("store/segments_*")] == ["segments_3"]
    assert app.saved_text("store/_3.cfs") == "documents"


async def test_file_of_the_store_that_vanishes_before_the_view_spoils_the_read(app) -> None:
    app.step = app.commit
    read = await app.read((app.volume / "store/old").unlink)
    assert ("store/old" in read.doubt, read.may_repeat) == (True, True)


async def test_store_in_a_huge_directory_is_covered_by_its_copy(app: App, monkeypatch) -> None:
    monkeypatch.setattr(partial_copy, "_MAX_ENTRIES", 1)
    app.step = app.commit
    assert not (await app.read()).doubt
    assert int(app.saved_text("store/data")) == int(app.saved_text("store/index")) < app.count


@pytest.mark.parametrize("is_tmpfs", [False, True])
async def test_writes_through_a_mapping_are_noticed(tmp_path, monkeypatch, is_tmpfs) -> None:
    """They set the ctime only on a clean page, and on tmpfs not at all."""
    monkeypatch.setattr(consistent_read, "_RECENT_NS", 0)
    with small_file_system(tmp_path / "memory", 64) as memory:
        app = App(memory if is_tmpfs else tmp_path)
        path = app.volume / "store/data"
        with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
            mapping.write(b"1")
            await asyncio.sleep(0.03)
            assert "store/data" in (await app.read(lambda: mapping.write(b"2"))).doubt


async def test_copy_that_is_too_slow_pauses_nothing_and_is_doubted(app, monkeypatch) -> None:
    monkeypatch.setattr(instant_copy, "PAUSE_SECONDS", 0)
    app.step = app.commit
    read = await app.read()
    assert "would pause the service for too long" in read.doubt
    assert (app.pauses, read.may_repeat, read.obstacle) == (0, False, read.doubt)
    assert read.is_torn

    app.step = lambda: None
    stopped = await app.read()
    assert (stopped.obstacle, stopped.doubt) == ("", "")


async def test_store_that_writes_rarely_and_cannot_be_copied_is_torn(app, monkeypatch) -> None:
    monkeypatch.setattr(instant_copy, "PAUSE_SECONDS", 0)
    first = await app.read(app.commit)
    assert (first.may_repeat, first.is_torn) == (True, False)
    second = await app.read(app.commit)
    assert "would pause the service for too long" in second.doubt
    assert (second.may_repeat, second.is_torn) == (False, True)


async def test_copy_that_does_not_fit_pauses_nothing_and_is_doubted(tmp_path: Path) -> None:
    with small_file_system(tmp_path / "disk", 64) as disk:
        app = App(disk)
        (app.volume / "store/data").write_bytes(b"0" * (36 << 20))
        app.saved, app.step = tmp_path / "saved", app.commit
        assert "no room" in (await app.read()).doubt
        assert (app.pauses, os.listdir(disk)) == (0, ["volume"])


@pytest.mark.usefixtures("nothing_is_recent")
async def test_writers_that_must_not_pause_are_copied_between_two_writes(app: App) -> None:
    app.can_pause = False
    assert (await app.read(app.commit)).may_repeat
    assert not (await app.read(app.commit)).doubt
    assert app.saved_text("store/data") == app.saved_text("store/index") == "00000001"
