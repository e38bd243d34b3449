"""Nothing is written to the schedule's directory while its disk or share is not there."""

import errno
import shutil
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from manager.backup.cluster.backups import Backups
from manager.backup.cluster.files import BackupFiles
from manager.backup.cluster.scheduled_backups import ScheduledBackups
from manager.backup.settings.schedule import set_schedule
from manager.backup.storage import directory_check, places
from manager.store.commit import Commit
from shoal.common.backup.directory import Directory
from shoal.common.backup.directory_program import DirectoryFiles
from shoal.common.linux.mountinfo import Mount
from shoal.common.random_values import SystemIds
from shoal.model.cluster_backups import BackupSchedule, Credentials
from shoal.model.errors import FailedPrecondition
from tests.builders import at
from tests.unit.manager.api.manager_api import running_manager
from tests.unit.manager.backup.test_schedule_of_backups import KEY, no_images, request


async def content(*_):
    yield b"backup"


class Site:
    """A cluster whose schedule writes below the mount point `share`."""

    def __init__(self, manager, work: Path) -> None:
        self.manager, self.memory, self.work = manager, manager.memory, work
        self.share, self.day = work / "share", 0
        self.place, self.mounts = self.share / "shoal", []
        self.clock = SimpleNamespace(now=lambda: at(self.day * 86400))

    def mount(self) -> None:
        shutil.rmtree(self.share, ignore_errors=True)
        (self.work / "disk").mkdir(exist_ok=True)
        (self.work / "disk").rename(self.share)
        self.mounts.append(Mount(mount_point=self.share, filesystem="nfs4", options=""))

    def unmount(self) -> None:
        self.share.rename(self.work / "disk")
        self.share.mkdir()
        self.mounts.clear()

    async def schedule(self, keep: int = 2) -> None:
        self.day += 1
        wanted, sealer = request(str(self.place), "@daily", keep), self.manager.sealer
        group = set_schedule(self.memory, wanted, sealer, self.clock.now())
        await self.manager.write(*group.changes)

    async def back_up(self, host: str = "m1", *, marks: bool = True) -> str:
        """Run the next day's backup, and return its error. Up to 0.6, no leader `marks`."""
        self.day += 1
        kv, memory, clock = self.manager.kv, self.memory, self.clock
        config, cluster = SimpleNamespace(hostname=host), memory.cluster().id
        backups = Backups(config, memory, kv, KEY, cluster, clock, AsyncMock())
        commit, mark = Commit(kv, memory, SystemIds()), backups.mark if marks else None
        await ScheduledBackups(
            memory, commit, backups.save, clock, no_images(), mark
        ).reconcile()
        return memory.all_keyed(BackupSchedule)[0].error

    def files(self) -> list[Path]:
        return [path for path in self.share.rglob("*") if path.is_file()]


@pytest.fixture
def new_site(tmp_path: Path, monkeypatch):
    @asynccontextmanager
    async def open_storage(destination, *_, **__):
        yield Directory(Path(destination.location))

    @asynccontextmanager
    async def running(*, is_share: bool = True, marks: bool = True):
        async with running_manager() as manager:
            site = Site(manager, tmp_path)
            monkeypatch.setattr(directory_check, "mounts", lambda: site.mounts)
            if is_share:
                site.mount()
            await site.schedule()
            assert not await site.back_up(marks=marks)
            yield site

    monkeypatch.setattr(places, "open_storage", open_storage)
    monkeypatch.setattr(BackupFiles, "content", content)
    monkeypatch.setattr(directory_check, "_FSTAB", tmp_path / "fstab")
    return running


@pytest.mark.parametrize("leader", ["m1", "m2"])
async def test_backup_fails_until_the_share_is_mounted_again(new_site, leader) -> None:
    async with new_site() as site:
        site.unmount()
        assert f"{site.share} is not mounted on {leader}" in await site.back_up(leader)
        assert not site.files()
        site.mount()
        assert not await site.back_up(leader)


async def test_open_destination_refuses_files_once_its_share_is_gone(new_site) -> None:
    async with new_site() as site:
        place = request(str(site.place)).spec.destination
        opened = places.open_guarded(site.memory, place, Credentials(), site.clock, host="m1")
        async with opened as storage:
            await storage.write("apps/one", content())
            site.unmount()
            with pytest.raises(FailedPrecondition, match="is not mounted"):
                await storage.write("apps/two", content())


@pytest.mark.parametrize("leader", ["m1", "m2"])
async def test_unmarked_share_is_refused_only_while_it_is_unmounted(new_site, leader) -> None:
    async with new_site(marks=False) as site:
        if leader == "m2":  # it has never written there, so only its fstab can tell
            (site.work / "fstab").write_text(f"# disks\n\nnas:/b {site.share}/ nfs rw 0 0\n")
        site.unmount()
        assert "mounted" in await site.back_up(leader)
        assert not site.files()
        site.mount()
        assert not await site.back_up(leader)
        assert (site.place / directory_check.MARK).exists()


async def test_each_leader_may_have_its_own_local_directory(new_site) -> None:
    async with new_site(is_share=False) as site:
        for old, new in (("m1", "m2"), ("m2", "m3"), ("m3", "m1")):
            site.place.rename(site.work / old)
            if (site.work / new).exists():
                (site.work / new).rename(site.place)
            assert not await site.back_up(new)


async def test_replaced_disk_is_accepted_by_the_command_in_the_error(new_site) -> None:
    async with new_site() as site:
        shutil.rmtree(site.place)
        assert f"`shoal backup schedule --to {site.place}`" in await site.back_up()
        await site.schedule()
        assert not await site.back_up()


async def test_backup_files_may_be_moved_away(new_site) -> None:
    async with new_site() as site:
        for file in site.place.glob("*.backup"):
            file.unlink()
        assert not await site.back_up()


async def test_full_disk_without_a_mark_is_pruned(new_site, monkeypatch) -> None:
    create = DirectoryFiles.create

    def create_if_room(self, *arguments):
        if len(site.files()) >= 2:
            raise OSError(errno.ENOSPC, "No space left on device")
        return create(self, *arguments)

    async with new_site(marks=False) as site:
        assert not await site.back_up(marks=False)
        monkeypatch.setattr(DirectoryFiles, "create", create_if_room)
        assert "No space left" in await site.back_up()
        assert len(site.files()) == 2
        await site.schedule(keep=1)
        assert "No space left" in await site.back_up()
        assert len(site.files()) == 1
