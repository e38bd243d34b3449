"""The leader backs up the volumes of apps, and reports those without a good backup."""

import asyncio
from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.api.backups.cluster import BackupHandlers
from manager.apps.services.member_readiness import Presences
from manager.backup.due import next_time
from manager.backup.volume_controller import HEAD_START
from manager.backup.volumes.status import backup_status
from manager.backup.volumes.thinning import MOST_UNTHINNED
from manager.monitoring.alerts.rules import Tracker
from manager.reboots.obstacles import before_moves
from shoal.model.api.schedule_changes import VolumeChange
from shoal.model.api.volume_backups import BackupRequest
from shoal.model.backups.volume_backups import VolumeBackupRecord, VolumeSchedule
from shoal.model.changes import Update
from shoal.model.cluster_backups import BackupSchedule
from shoal.model.errors import FailedPrecondition, NotFound
from shoal.model.volumes.retention import Retention
from tests.polling import until
from tests.simulation.virtual_time import run_virtually
from tests.unit.manager.backup.backed_up_apps import (
    HOUR,
    MINUTE,
    NODES,
    app_with,
    backed_up_apps,
    simulated,
)


async def deploy_untested(apps, *services: str) -> None:
    """A restore test also lists the snapshots, and postpones the thinning."""
    await apps.deploy(app_with(*services, deploy={"labels": {"shoal.backup.test": "false"}}))


def alerted(apps) -> list[str]:
    tracker = Tracker((), lambda problem: problem.id)
    tracker.observe(apps.problems().values(), apps.now(), timedelta())
    return [alert.kind for alert in tracker.alerts.values() if alert.kind.startswith("backup-")]


@simulated
async def test_unscheduled_volumes_are_one_risk_that_sends_no_alert(apps) -> None:
    await apps.deploy(app_with("data"))
    await apps.deploy(app_with("data"), "blog")
    title = apps.problems()["backup/unscheduled"].title
    assert title == "Volumes blog_data and shop_data have no backup"
    assert alerted(apps) == []
    await apps.schedule("shop")
    assert apps.states() == {"blog_data": "unscheduled", "shop_data": "ok"}
    with pytest.raises(FailedPrecondition, match="no backup schedule covers app blog"):
        await apps.back_up("blog")


@simulated
async def test_later_app_is_backed_up_without_a_new_schedule(apps) -> None:
    await apps.schedule(cron="@yearly")
    await asyncio.sleep(2 * MINUTE)
    await apps.deploy(app_with("data"))
    assert apps.problems()["backup/first"].title == "Volume shop_data has no backup yet"
    await asyncio.sleep(6 * MINUTE)
    assert apps.states() == {"shop_data": "ok"}
    assert "backup/first" not in apps.problems()


@simulated
async def test_label_excludes_caches_and_status_names_host_paths(apps) -> None:
    project = app_with("data", "cache", "tmp")
    project["services"]["cache"]["deploy"] = {"labels": {"shoal.backup.exclude": "TRUE"}}
    project["services"]["tmp"]["deploy"] = {"labels": {"shoal.backup.exclude": "x, /tmp/"}}
    project["services"]["data"]["volumes"].append(
        {
            "type": "bind",
            "source": "/srv/uploads",
            "target": "/uploads",
            "bind": {"create_host_path": True},
        }
    )
    await apps.deploy(project)
    await apps.schedule()
    assert apps.states() == {
        "shop_cache": "excluded",
        "shop_data": "ok",
        "shop_tmp": "excluded",
    }
    assert list(apps.storage.repositories) == ["shop_data"]
    (uncovered,) = backup_status(apps.memory, apps.now()).uncovered
    assert uncovered.mount == "host path /srv/uploads"


@simulated
async def test_failing_volume_is_alerted_and_retried_and_stops_no_other(apps) -> None:
    await apps.deploy(app_with("bad", "good"))
    apps.disks.failing.add("shop_bad")
    await apps.schedule(cron="@yearly")
    assert apps.states() == {"shop_bad": "failed", "shop_good": "ok"}
    assert "input/output error" in apps.problems()["backup/app/shop"].reason
    assert alerted(apps) == ["backup-failed"]
    apps.disks.failing.clear()
    await asyncio.sleep(2 * MINUTE)
    assert apps.states() == {"shop_bad": "ok", "shop_good": "ok"}
    assert len(apps.storage.repositories["shop_good"].saved) == 1


