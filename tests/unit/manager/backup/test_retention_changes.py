"""A retention changes only on request, and one that deletes more backups needs consent."""

import argparse
from datetime import timedelta
from unittest.mock import AsyncMock, patch

import pytest
from msgspec.structs import replace

from manager.api.backups.cluster import BackupHandlers
from manager.backup.cluster.status import backup_status
from manager.backup.definitions.status import record_of
from manager.backup.volumes import status as volume_status
from manager.state.keyed_changes import put
from shoal.cli import confirmation
from shoal.cli.backup import command, schedule_change
from shoal.model.api.routes import shoal_routes as api
from shoal.model.api.schedule_changes import RetentionChange, ScheduleChange, VolumeChange
from shoal.model.backups.app_definitions import DefinitionBackup
from shoal.model.backups.former_retentions import FormerRetentions
from shoal.model.backups.image_backups import ImageBackup
from shoal.model.backups.passphrases import FormerSchedule
from shoal.model.changes import Create, Delete
from shoal.model.cluster_backups import (
    SCHEDULED,
    Credentials,
    Destination,
    LastBackup,
    ScheduleRequest,
)
from shoal.model.errors import FailedPrecondition, Unavailable
from shoal.model.volumes.retention import Retention
from tests.unit.manager.backup.backed_up_apps import CREDENTIALS, app_with, simulated

LONG = RetentionChange(hourly=1, monthly=30)
LOSS = r"nothing was changed.* \d+ of \d+ backups of volume shop_data"


class Site:
    """A client of the real handlers, for an app with 30 monthly backups."""

    def __init__(self, apps) -> None:
        self.apps, self.memory = apps, apps.memory
        cluster, volumes = BackupHandlers(apps.manager.backend), apps.handlers
        routes = {
            api.BACKUP_STATUS: cluster.status,
            api.BACKUP_SCHEDULE: cluster.set_schedule,
            api.BACKUP_SCHEDULE_CHANGE: cluster.change_schedule,
            api.BACKUP_UNSCHEDULE: cluster.remove_schedule,
            api.VOLUME_BACKUPS_STATUS: volumes.status,
            api.VOLUME_BACKUPS_SELECT: volumes.select,
            api.VOLUME_BACKUPS_OFF: volumes.deselect,
        }
        self._handlers = {(r.method, r.path()): handler for r, handler in routes.items()}

    async def call(self, method, path, _type=None, body=None):
        return await self.apps.call(self._handlers[method, path], body, "")

    send = call

    async def get(self, path, _type):
        return await self.call("GET", path)

    async def request(self, route, body=None):
        return await self.call(route.method, route.path(), body=body)

    async def schedule(self, words: str, answer: str | None = None) -> None:
        """Run `shoal backup schedule`, on a terminal if there is an `answer`."""
        command.add_arguments(parser := argparse.ArgumentParser())
        arguments = parser.parse_args(["schedule", *words.split()])
        arguments.passphrase = "secret" if arguments.to else ""
        changes_schedule = arguments.cron or arguments.to or arguments.keep
        run = command._schedule if changes_schedule else command._select_volumes
        self.ask = AsyncMock(return_value=answer)
        with (
            patch.object(schedule_change, "has_terminal", lambda: answer is not None),
            patch.multiple(confirmation, has_terminal=lambda: answer is not None, ask=self.ask),
            patch.object(command, "_wait_for_backup", AsyncMock()),
        ):
            await run(self, arguments)
        await self.apps.settle()

    @property
    def stored(self):
        return volume_status.schedule_of(self.memory)

    @property
    def old_backups(self) -> int:
        return self.apps.storage.repositories["shop_data"].contents.count("old")


async def with_history(apps) -> Site:
    await apps.deploy(app_with("data"))
    await apps.schedule(retention=LONG)
    saved = apps.storage.repositories["shop_data"].saved
    ((first, _),) = saved.values()
    for month in range(1, 30):
        time = first.time - timedelta(days=31 * month)
        saved[str(month)] = replace(first, id=str(month), time=time), "old"
    return Site(apps)


