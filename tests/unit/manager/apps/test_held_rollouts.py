"""The order of an app's services around canaries that wait for a promotion."""

import asyncio

import pytest
from msgspec.structs import replace

from manager.apps.commands.deployer import Deployer
from manager.apps.commands.settings_rollout import SettingsRollout
from manager.apps.commands.version_recorder import VersionRecorder
from manager.apps.records.versions import KEPT_VERSIONS
from shoal.model.api.app_settings import SettingsChange
from shoal.model.api.canaries import CanaryOptions
from shoal.model.changes import Update
from shoal.model.errors import Conflict
from tests.unit.manager.apps.app_cluster import APP, after, project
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


@with_canaries
async def test_hold_outlasts_engine_api_changes_of_another_service(cluster: CanaryCluster):
    shop, manager = cluster.shop, cluster.shop.manager
    await shop.deploy(project(web=web("old"), worker="old"))
    await shop.deploy(project(web=web("new"), worker="old"), canary=CanaryOptions(share=10))
    recorder = VersionRecorder(manager.operations, manager.clock)
    for count in range(KEPT_VERSIONS + 2):
        worker = shop.service("worker")
        await recorder.before_write(worker.spec)
        spec = replace(worker.spec, labels={**worker.spec.labels, "count": str(count)})
        await manager.write(Update(replace(worker, spec=spec)))
    await recorder.before_write(spec)

    deployer = Deployer(manager.operations, manager.clock, shop.answer)
    settings = SettingsRollout(
        manager.operations, manager.clock, deployer, APP, "shoal env", SettingsChange()
    )
    with pytest.raises(Conflict, match="version 2 of shop is still being deployed"):
        await settings.begin(lambda _: ())
    cluster.elect()
    assert (await cluster.decide("promote")).succeeded
    assert shop.images()["web"] == "new"
