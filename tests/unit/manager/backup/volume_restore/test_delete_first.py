"""A restore that deletes the present data first, to make room."""

import asyncio

from tests.unit.manager.backup.backed_up_apps import app_with, simulated
from tests.unit.manager.backup.volume_restore.test_restore_verdict import (
    backed_up,
    postgres,
    task_ids,
)


async def fits(*_) -> list[str]:
    return []


async def scheduled(apps) -> None:
    await apps.deploy(app_with("files"))
    await apps.schedule()
    apps.write(shop_files="later")
    apps.handlers._check_room = fits


@simulated
async def test_new_leader_continues_after_the_deletion_and_keeps_the_undo(apps) -> None:
    await scheduled(apps)
    await apps.begin_restore(delete_first=True)
    undo = (await apps.restored(when=lambda _: not apps.content("shop_files"))).undo

    await apps.change_leader(seconds=60)  # the holds expire
    await asyncio.sleep(1)
    assert not apps.cluster.running("files")
    restore = await apps.restored()

    assert (restore.error, restore.undo, apps.content("shop_files")) == ("", undo, "new")
    await apps.restore(backup=undo)
    assert apps.content("shop_files") == "later"


@simulated
async def test_nothing_stops_or_is_deleted_for_a_backup_that_cannot_be_read(apps) -> None:
    await scheduled(apps)
    apps.disks.failing.add("shop_files")
    restore = await apps.restore(delete_first=True, skip_backup=True)
    assert "input/output error" in restore.error
    assert "deleted" not in restore.error
    assert (apps.content("shop_files"), restore.has_stopped) == ("later", False)


async def postgres_17_with_files_of_16(apps, content: str) -> None:
    await backed_up(apps, postgres(17))
    apps.disks.postgres_versions[content] = {"": "16"}
    apps.handlers._check_room = fits


@simulated
async def test_other_postgres_version_is_refused_before_anything_stops(apps) -> None:
    await postgres_17_with_files_of_16(apps, "old")
    before = task_ids(apps, "data")
    restore = await apps.restore(delete_first=True, skip_backup=True)
    assert "17 cannot open the files of PostgreSQL 16" in restore.error
    assert (apps.content("shop_data"), task_ids(apps, "data")) == ("present", before)
    assert restore.error.endswith("No volume was changed.")
    assert not restore.has_stopped


@simulated
async def test_skipped_data_check_warns_once_and_restores(apps) -> None:
    await postgres_17_with_files_of_16(apps, "old")
    restore = await apps.restore(delete_first=True, skip_data_check=True)
    assert (restore.error, apps.content("shop_data")) == ("", "old")
    assert sum("does not fit service" in step for step in restore.steps) == 1


@simulated
async def test_undo_for_an_unchanged_service_is_not_refused(apps) -> None:
    await postgres_17_with_files_of_16(apps, "present")
    undo = (await apps.restore(delete_first=True)).undo
    restore = await apps.restore(backup=undo, delete_first=True)
    assert (restore.error, apps.content("shop_data")) == ("", "present")