@simulated
async def test_new_leader_repeats_interrupted_backup_once(apps) -> None:
    await apps.deploy(app_with("data"))
    async with asyncio.TaskGroup() as group:
        group.create_task(apps.schedule(cron="@yearly"))
        await asyncio.sleep(5)
        assert apps.disks.running == ["shop_data"]
        await apps.change_leader()
    await apps.change_leader()
    await asyncio.sleep(10 * MINUTE)
    assert apps.storage.repositories["shop_data"].contents == ["new"]


@simulated
async def test_backup_longer_than_its_period_does_not_overlap(apps) -> None:
    await apps.deploy(app_with("data"))
    apps.disks.seconds = 150
    await apps.schedule(cron="* * * * *")
    await asyncio.sleep(10 * MINUTE)
    assert apps.states() == {"shop_data": "ok"}  # the disks refuse a second job on a volume
    assert len(apps.storage.repositories["shop_data"].saved) == 4


@simulated
async def test_missed_backup_is_overdue_without_a_leader(apps) -> None:
    await apps.deploy(app_with("data"))
    await apps.schedule()
    apps.leader.cancel()
    await asyncio.sleep(2 * HOUR + MINUTE)
    assert (
        apps.problems()["backup/app/shop"].title == "The backup of volume shop_data is overdue"
    )


@pytest.mark.slow
@simulated
async def test_backups_are_thinned_and_verified_but_kept_while_damaged(apps) -> None:
    await apps.deploy(app_with("data"))
    retention = Retention(hourly=0, daily=1, weekly=0, monthly=0)
    await apps.schedule(cron="0 */12 * * *", retention=retention)
    repository = apps.storage.repositories["shop_data"]
    await asyncio.sleep(25 * HOUR)
    # The first backup stays too, because a command asked for it.
    assert (len(repository.saved), repository.turns, repository.prunes) == (2, [0, 1], 1)
    repository.is_damaged = True
    await asyncio.sleep(24 * HOUR)
    assert len(repository.saved) == 3
    assert "a pack is missing" in apps.problems()["backup/app/shop"].reason
    repository.is_damaged = False
    await apps.back_up()
    assert apps.states() == {"shop_data": "ok"}


@simulated
async def test_recreated_volume_does_not_bury_the_backups_of_the_deleted_one(apps) -> None:
    await apps.deploy(app_with("data"))
    apps.write(shop_data="orders")
    await apps.schedule()
    apps.disks.created_at[apps.home("shop_data"), "shop_data"] = apps.now()
    apps.write(shop_data="empty")
    await asyncio.sleep(2 * HOUR)
    assert apps.states() == {"shop_data": "paused"}
    commands = [action.command for action in apps.problems()["backup/app/shop"].actions]
    assert commands[0] == "shoal app restore --app shop --volume shop_data"
    await apps.back_up()
    assert apps.storage.repositories["shop_data"].contents == ["orders"]
    await apps.back_up(fresh=True)
    await apps.back_up()
    assert apps.storage.repositories["shop_data"].contents == ["orders", "empty", "empty"]


@simulated
async def test_backup_waits_for_a_down_node_and_follows_its_return(apps) -> None:
    await apps.deploy(app_with("data", on="w1"))
    await apps.schedule()
    await apps.set_up(NODES["w1"], is_up=False)
    await asyncio.sleep(HOUR)
    assert apps.states() == {"shop_data": "failed"}
    assert "backup/app/shop" not in apps.problems()
    await apps.set_up(NODES["w1"], is_up=True)
    await asyncio.sleep(MINUTE)
    assert apps.states() == {"shop_data": "ok"}


@simulated
async def test_backup_now_includes_volumes_and_backup_off_ends_them(apps) -> None:
    await apps.deploy(app_with("data", "logs"))
    await apps.schedule(cron="@yearly")
    handlers = BackupHandlers(apps.manager.backend)
    await apps.call(handlers.run_now)
    await apps.settle()
    await apps.back_up(volumes=("logs",))
    assert [len(r.saved) for r in apps.storage.repositories.values()] == [2, 3]
    with pytest.raises(NotFound, match="no volume 'log': it has shop_data, shop_logs"):
        await apps.back_up(volumes=("log",))
    await apps.call(handlers.remove_schedule)
    assert not apps.memory.all_keyed(VolumeSchedule)


