"""A rollback across `--upgrade-data` takes the rows and the uploads from one moment."""

import asyncio

import pytest

from manager.api.apps.data_rollback import DataRollbackHandlers
from manager.backup.volumes.catalog import app_backups, saved_of_app
from shoal.model.api.apps.deploys import DataRollbackRequest
from shoal.model.apps.backup_or_restore import DataWork, Stage
from shoal.model.apps.data_upgrades import StopSnapshots
from shoal.model.changes import Delete
from shoal.model.requested_backups import KEPT_FOR
from tests.polling import until
from tests.unit.manager.apps.plan.test_database_versions import db
from tests.unit.manager.backup.volume_restore.test_data_upgrades import with_database


def with_uploads(major: int) -> dict:
    project = db(major)
    project["services"] |= db("web", "/uploads", source="other", key="web")["services"]
    return project


async def upgrading(shop, **options) -> asyncio.Task:
    """Begin an upgrade, and write an upload between its backup and the stop."""
    await shop.apps.deploy(with_uploads(16))
    await shop.apps.schedule(cron="@monthly")
    shop.apps.write(shop_other="of the backup")
    deploy = shop.cluster.deploy(with_uploads(17), upgrade_data=True, confirmed=(), **options)
    task = shop.cluster.start(deploy)
    await until(
        lambda: shop.apps.memory.keyed(DataWork, "shop"),
        lambda work: work and work.stage is Stage.SWAP,
        seconds=None,
        pause=0.1,
    )
    shop.apps.write(shop_other="of the stop")
    return task


async def plan(shop, backup=""):
    """Return the plan. Like the CLI, name its backup in the second request."""
    handlers = DataRollbackHandlers(shop.apps.manager.backend)
    _, shown = await handlers.intent("shop", DataRollbackRequest(backup=backup))
    _, confirmed = await handlers.intent("shop", DataRollbackRequest(backup=shown.backup))
    assert (confirmed.volumes, confirmed.switches) == (shown.volumes, shown.switches)
    return shown


async def assert_returns_to_backup(shop) -> None:
    planned = await plan(shop)
    assert [volume.name for volume in planned.volumes] == ["shop_data", "shop_other"]
    assert not planned.switches
    assert "--backup shop_data.pg16 " in " ".join(planned.effects)
    await assert_returns_only_database(shop, "shop_data.pg16")


async def assert_returns_only_database(shop, backup="") -> None:
    planned = await plan(shop, backup)
    assert (len(planned.volumes), len(planned.switches)) == (0, 1)
    assert "rows may name files that were since changed or deleted" in " ".join(planned.effects)


@pytest.mark.parametrize("changes_leader", [False, True])
def test_rollback_and_its_undo_keep_uploads_of_the_stop(changes_leader):
    @with_database
    async def run(shop):
        upgrade = await upgrading(shop)
        if changes_leader:
            await asyncio.sleep(6)
            await shop.apps.change_leader()
        assert (await upgrade).succeeded
        shop.apps.write(shop_other="later")
        for version, major, uploads in ((2, "16", "of the stop"), (3, "17", "later")):
            assert (await shop.roll_back(version)).succeeded
            assert (shop.major, shop.apps.content("shop_other")) == (major, uploads)

    run()


@with_database
async def test_plain_restore_takes_no_snapshot_of_the_stop(shop):
    await (await upgrading(shop))
    snapshots = await shop.apps.storage.repositories["shop_other"].snapshots()
    assert (
        app_backups(saved_of_app("shop", "shop_other", snapshots))[0].reason == "data upgrade"
    )
    await shop.apps.restore(volumes=("other",))
    assert shop.apps.content("shop_other") == "of the backup"


@with_database
async def test_upgrade_recorded_by_older_release_returns_to_its_backup(shop):
    await (await upgrading(shop))
    await shop.apps.manager.write(Delete(shop.apps.memory.keyed(StopSnapshots, "shop")))
    await assert_returns_to_backup(shop)


@pytest.mark.parametrize("fault", [("failing", {"shop_other"}), ("hanging", {"shop_other"})])
def test_upgrade_warns_and_goes_on_if_backup_at_the_stop_fails_or_hangs(fault):
    @with_database
    async def run(shop):
        upgrade = await upgrading(shop)
        setattr(shop.apps.disks, *fault)
        assert (await upgrade).succeeded
        assert "were not backed up after the app stopped" in shop.cluster.notices
        await assert_returns_to_backup(shop)

    run()


@with_database
async def test_plan_without_backup_says_that_rows_and_files_may_differ(shop):
    await (await upgrading(shop, no_backup=True))
    assert "of the stop" not in shop.apps.storage.repositories["shop_other"].contents
    await assert_returns_only_database(shop)


@with_database
async def test_plan_after_backup_has_expired_says_that_rows_and_files_may_differ(shop):
    await (await upgrading(shop))
    shop.apps.manager.clock.now = lambda: shop.apps.now() + KEPT_FOR
    await assert_returns_only_database(shop)
