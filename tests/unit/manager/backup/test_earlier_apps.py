"""A user who is limited to apps cannot use the backups of an earlier app with the same name."""

import asyncio
from unittest.mock import patch

import pytest

from manager.backup.volumes.node_volumes import NodeVolumes
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.api.volume_backups import RestoreRequest, RestoreState, RestoreTestRequest
from shoal.model.changes import Delete
from shoal.model.errors import NotFound, PermissionDenied
from tests.unit.manager.backup.backed_up_apps import app_with, simulated
from tests.unit.manager.backup.defined_apps import (
    FILES,
    SHOP,
    back_up_shop,
    defined_apps,
    with_place,
)
from tests.unit.manager.backup.migrating_app import release, with_shop
from tests.unit.manager.backup.test_later_definitions import cluster_backup, recreated

DANA = Caller(kind=CallerKind.PERSON, name="dana", role="deployer of shop")
REFUSAL = "may be of an earlier app with that name.*An admin can"


async def backups(apps) -> list[str]:
    return [backup.id for backup in await apps.call(apps.handlers.list_scheduled)]


async def danas_backups(apps) -> list[str]:
    with acting_as(DANA):
        return await backups(apps)


async def remove_backed_up_shop(apps) -> None:
    await apps.deploy(app_with("web", on="w1"))
    apps.write(shop_web="someone else's")
    await apps.schedule(cron="@daily")
    await apps.cluster.remover.remove()
    await asyncio.sleep(10)


async def replace_shop(apps) -> None:
    await remove_backed_up_shop(apps)
    await apps.deploy(app_with("web", on="w1"))
    apps.write(shop_web="dana's")


@simulated
async def test_only_an_admin_lists_and_restores_the_backups_of_an_earlier_app(apps):
    await replace_shop(apps)
    (earlier,) = await apps.call(apps.handlers.list_scheduled)
    await apps.back_up(fresh=True)
    own = await danas_backups(apps)
    assert await backups(apps) == [*own, earlier.id]

    apps.write(shop_web="later")
    with acting_as(DANA), patch.object(NodeVolumes, "use", apps.disks.use):
        for request in (
            RestoreRequest(backup=earlier.id),
            RestoreRequest(at=earlier.taken_at),
            RestoreRequest(snapshots=(earlier.volumes[0].snapshot,)),
        ):
            for handler in (apps.handlers.plan, apps.handlers.restore):
                with pytest.raises(PermissionDenied, match=REFUSAL):
                    await apps.call(handler, request)
        with pytest.raises(NotFound, match="has no backup 'typo'"):
            await apps.restore(backup="typo")
        await apps.restore()
    assert apps.content("shop_web") == "dana's"
    await apps.restore(backup=earlier.id)
    assert apps.content("shop_web") == "someone else's"


@simulated
async def test_backups_of_a_removed_app_need_an_admin_also_for_another_app(apps):
    await apps.deploy(app_with("web", on="w1"), "copy")
    await remove_backed_up_shop(apps)
    assert await danas_backups(apps) == []
    with acting_as(Caller(kind=CallerKind.PERSON, name="dana", role="deployer of copy,shop")):
        for app, request in (("shop", {}), ("copy", {"from_app": "shop"})):
            with pytest.raises(PermissionDenied, match=REFUSAL):
                await apps.restore(app, **request)


@simulated
async def test_deployer_of_all_apps_restores_a_removed_app(apps):
    await replace_shop(apps)
    with acting_as(Caller(kind=CallerKind.PERSON, name="ci", role="deployer")):
        assert (await apps.restore()).state == RestoreState.DONE
    assert apps.content("shop_web") == "someone else's"


@simulated
async def test_last_backup_of_an_earlier_app_is_neither_tested_nor_shown(apps):
    await replace_shop(apps)
    assert (await apps.call(apps.handlers.status)).volumes[0].last_at
    with acting_as(DANA):
        with pytest.raises(PermissionDenied, match=REFUSAL):
            await apps.call(apps.handlers.test_restore, RestoreTestRequest())
        (volume,) = (await apps.call(apps.handlers.status)).volumes
        assert (volume.state, volume.last_at, volume.restore_test) == ("waiting", None, None)
        await apps.back_up(fresh=True)
        status = await apps.call(apps.handlers.test_restore, RestoreTestRequest())
        assert status.volumes[0].last_at


@with_shop
async def test_rollback_to_the_data_of_an_earlier_app_needs_an_admin(shop):
    """`docker stack rm` leaves the history, and with it the backups from before deploys."""
    apps = shop.apps
    await asyncio.sleep(10)
    assert (await shop.update()).succeeded
    with patch.object(NodeVolumes, "use", apps.disks.use):
        with acting_as(DANA):
            assert "returns to version 1" in await shop.effects(version=1)
        await apps.manager.write(*map(Delete, apps.memory.services_of_app("shop")))
        await asyncio.sleep(60)
        own = [network for network in apps.memory.networks() if network.name == "shop_default"]
        await apps.manager.write(*map(Delete, own))
        await apps.deploy(release("web:2"))

        with acting_as(DANA), pytest.raises(PermissionDenied, match=REFUSAL):
            await shop.effects(version=1)
    assert "returns to version 1" in await shop.effects(version=1)


async def back_up_two_releases(old) -> list[str]:
    await back_up_shop(old)
    await asyncio.sleep(60)
    await old.shop.set(PASSWORD="later")
    await old.back_up()
    await asyncio.sleep(60)
    own = await danas_backups(old.apps)
    assert len(own) == 2
    return own


@pytest.mark.parametrize("is_in_cluster_backup", [True, False])
def test_recovered_cluster_shows_an_app_its_own_backups(is_in_cluster_backup) -> None:
    @with_place
    async def run(place) -> None:
        async with defined_apps(place) as old:
            await old.schedule()
            taken = await cluster_backup(old)
            own = await back_up_two_releases(old)
            if is_in_cluster_backup:
                taken = await cluster_backup(old)
        async with recreated(place, taken) as cluster:
            await cluster.definitions.bring_back("shop")
            await cluster.finish()
            assert set(own) <= set(await danas_backups(cluster.new.apps))

    run()


@with_place
async def test_app_that_an_admin_restores_on_a_new_cluster_keeps_its_backups(place) -> None:
    async with defined_apps(place) as old:
        own = await back_up_two_releases(old)
    place.hand_over()
    async with defined_apps(place) as new:
        assert (await new.recover()).succeeded
        await new.schedule()
        assert set(own) <= set(await danas_backups(new.apps))


@pytest.mark.parametrize("restores_first", [True, False])
def test_restored_app_gets_no_backups_of_another_with_its_name(restores_first) -> None:
    @with_place
    async def run(place) -> None:
        async with defined_apps(place) as own:
            await back_up_shop(own)
            first, between = await backups(own.apps), own.apps.now()
            await own.apps.cluster.remover.remove()
            await asyncio.sleep(900)
            await own.deploy(SHOP, FILES)
            await own.back_up()
            second = await danas_backups(own.apps)
            await own.apps.cluster.remover.remove()
            await asyncio.sleep(60)

            assert (await own.recover(None, at=between if restores_first else None)).succeeded
            visible = set(await danas_backups(own.apps))
            assert second
            assert set(second).isdisjoint(first)
            assert visible & {*first, *second} == (set() if restores_first else set(second))

    run()