@simulated
async def test_records_of_a_removed_app_go_with_its_volumes(apps) -> None:
    await apps.deploy(app_with("data"))
    await apps.schedule()
    home = apps.home("shop_data")
    await apps.cluster.remover.remove()
    await asyncio.sleep(2 * MINUTE)
    assert apps.memory.all_keyed(VolumeBackupRecord)
    apps.disks.contents.clear()
    await apps.disks.report(home)
    await asyncio.sleep(2 * MINUTE)
    assert not apps.memory.all_keyed(VolumeBackupRecord)


@pytest.mark.parametrize("end", ["off", "off without a leader", "other app", "node down"])
def test_cancelled_backup_no_longer_counts_as_running(end: str) -> None:
    run_virtually(cancel_a_backup(end))


async def cancel_a_backup(end: str) -> None:
    async with backed_up_apps() as apps:
        await apps.deploy(app_with("data"))
        await apps.deploy(app_with("logs"), "blog")
        await apps.schedule(cron="@yearly")
        await apps.call(apps.handlers.back_up, BackupRequest())
        await asyncio.sleep(3)
        assert apps.disks.running == ["shop_data"]
        if end == "off without a leader":
            apps.leader.cancel()
        if end == "other app":
            await apps.call(apps.handlers.select, VolumeChange(apps=("blog",)), "")
        elif end == "node down":
            await apps.set_up(apps.home("shop_data"), is_up=False)
        else:
            await apps.call(BackupHandlers(apps.manager.backend).remove_schedule)
        if end == "off without a leader":
            await apps.change_leader()
        await asyncio.sleep(2)
        assert not any(
            r.started_at for r in apps.memory.all_keyed(VolumeBackupRecord) if r.app == "shop"
        )
        node = apps.memory.node(apps.home("shop_data"))
        assert "shop" not in before_moves(apps.memory, node, Presences(apps.memory), apps.now())


@simulated
async def test_verification_and_pruning_go_on_after_the_clock_is_set_back(apps) -> None:
    await apps.deploy(app_with("data"))
    await apps.schedule(cron="@yearly")
    (record,), ahead = apps.memory.all_keyed(VolumeBackupRecord), apps.now() + timedelta(200)
    await apps.manager.write(Update(replace(record, verified_at=ahead, pruned_at=ahead)))
    await apps.back_up()
    repository = apps.storage.repositories["shop_data"]
    assert (repository.turns, repository.prunes) == ([0, 1], 1)


async def saved_count(repository, is_reached) -> None:
    async with asyncio.timeout(30 * MINUTE):
        await until(lambda: len(repository.saved), is_reached, seconds=None, pause=7)


@simulated
async def test_frequent_backups_are_thinned_together_and_by_the_same_rules(apps) -> None:
    await deploy_untested(apps, "data")
    retention = Retention(hourly=0, daily=1, weekly=0, monthly=0)
    await apps.schedule(cron="* * * * *", retention=retention)
    repository = apps.storage.repositories["shop_data"]
    listings = repository.listings
    await saved_count(repository, lambda count: count == MOST_UNTHINNED + 1)
    assert repository.listings == listings
    await asyncio.sleep(MINUTE)
    # The first backup stays too, because a command asked for it.
    assert (len(repository.saved), repository.listings) == (2, listings + 1)


@simulated
async def test_volumes_of_an_app_lose_the_same_backups(apps) -> None:
    """Else a restore to a time would take rows, and files from before their uploads."""
    await deploy_untested(apps, "db", "files")
    await apps.schedule(cron="* * * * *", retention=Retention(hourly=0, daily=1))
    await asyncio.sleep(3 * MINUTE)
    await apps.back_up(volumes=("files",))
    await asyncio.sleep(2 * MINUTE)
    await apps.settle()
    backups = await apps.call(apps.handlers.list_scheduled)
    assert {len(backup.volumes) for backup in backups if backup.reason == "scheduled"} == {2}


@simulated
async def test_backup_from_before_a_gradual_loss_of_data_is_kept(apps) -> None:
    await deploy_untested(apps, "data")
    await apps.schedule(cron="*/20 * * * *", retention=Retention(hourly=3, daily=1))
    repository = apps.storage.repositories["shop_data"]
    hour = next_time("@hourly", apps.now())
    await asyncio.sleep((hour - apps.now()).total_seconds() - 21 * MINUTE)
    for size in (100, 70, 45, 45, 45, 45, 45, 45):  # no backup has half of the one before
        apps.write(shop_data="x" * size)
        await asyncio.sleep(20 * MINUTE)
    await apps.back_up()
    assert "x" * 100 in repository.contents