@pytest.mark.parametrize("words", ["--volumes", "@daily --volumes"])
def test_answer_covers_no_backups_that_its_question_has_not_counted(words: str) -> None:
    @simulated
    async def run(apps) -> None:
        site, questions = await with_history(apps), []
        saved = apps.storage.repositories["shop_data"].saved
        late = saved.pop("9")

        async def answer(losses, **_) -> None:
            if len(questions) == 1:
                raise FailedPrecondition("cancelled")
            questions.append(losses)
            saved["9"] = late

        with (
            patch.object(schedule_change, "confirm_deletion", answer),
            pytest.raises(FailedPrecondition, match="cancelled"),
        ):
            await site.schedule(f"{words} --retention monthly=3", "y")
        await apps.settle()
        assert site.old_backups == 29

    run()


@simulated
async def test_retention_survives_turning_off_backups_or_volumes(apps) -> None:
    site = await with_history(apps)
    await site.request(api.BACKUP_UNSCHEDULE)
    shown = await site.request(api.BACKUP_STATUS)
    assert (shown.keep, shown.retention) == (3, Retention(hourly=1, monthly=30))
    await site.schedule("@daily --to=/backups --volumes")
    await site.schedule("--no-volumes")
    await site.request(api.BACKUP_UNSCHEDULE)
    await site.schedule("@daily --to=/backups/")
    await site.request(api.VOLUME_BACKUPS_SELECT, VolumeChange())
    await site.schedule("--no-volumes")
    await site.schedule("--volumes --retention daily=9")
    assert site.stored.cluster.spec.keep == 3
    assert site.stored.volumes.retention == Retention(hourly=1, daily=9, monthly=30)
    assert site.old_backups == 29


@simulated
async def test_change_of_one_period_keeps_the_other_periods_and_the_apps(apps) -> None:
    site = await with_history(apps)
    await site.request(api.VOLUME_BACKUPS_SELECT, VolumeChange(apps=("shop",)))
    change = VolumeChange(same_apps=True, retention=RetentionChange(weekly=8))
    await site.request(api.VOLUME_BACKUPS_SELECT, change)
    assert site.stored.volumes.apps == ("shop",)
    assert site.stored.volumes.retention == Retention(hourly=1, weekly=8, monthly=30)


@simulated
async def test_manager_refuses_a_request_that_confirms_nothing(apps) -> None:
    site = await with_history(apps)
    before, short = site.stored, RetentionChange(monthly=12)
    apps.storage.file_times = [apps.now()] * 3
    whole = ScheduleRequest(spec=replace(before.cluster.spec, keep=1), credentials=CREDENTIALS)
    for route, body, loss in (
        (api.VOLUME_BACKUPS_SELECT, VolumeChange(retention=short), LOSS),
        (api.BACKUP_SCHEDULE_CHANGE, ScheduleChange(retention=short), "monthly=30"),
        (api.BACKUP_SCHEDULE_CHANGE, ScheduleChange(keep=1), "newest 1 of 3 cluster backups"),
        (api.BACKUP_SCHEDULE, whole, r"was --keep 3.*--yes, or DeleteBackups"),
    ):
        with pytest.raises(FailedPrecondition, match=loss):
            await site.request(route, body)
    assert site.stored == before
    await site.request(
        api.BACKUP_SCHEDULE_CHANGE, ScheduleChange(retention=short, delete_backups=True)
    )
    await apps.settle()
    assert site.old_backups == 11


@pytest.mark.parametrize("words", ["", "@yearly", "--to=/backups"])
def test_command_needs_yes_or_an_answer_and_else_changes_nothing(words) -> None:
    @simulated
    async def run(apps) -> None:
        site = await with_history(apps)
        before = site.stored
        with pytest.raises(FailedPrecondition, match=r"nothing was changed.* add --yes$"):
            await site.schedule(f"{words} --retention monthly=12")
        with pytest.raises(FailedPrecondition, match="cancelled"):
            await site.schedule(f"{words} --retention monthly=12", answer="n")
        assert site.stored == before
        await site.schedule(f"{words} --retention monthly=12", answer="y")
        assert (site.old_backups, site.ask.await_count) == (11, 1)
        await site.schedule(f"{words} --retention monthly=10 --yes")
        assert site.old_backups == 9

    run()


@simulated
async def test_lower_retention_that_deletes_nothing_needs_no_consent(apps) -> None:
    site = await with_history(apps)
    apps.storage.file_times = [apps.now()] * 2
    await site.schedule("--keep=2 --retention weekly=1")
    assert (site.stored.cluster.spec.keep, site.stored.volumes.retention.weekly) == (2, 1)


