"""When an app's definition is stored, and how long it stays."""

import asyncio
from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.apps.services.spec_entries import container_of
from manager.backup.definitions.catalog import expired_definitions
from manager.backup.definitions.definition import decoded
from manager.backup.definitions.status import definition_statuses
from manager.store.draft import Draft
from shoal.common.backup.restic import Snapshot
from shoal.model.apps.lifecycle import RUN_OF_LABEL
from shoal.model.backups.app_definitions import DefinitionBackup
from shoal.model.backups.take_over import PENDING, PendingTakeOver
from shoal.model.changes import Create, Update
from shoal.model.errors import FailedPrecondition, NotFound
from shoal.model.stack_labels import APP_LABEL
from shoal.model.volumes.retention import Retention
from tests.builders import at, make_service, make_spec
from tests.unit.manager.backup.backed_up_apps import HOUR, backed_up_apps
from tests.unit.manager.backup.defined_apps import (
    FILES,
    OWN,
    SHOP,
    WEB,
    DefinedApps,
    defined_apps,
    with_place,
)


@with_place
async def test_definition_and_its_images_last_as_long_as_a_backup_of_a_volume(place) -> None:
    async with defined_apps(place) as own:
        await own.schedule(cron="@yearly")
        await asyncio.sleep(120)
        own.apps.cluster.local = {"shop-web"}
        for release in range(3):
            own.apps.cluster.release += 1
            compose = SHOP.replace("${PASSWORD}", f"release{release}")
            await own.deploy(compose, FILES, shop_db="rows", shop_files="photos")
            await own.back_up()
        for volume, lost in (("shop_db", (0, 1)), ("shop_files", (1,))):
            snapshots = await place.repositories[volume].snapshots()
            await place.repositories[volume].forget(snapshots[index] for index in lost)
        record = own.memory.keyed(DefinitionBackup, "shop")
        yesterday = own.apps.now() - timedelta(days=1)
        await own.apps.manager.write(Update(replace(record, thinned_at=yesterday)))
        await own.back_up()
        kept = [container_of(decoded(one, "shop").specs[0]).env for one in own.stored()]
        assert kept == [("PASSWORD=release0",), ("PASSWORD=release2",)]
        assert len(own.stored("images")) == 2


def test_definitions_without_volumes_have_the_retention_of_a_volume() -> None:
    days = [Snapshot(id=str(n), time=at(n * 24 * HOUR), tags={"app": "shop"}) for n in range(4)]
    retention = Retention(hourly=0, daily=2, weekly=0, monthly=0)
    assert expired_definitions(days, [], retention, days[-1].time) == days[:2]


@pytest.mark.parametrize(
    ("content", "error"),
    [(b'{"format":2}', "has format 2"), (b'{"format":1,"app":["hunter2"]}', "is damaged")],
)
def test_unreadable_definition_is_refused_without_quoting_it(content, error) -> None:
    with pytest.raises(FailedPrecondition, match=error) as raised:
        decoded(content, "shop")
    assert "hunter2" not in str(raised.value)


@with_place
async def test_failed_backup_of_a_definition_is_a_problem_until_a_retry_works(place) -> None:
    async with defined_apps(place) as own:
        await own.deploy(WEB)
        place.apps[OWN].is_full = True
        await own.schedule(cron="@yearly")
        assert "No space left" in own.apps.problems()["backup/definitions"].reason
        place.apps[OWN].is_full = False
        await asyncio.sleep(400)
        assert (len(own.stored()), "backup/definitions" in own.apps.problems()) == (1, False)


@with_place
async def test_lost_image_is_a_problem_and_the_settings_are_stored_anyway(place) -> None:
    async with defined_apps(place) as own:
        await own.deploy(WEB)
        own.images.are_lost = True
        await own.schedule()
        assert "no backup has the image" in own.apps.problems()["backup/definitions"].reason
        await own.apps.cluster.remover.remove()
        with pytest.raises(NotFound, match="lacks the image shop-web"):
            await own.plan()


@with_place
async def test_cluster_that_has_not_taken_over_stores_no_definition(place) -> None:
    async with defined_apps(place) as own:
        await own.deploy(WEB)
        await own.schedule()
        key, now = PendingTakeOver.id_for(PENDING), own.apps.now()
        await own.apps.manager.write(Create(PendingTakeOver(id=key, backup_taken_at=now)))
        await own.deploy(WEB.replace("shop-web", "other"))
        await asyncio.sleep(2 * HOUR)
        assert len(own.stored()) == 1


@with_place
async def test_first_definition_does_not_claim_the_backups_of_an_earlier_release(place) -> None:
    async with backed_up_apps(place) as before_upgrade, asyncio.TaskGroup() as group:
        own = DefinedApps(before_upgrade)
        await own.deploy(SHOP, FILES, shop_db="rows", shop_files="photos")
        await before_upgrade.schedule(cron="@yearly")
        early = before_upgrade.now()
        await asyncio.sleep(HOUR)
        leading = group.create_task(own.lead())
        await own.back_up()
        leading.cancel()
        await own.apps.cluster.remover.remove()
        with pytest.raises(NotFound, match="no definition that old"):
            await own.plan(at=early + timedelta(minutes=30))


@with_place
async def test_app_of_which_only_a_one_off_task_is_left_has_no_definition(place) -> None:
    async with defined_apps(place) as own:
        spec = make_spec(name="run", labels={APP_LABEL: "gone", RUN_OF_LABEL: "gone_web"})
        await own.apps.schedule()
        view = Draft(own.memory)
        view.apply([Create(make_service(spec=spec))])
        assert definition_statuses(view, own.apps.now()) == []


@with_place
async def test_definition_is_read_with_each_backup_of_a_volume(place) -> None:
    async with defined_apps(place) as own:
        await own.deploy(SHOP, FILES, shop_db="rows", shop_files="photos")
        await own.schedule(cron="@yearly")
        await asyncio.sleep(HOUR)
        began = own.apps.now()
        await own.apps.back_up()
        assert own.memory.keyed(DefinitionBackup, "shop").checked_at >= began
