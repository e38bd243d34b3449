"""The order of an app's services around canaries that wait for a promotion."""

import asyncio

from shoal.model.api.canaries import CanaryOptions
from tests.unit.manager.apps.app_cluster import after, project
from tests.unit.manager.apps.canary_cluster import CanaryCluster, web, with_canaries


def services(image: str, **more: str):
    api = web(image, "api.test")
    return project(api=api, web=web(image) | after(image, "api"), worker=image, **more)


async def hold(cluster: CanaryCluster) -> None:
    await cluster.shop.deploy(services("old", orphan="old"))
    verdict = await cluster.shop.deploy(
        services("new", added="new"),
        canary=CanaryOptions(preview=True),
        remove_orphans=True,
        timeout=30,
    )
    assert verdict.is_held


def images(cluster: CanaryCluster) -> dict[str, str]:
    wanted = ("api", "web", "worker", "orphan", "added")
    return {name: image for name, image in cluster.shop.images().items() if name in wanted}


@with_canaries
async def test_promotion_long_after_the_timeout_updates_all_services(cluster: CanaryCluster):
    await hold(cluster)
    await asyncio.sleep(120)
    assert (await cluster.decide("promote")).succeeded
    assert images(cluster) == dict.fromkeys(("api", "web", "worker", "added"), "new")


@with_canaries
async def test_abort_under_a_new_leader_changes_no_existing_service(cluster: CanaryCluster):
    await hold(cluster)
    cluster.elect()
    assert not (await cluster.decide("abort")).succeeded
    old = dict.fromkeys(("api", "web", "worker", "orphan"), "old")
    assert images(cluster) == old | {"added": "new"}
