"""Which volumes `shoal rollback --with-data` replaces."""

import asyncio

import pytest

from shoal.model.apps.backup_or_restore import BackupRule
from shoal.model.errors import FailedPrecondition
from tests.unit.manager.backup.backed_up_apps import app_with
from tests.unit.manager.backup.migrating_app import release, with_shop

NO_MOUNT = {"image": "app"}


def reader() -> dict:
    service = release("")["services"]["files"]
    service["volumes"][0]["read_only"] = True
    return service


@with_shop
async def test_volume_that_app_only_reads_stays(shop):
    await shop.update("web:1", files=reader())
    await shop.update(files=reader())
    shop.apps.write(shop_files="more photos")
    assert "shop_files stays as it is now: the app only reads it" in await shop.effects()
    assert (await shop.roll_back()).succeeded
    assert (shop.data, shop.apps.content("shop_files")) == ("rows", "more photos")


@with_shop
async def test_volume_that_a_version_in_between_has_written_is_restored(shop):
    await shop.update("web:1", files=reader())
    await shop.update()
    shop.apps.write(shop_files="converted")
    await shop.update("web:3", files=reader())
    assert (await shop.roll_back(version=2)).succeeded
    assert shop.apps.content("shop_files") == "photos"


@pytest.mark.parametrize("dropped", [["files"], ["db"], ["db", "files"]])
def test_converted_volume_that_a_later_version_has_dropped_is_restored(dropped):
    @with_shop
    async def run(shop):
        await shop.update()
        shop.apps.write(shop_files="converted")
        shop.cluster.start_fault = lambda _: None
        await shop.update("web:3", BackupRule.NONE, **dict.fromkeys(dropped, NO_MOUNT))
        async with asyncio.timeout(600):
            assert (await shop.roll_back(version=1)).succeeded
        assert (shop.data, shop.apps.content("shop_files")) == ("rows", "photos")

    run()


@with_shop
async def test_dropped_volumes_that_another_app_has_taken_over_stay(shop):
    await shop.update()
    shop.cluster.start_fault = lambda _: None
    await shop.update("web:3", BackupRule.NONE, db=NO_MOUNT, files=NO_MOUNT)
    taken = {key: {"external": True, "name": f"shop_{key}"} for key in ("db", "files")}
    await shop.apps.deploy(app_with(*taken) | {"volumes": taken}, "blog")
    with pytest.raises(FailedPrecondition, match="nothing to restore"):
        await shop.roll_back(version=1)
