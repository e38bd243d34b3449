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


@simulated
async def test_new_leader_continues_after_the_deletion_and_keeps_the_undo(apps) -> None:
    async def fits(*_) -> list[str]:
        return []

    await apps.deploy(app_with("files"))
    await apps.schedule()
    apps.write(shop_files="later")
    apps.handlers._check_room = fits
    await apps.begin_restore(delete_first=True)
    undo = (await apps.restored(when=lambda _: not apps.content("shop_files"))).undo

    await apps.change_leader(seconds=60)  # the holds expire
    await asyncio.sleep(1)
    assert not apps.cluster.running("files")
    restore = await apps.restored()

    assert (restore.error, restore.undo, apps.content("shop_files")) == ("", undo, "new")
    await apps.restore(backup=undo)
    assert apps.content("shop_files") == "later"
