"""A restore that deletes the present data first, to make room."""

import asyncio

import pytest

from manager.backup.volume_restore.room import RestoreRoom
from shoal.model.errors import FailedPrecondition
from tests.unit.manager.backup.backed_up_apps import app_with, simulated


@simulated
async def test_node_that_reports_no_room_cannot_delete_first(apps) -> None:
    await apps.deploy(app_with("files"))
    await apps.schedule()
    volumes = (await apps.restore()).volumes
    room = RestoreRoom(apps.disks, None, None, lambda _: "")
    assert await room.check(volumes) == []
    with pytest.raises(FailedPrecondition, match=r"needs Shoal 0\.7: upgrade node"):
        await room.check(volumes, deletes_first=True)


async def scheduled(apps) -> None:
    async def fits(*_) -> list[str]:
        return []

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