@simulated
async def test_return_to_a_destination_is_compared_with_its_own_last_retention(apps) -> None:
    site = await with_history(apps)
    first = apps.storage.repositories.pop("shop_data")
    await site.schedule("--to=/other --retention monthly=2")
    apps.storage.repositories["shop_data"] = first
    with pytest.raises(FailedPrecondition, match=f"{LOSS} .was --retention monthly=30"):
        await site.schedule("--to=/backups")
    back = ScheduleChange(destination=Destination(location="/backups"), no_volumes=True)
    assert not (
        await site.request(api.BACKUP_SCHEDULE_CHANGE, replace(back, dry_run=True))
    ).losses
    await site.schedule("--to=/backups --retention monthly=30")
    assert site.old_backups == 29


@simulated
async def test_repository_with_unknown_retention_is_not_pruned_without_consent(apps) -> None:
    site = await with_history(apps)
    await site.request(api.BACKUP_UNSCHEDULE)
    await apps.manager.write(*map(Delete, site.memory.all_keyed(FormerRetentions)))
    apps.storage.file_times = [apps.now()] * 20
    with pytest.raises(
        FailedPrecondition, match=r"14 of 20 cluster backups.* of volume shop_data"
    ):
        await site.schedule("@daily --to=/backups --volumes")
    assert backup_status(site.memory, apps.now()).schedule is None


@simulated
async def test_files_of_a_schedule_that_left_no_former_one_need_consent(apps) -> None:
    site = await with_history(apps)
    await site.request(api.BACKUP_UNSCHEDULE)
    former = (*site.memory.all_keyed(FormerRetentions), *site.memory.all_keyed(FormerSchedule))
    last = LastBackup(id=LastBackup.id_for(SCHEDULED), root_ca="")
    await apps.manager.write(*map(Delete, former), put(site.memory, last))
    apps.storage.file_times = [apps.now()] * 20
    with pytest.raises(FailedPrecondition, match="14 of 20 cluster backups"):
        await site.schedule("@daily --to=/backups")


@simulated
async def test_destination_that_cannot_be_read_is_not_taken_for_empty(apps) -> None:
    site = await with_history(apps)
    apps.manager.env.backups.times_at = AsyncMock(side_effect=Unavailable("no answer"))
    site = Site(apps)
    with pytest.raises(FailedPrecondition, match=r"beyond the newest 1.*no answer"):
        await site.schedule("--keep=1")
    with pytest.raises(FailedPrecondition, match=r"/other cannot be checked.*no answer"):
        await site.schedule("--to=/other")
    await site.schedule("@yearly --keep=9")


@simulated
async def test_only_a_named_destination_accepts_whatever_is_at_its_path(apps) -> None:
    site = await with_history(apps)
    since = site.stored.cluster.created_at
    for change in (
        ScheduleChange(cron="@daily"),
        ScheduleChange(credentials=Credentials(passphrase="secret")),
    ):
        await site.request(api.BACKUP_SCHEDULE_CHANGE, change)
        assert (site.stored.cluster.created_at, site.stored.mark) == (since, "mark")
    await site.schedule("--to=/backups")
    assert site.stored.cluster.created_at > since


@simulated
async def test_results_of_one_destination_are_not_shown_for_the_next(apps) -> None:
    site = await with_history(apps)
    await apps.manager.write(
        Create(
            LastBackup(id=LastBackup.id_for(SCHEDULED), root_ca="", location="m1:/backups/a")
        ),
        Create(ImageBackup(id=ImageBackup.id_for(SCHEDULED), stored=("sha256:1",))),
        put(site.memory, replace(record_of(site.memory, "shop"), saved_at=apps.now())),
    )
    await site.schedule("--to=/backups/")
    assert backup_status(site.memory, apps.now()).last_location == "m1:/backups/a"
    await site.schedule("--to=/other")
    shown = backup_status(site.memory, apps.now())
    assert (shown.last_at, shown.images.stored) == (None, 0)
    assert site.memory.keyed(DefinitionBackup, "shop").saved_at is None


@simulated
async def test_results_of_an_emptied_directory_are_not_shown_after_it_is_accepted(apps) -> None:
    site = await with_history(apps)
    apps.storage.repositories.clear()
    apps.disks.failing.add("shop_data")
    await site.schedule("--to=/backups")
    (volume,) = volume_status.backup_status(site.memory, apps.now()).volumes
    assert (volume.last_at, volume.verified_at) == (None, None)
