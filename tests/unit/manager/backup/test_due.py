"""All periodic jobs of backups follow one schedule. Their real controllers run together."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager
from datetime import datetime, timedelta
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from manager.backup.cluster.scheduled_backups import ScheduledBackups
from manager.backup.images.saving import ImageBackups
from manager.backup.images.status import image_status
from manager.backup.images.tools import ImageTools
from manager.backup.settings.schedule import retime, run_now, set_schedule, taking_over
from manager.backup.storage.image_repository import ImageRepository
from manager.backup.volumes.status import backup_status
from manager.backup.volumes.storages import Storages
from shoal.common.host.running_copies import RunningCopies
from shoal.model.backups.app_definitions import DefinitionBackup
from shoal.model.cluster_backups import SCHEDULED, BackupSchedule
from shoal.model.errors import Unavailable
from tests.controllers import run_controller
from tests.simulation import virtual_time
from tests.simulation.virtual_time import run_virtually
from tests.unit.manager.backup.backed_up_apps import MINUTE, app_with
from tests.unit.manager.backup.defined_apps import OWN, Images, Place, defined_apps
from tests.unit.manager.backup.test_schedule_of_backups import request
from tests.unit.manager.backup.test_take_over import pause

BACKUPS = ("cluster", "volume", "definition", "images")
CHECKS = ("volume check", "image check")
ALL = (*BACKUPS, *CHECKS, "restore test")
YEAR = timedelta(days=366)


class PlaceWithNotes(Place):
    def images(self, cluster=OWN):
        notes = SimpleNamespace(sizes=AsyncMock(return_value={}), write=AsyncMock())
        return ImageRepository(self.apps[cluster], notes, "apps", "shoal-")


class Jobs:
    """An app with a volume and an image of its own. Counts the attempts of each job."""

    def __init__(self, own, monkeypatch) -> None:
        self.apps, self.memory, self.now = own.apps, own.memory, own.apps.now
        self.manager, self.place, self._monkeypatch = own.apps.manager, own.place, monkeypatch
        self.attempts, self.failing = Counter(), set()
        self._images, disks = Images(), own.apps.disks
        self.repositories = {
            "volume check": self.place.repositories["shop_data"],
            "image check": self.place.apps[OWN],
        }
        for job, repository in self.repositories.items():
            repository.verify = self._counted(job, repository.verify)
        disks.back_up = self._counted("volume", disks.back_up)
        disks.test_restore = self._counted("restore test", disks.test_restore)
        self._images.is_made_here = self._counted("images", self._images.is_made_here)
        own.images.is_made_here = self._failing("definition", own.images.is_made_here)
        self.memory.listen(self._count_definitions)

    def _failing(self, job: str, function):
        async def attempt(*arguments, **options):
            if job in self.failing:
                raise Unavailable(f"{job} has failed")
            return await function(*arguments, **options)

        return attempt

    def _counted(self, job: str, function):
        async def attempt(*arguments, **options):
            self.attempts[job] += 1
            return await self._failing(job, function)(*arguments, **options)

        return attempt

    def _count_definitions(self, events) -> None:
        for event in events:
            if isinstance(event.after, DefinitionBackup) and event.before is not None:
                self.attempts["definition"] += event.after.checked_at != event.before.checked_at

    async def lead(self) -> None:
        memory, clock = self.memory, self.manager.clock
        storages = Storages(memory, self.manager.sealer, self.place.opened)
        save = self._counted("cluster", AsyncMock(return_value="/backups/file"))

        def build(context):
            images = ImageBackups(
                ImageTools(
                    memory,
                    context.commit,
                    storages,
                    self._images,
                    clock,
                    RunningCopies("manager", clock, None),
                )
            )
            return ScheduledBackups(memory, context.commit, save, clock, images).reconcile

        await run_controller("backups", self.manager.kv, memory, build)

    @property
    def schedule(self) -> BackupSchedule:
        return self.memory.keyed(BackupSchedule, SCHEDULED)

    def set_clock(self, by: timedelta) -> None:
        self._monkeypatch.setattr(virtual_time, "BEGIN", virtual_time.BEGIN + by)

    async def request(self, at: datetime | None = None) -> None:
        await self.manager.write(*run_now(self.memory, at or self.now()).changes)

    async def within(self, minutes: float) -> dict[str, int]:
        """Return the attempts since the last call, after waiting."""
        await asyncio.sleep(minutes * MINUTE)
        attempts, self.attempts = dict(+self.attempts), Counter()
        return attempts


@asynccontextmanager
async def resting_jobs(monkeypatch):
    """Yield the jobs once each has run."""
    async with defined_apps(PlaceWithNotes()) as own, asyncio.TaskGroup() as group:
        await own.apps.deploy(app_with("data", image="shop-web"))
        jobs = Jobs(own, monkeypatch)
        leading = group.create_task(jobs.lead())
        await own.schedule(cron="@yearly")
        assert set(await jobs.within(7)) == set(ALL)
        yield jobs
        leading.cancel()


def clock_set_by(**change: float):
    async def happen(jobs: Jobs) -> None:
        jobs.set_clock(timedelta(**change))

    return happen


async def request_from_a_manager_whose_clock_is_ahead(jobs: Jobs) -> None:
    await jobs.request(jobs.now() + timedelta(hours=1))


async def pause_for_a_year(jobs: Jobs) -> None:
    await jobs.manager.write(pause(jobs.now()))
    jobs.set_clock(YEAR)


async def take_over_after_a_year(jobs: Jobs) -> None:
    await pause_for_a_year(jobs)
    assert await jobs.within(2) == {}
    await jobs.manager.write(*taking_over(jobs.memory, jobs.now()).changes)


EVENTS = {
    "nothing": (clock_set_by(), ()),
    "request": (Jobs.request, BACKUPS),
    "request with a later time": (request_from_a_manager_whose_clock_is_ahead, BACKUPS),
    "three missed runs": (clock_set_by(days=1100), ALL),
    "a week": (clock_set_by(days=7), ("restore test",)),
    "clock set back to just before the last run": (clock_set_by(seconds=-100), ()),
    "clock set back by hours": (clock_set_by(hours=-2), ALL),
    "clock set back by years": (clock_set_by(days=-1100), ALL),
    "pause": (pause_for_a_year, ()),
    "take-over": (take_over_after_a_year, ALL),
}
"""What happens, and the jobs that then run, each once."""


@pytest.mark.parametrize("event", EVENTS)
def test_due_jobs_run_once(event: str, monkeypatch) -> None:
    happen, expected = EVENTS[event]

    async def main() -> None:
        async with resting_jobs(monkeypatch) as jobs:
            await happen(jobs)
            assert await jobs.within(3) == dict.fromkeys(expected, 1)

    run_virtually(main())


def test_schedule_that_is_set_again_forgets_the_time_of_a_wrong_clock(monkeypatch) -> None:
    async def main() -> None:
        async with resting_jobs(monkeypatch) as jobs:
            jobs.set_clock(-3 * YEAR)
            same = retime(jobs.memory, jobs.schedule.spec, jobs.now())
            await jobs.manager.write(*same.changes)
            await jobs.within(1)
            jobs.set_clock(YEAR)
            assert (await jobs.within(2)).get("cluster") == 1

    run_virtually(main())


@pytest.mark.parametrize(
    ("job", "retries"),
    [
        ("cluster", 8),
        ("volume", 3),
        ("definition", 1),
        ("images", 1),
        ("volume check", 0),
        ("image check", 0),
        ("restore test", 0),
    ],
)
def test_failed_job_is_retried_before_its_next_time(job, retries, monkeypatch) -> None:
    async def main() -> None:
        async with resting_jobs(monkeypatch) as jobs:
            jobs.failing.add(job)
            jobs.set_clock(YEAR)
            assert (await jobs.within(8.9))[job] == retries + 1
            jobs.failing.clear()
            jobs.set_clock(timedelta(hours=6))
            if job in CHECKS:  # they follow a backup
                await jobs.request()
            assert (await jobs.within(2))[job] == 1
            assert await jobs.within(6) == {}

    run_virtually(main())


@pytest.mark.parametrize("check", CHECKS)
def test_damage_stays_reported_while_no_check_can_run(check: str, monkeypatch) -> None:
    async def main() -> None:
        async with resting_jobs(monkeypatch) as jobs:
            jobs.repositories[check].is_damaged = True
            for days in (1, 1, 4):
                jobs.set_clock(timedelta(days=days))
                await jobs.request()
                assert (await jobs.within(1))[check] == 1
                (volume,) = backup_status(jobs.memory, jobs.now()).volumes
                assert "a pack is missing" in volume.message + image_status(jobs.memory).error
                jobs.failing.add(check)

    run_virtually(main())


@pytest.mark.parametrize("check", CHECKS)
def test_missing_checks_are_reported_although_the_clock_was_ahead(check, monkeypatch) -> None:
    async def main() -> None:
        async with resting_jobs(monkeypatch) as jobs:
            jobs.failing.add(check)
            for days in (100, -98, 4):
                jobs.set_clock(timedelta(days=days))
                await jobs.request()
                await jobs.within(1)
            (volume,) = backup_status(jobs.memory, jobs.now()).volumes
            found = volume.message + image_status(jobs.memory).error
            assert "no verification could run for 3 days" in found

    run_virtually(main())


@pytest.mark.parametrize("check", CHECKS)
def test_missing_checks_are_counted_anew_at_another_place(check, monkeypatch) -> None:
    async def main() -> None:
        async with resting_jobs(monkeypatch) as jobs:
            jobs.failing.add(check)
            for place in ("/backups", "/other"):
                jobs.set_clock(timedelta(days=4))
                moved = set_schedule(
                    jobs.memory, request(place), jobs.manager.sealer, jobs.now()
                )
                await jobs.manager.write(*moved.changes)
                assert (await jobs.within(1))[check] == 1
            (volume,) = backup_status(jobs.memory, jobs.now()).volumes
            assert (volume.state, image_status(jobs.memory).error) == ("ok", "")

    run_virtually(main())
