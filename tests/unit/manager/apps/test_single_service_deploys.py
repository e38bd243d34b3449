"""A deploy of single services says nothing about the others."""

import asyncio

from shoal.model.api.apps.canaries import CanaryOptions
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.test_stop_and_start import stop

BROKEN = project(web="web:2", extra="crash")


@simulated
async def test_deploy_of_a_healthy_service_leaves_the_version_failed(shop: AppCluster) -> None:
    await shop.deploy(project(web="web:1"))
    assert not (await shop.deploy(BROKEN)).succeeded
    assert (await shop.deploy(BROKEN, services=("web",))).succeeded
    assert shop.versions() == {1: "deployed", 2: "failed"}
    await shop.deploy(project(web="web:2", extra="extra"))
    await shop.rollback()
    assert shop.images() == {"web": "web:1"}


@simulated
async def test_deploy_of_one_service_does_not_vouch_for_a_stopped_one(shop: AppCluster) -> None:
    await shop.deploy(project(web="web:1"))
    async with asyncio.TaskGroup() as group:
        group.create_task(shop.deploy(BROKEN))
        await asyncio.sleep(2)
        await stop(shop, "extra")
    await shop.deploy(BROKEN, services=("web",))
    await shop.deploy(project(web="web:2", extra="extra"))
    await shop.rollback()
    assert shop.images() == {"web": "web:1"}


@simulated
async def test_deploy_fails_if_another_takes_over_only_some_services(shop: AppCluster) -> None:
    await shop.deploy(project(web="web:1"))
    async with asyncio.TaskGroup() as group:
        whole, skip = group.create_task(shop.deploy(BROKEN)), CanaryOptions(skip=True)
        await asyncio.sleep(1)
        assert (await shop.deploy(BROKEN, services=("web",), canary=skip)).succeeded
    assert not whole.result().succeeded
    assert "taken over without extra" in whole.result().summary
