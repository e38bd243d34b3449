"""An app is restored whatever it was doing at its backup, and is an ordinary app afterwards."""

import asyncio

import pytest

from manager.backup.definitions.definition import encoded, read_definition
from manager.store.draft import Draft
from shoal.model.changes import Create
from shoal.model.replication.records import Phase, ReplicatedVolume, VolumeRecord
from tests.simulation.virtual_time import run_virtually
from tests.unit.manager.backup.backed_up_apps import NODES
from tests.unit.manager.backup.defined_apps import OWN, Place, defined_apps, with_place

GOOD = """
services:
  db: {image: postgres, volumes: [db:/db]}
  migrate: {image: job, restart: "no", depends_on: [db]}
  web:
    image: shop-web
    environment: {GREETING: "${GREETING:-hi}"}
    configs: [page]
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes: {db: {}}
configs: {page: {content: one}}
"""
IMAGES = {"db": "postgres", "migrate": "job", "web": "shop-web"}
NEXT = GOOD.replace("content: one", "content: two")
FAILING = {
    "service": NEXT.replace("shop-web", "crash"),
    "migration": NEXT.replace("image: job", "image: crash"),
    "added service": NEXT.replace("{db: {}}", "{db: {}, more: {}}").replace(
        "services:", "services:\n  new: {image: crash, volumes: [more:/more]}"
    ),
    "reversed order": NEXT.replace("shop-web", "crash")
    .replace(", depends_on: [db]", "")
    .replace("postgres,", "postgres, depends_on: [web],"),
}


async def check_restored(place: Place, images=IMAGES) -> None:
    place.hand_over()
    async with defined_apps(place) as new:
        cluster, started = new.apps.cluster, []
        cluster.start_fault = lambda task: started.append(task.service_spec.name)
        assert [volume.volume for volume in (await new.plan()).volumes] == ["shop_db"]
        assert (await new.recover(timeout=60)).succeeded
        assert (cluster.images(), new.apps.content("shop_db")) == (images, "rows")
        assert list(dict.fromkeys(started)) == ["shop_db", "shop_migrate", "shop_web"]
        assert (await new.shop.set(GREETING="hello")).succeeded
        assert (cluster.images(), new.shop.env("web")) == (images, {"GREETING": "hello"})
        assert (await new.shop.deploy(NEXT.replace("shop-web", "shop-next"))).succeeded
        assert (await new.shop.rollback(1)).succeeded
        assert (cluster.images(), new.apps.content("shop_db")) == (images, "rows")


@pytest.mark.slow
@pytest.mark.parametrize("failure", FAILING)
def test_backup_after_a_failed_deploy_has_the_release_that_runs(failure) -> None:
    async def scenario(place: Place) -> None:
        async with defined_apps(place) as old:
            await old.deploy(GOOD, shop_db="rows")
            assert not (await old.shop.deploy(FAILING[failure], timeout=60)).succeeded
            await old.schedule(cron="@yearly")
        await check_restored(place)

    run_virtually(scenario(Place()))


@pytest.mark.slow
@pytest.mark.parametrize("failure", ["service", "migration", "added service"])
def test_backup_during_a_deploy_that_fails_has_the_release_before_it(failure) -> None:
    async def scenario(place: Place) -> None:
        async with defined_apps(place) as old, asyncio.TaskGroup() as group:
            await old.deploy(GOOD, shop_db="rows")
            await old.schedule(cron="@yearly")
            hanging = FAILING[failure].replace("crash", "hung")
            deploy = group.create_task(old.shop.deploy(hanging))
            await asyncio.sleep(20)
            await old.back_up()
            deploy.cancel()
        await check_restored(place)

    run_virtually(scenario(Place()))


@with_place
async def test_removed_app_returns_while_the_node_of_its_volume_is_down(place) -> None:
    async with defined_apps(place) as own:
        await own.deploy(GOOD, shop_db="rows")
        await own.schedule()
        home = own.apps.home("shop_db")
        await own.apps.cluster.remover.remove()
        await own.apps.set_up(home, is_up=False)
        assert (await own.recover(None)).succeeded
        assert own.apps.home("shop_db") in set(NODES.values()) - {home}
        assert own.apps.content("shop_db") == "rows"


@with_place
async def test_plan_says_that_a_converted_volume_returns_with_one_copy(place) -> None:
    async with defined_apps(place) as old:
        await old.deploy(GOOD, shop_db="rows")
        await old.schedule(cron="@yearly")
        draft, home = Draft(old.memory), old.apps.home("shop_db")
        copies = {"primary": home, "copies": (home,), "current": (home,)}
        record = VolumeRecord(
            name="shop_db", uid="u", epoch=1, phase=Phase.REPLICATED, **copies
        )
        key = ReplicatedVolume.id_for("shop_db")
        draft.apply([Create(ReplicatedVolume(id=key, record=record, incarnation=1))])
        content = encoded(read_definition(draft, old.apps.manager.sealer, "shop"))
    *_, snapshot = await place.apps[OWN].snapshots()
    place.apps[OWN].saved[snapshot.id] = snapshot, content
    place.hand_over()
    async with defined_apps(place) as new:
        assert "`shoal volume replicate shop_db`" in "\n".join((await new.plan()).effects)


@with_place
async def test_new_value_does_not_make_a_failed_migration_part_of_the_backup(place) -> None:
    async with defined_apps(place) as old:
        await old.deploy(GOOD, shop_db="rows")
        assert not (await old.shop.deploy(FAILING["migration"], timeout=60)).succeeded
        assert (await old.shop.set(GREETING="later")).succeeded
        await old.schedule(cron="@yearly")
    await check_restored(place)