@pytest.mark.parametrize("cause", ["request", "retention", "leader", "pruning"])
def test_thinning_does_not_wait_after(cause: str) -> None:
    run_virtually(thin_after(cause))


async def thin_after(cause: str) -> None:
    async with backed_up_apps() as apps:
        await deploy_untested(apps, "data")
        retention = Retention(hourly=0, daily=1, weekly=0, monthly=0)
        await apps.schedule(cron="* * * * *", retention=retention)
        repository = apps.storage.repositories["shop_data"]
        await saved_count(repository, lambda count: count == 4)
        (record,) = apps.memory.all_keyed(VolumeBackupRecord)
        (schedule,) = apps.memory.all_keyed(VolumeSchedule)
        if cause == "request":
            await apps.call(apps.handlers.back_up, BackupRequest())
        elif cause == "retention":
            changed = replace(schedule, retention=replace(retention, weekly=1))
            await apps.manager.write(Update(changed))
        elif cause == "leader":
            await apps.change_leader()
        else:
            earlier = apps.now() - timedelta(hours=23)
            await apps.manager.write(Update(replace(record, pruned_at=earlier)))
        await saved_count(repository, lambda count: count != 4)
        await apps.settle()
        assert len(repository.saved) == 2


@simulated
async def test_failed_thinning_is_reported_and_repeated_after_each_backup(apps) -> None:
    await apps.deploy(app_with("data"))
    await apps.deploy(app_with("logs"), "blog")
    await apps.schedule(cron="* * * * *")
    repository = apps.storage.repositories["shop_data"]

    async def refuse(_snapshots):
        raise FailedPrecondition("the object is locked")

    repository.forget = refuse
    await apps.back_up()
    await asyncio.sleep(3 * MINUTE)
    await apps.settle()
    assert {v.volume: v.message for v in backup_status(apps.memory, apps.now()).volumes} == {
        "shop_data": "old backups were not deleted: the object is locked",
        "blog_logs": "",
    }


@pytest.mark.parametrize(
    ("seconds", "is_requested", "at_once"), [(2, False, 1), (20, False, 2), (2, True, 2)]
)
def test_only_long_or_requested_backups_overlap_on_a_node(seconds, is_requested, at_once):
    assert run_virtually(most_at_once(seconds, is_requested)) == at_once


async def most_at_once(seconds: int, is_requested: bool) -> int:
    async with backed_up_apps() as apps:
        await apps.deploy(app_with("one", "two", "three", on="w1"))
        await apps.schedule(cron="*/2 * * * *")
        await apps.settle()
        apps.disks.seconds, apps.disks.most_running = seconds, 0
        if is_requested:
            await apps.call(apps.handlers.back_up, BackupRequest())
        await asyncio.sleep(4 * MINUTE)
        assert all(len(each.saved) > 1 for each in apps.storage.repositories.values())
        return apps.disks.most_running


@simulated
async def test_scheduled_backup_waits_briefly_for_that_of_the_cluster(apps) -> None:
    await apps.deploy(app_with("data"))
    await apps.schedule(cron="* * * * *")
    (schedule,), now = apps.memory.all_keyed(BackupSchedule), apps.now()
    due = next_time("* * * * *", now)
    await apps.manager.write(Update(replace(schedule, updated_at=now, due_at=due)))
    await asyncio.sleep((due - now).total_seconds() + HEAD_START - 1)
    assert not apps.disks.running
    await asyncio.sleep(2)  # nothing takes the cluster's backup here
    assert apps.disks.running == ["shop_data"]


@simulated
async def test_slow_backup_of_the_cluster_delays_no_volume_after_the_clock_is_set_back(apps):
    await apps.deploy(app_with("data"))
    await apps.schedule(cron="* * * * *")
    (schedule,), later = apps.memory.all_keyed(BackupSchedule), apps.now() + timedelta(days=1)
    await apps.manager.write(Update(replace(schedule, updated_at=later, due_at=later)))
    await asyncio.sleep(3 * MINUTE)  # nothing takes the cluster's backup here
    assert len(apps.storage.repositories["shop_data"].saved) > 1
