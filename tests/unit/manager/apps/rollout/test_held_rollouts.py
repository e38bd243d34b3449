"""The order of an app's services around canaries that wait for a promotion."""

import asyncio

import pytest
from msgspec.structs import replace

from manager.apps.commands.deployer import Deployer
from manager.apps.commands.settings_rollout import SettingsRollout
from manager.apps.commands.version_recorder import VersionRecorder
from manager.apps.compose.app_spec import AppSpec
from manager.apps.history.releases import KEPT_VERSIONS
from manager.apps.intents.kinds import ChangeValues
from manager.cluster_objects.services import ServiceUpdate
from shoal.cli.apps.canary.decision import aborted
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.api.apps.lifecycle import ScaleRequest
from shoal.model.api.apps.settings import SettingsChange
from shoal.model.autoscaling.manual import with_replicas
from shoal.model.canary.records import Canary
from shoal.model.defaults import image_of
from shoal.model.errors import Conflict
from shoal.model.objects import TaskStatus
from shoal.model.rollouts import AppRollout
from shoal.model.states import TaskState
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
    for count in range(KEPT_VERSIONS + 3):
        worker = shop.service("worker")
        spec = replace(worker.spec, labels={**worker.spec.labels, "count": str(count)})
        await recorder.update(worker.id, ServiceUpdate(spec=spec, version=worker.version))

    deployer = Deployer(manager.operations, manager.clock, shop.answer)
    intent = ChangeValues(
        app=AppSpec(name=APP, services={}), change=lambda _: (), command="shoal env"
    )
    settings = SettingsRollout(manager.operations, deployer, intent, SettingsChange())
    with pytest.raises(Conflict, match="version 2 of shop is still being deployed"):
        await settings.begin()
    cluster.elect()
    assert (await cluster.decide("promote")).succeeded
    assert shop.images()["web"] == "new"


@pytest.mark.parametrize("replicas", [2, 3])
def test_stack_file_with_the_running_spec_ends_a_hold(replicas: int):
    async def test(cluster: CanaryCluster) -> None:
        shop, manager = cluster.shop, cluster.shop.manager
        await shop.deploy(project(web=web("old")))
        await shop.deploy(project(web=web("new")), canary=CanaryOptions(share=10))
        service = shop.service("web")
        spec = with_replicas(service.spec, replicas)
        spec = replace(spec, task_template=replace(spec.task_template, runtime=""))
        recorder = VersionRecorder(manager.operations, manager.clock)
        await recorder.update(service.id, ServiceUpdate(spec=spec, version=service.version))
        await asyncio.sleep(10)

        (canary,) = shop.memory.all_keyed(Canary)
        assert canary.result.message == "the service was changed meanwhile"
        assert not shop.memory.keyed(AppRollout, APP).is_running
        assert shop.images()["web"] == "old"

    with_canaries(test)()


PREVIEW = CanaryOptions(preview=True)


def with_backends(image: str, **more):
    return project(
        web=web(image) | after(image, "api"),
        api=after(image, "db"),
        db={
            "image": image,
            "volumes": [{"type": "volume", "source": "data", "target": "/data"}],
        },
        worker=image,
        **more,
    ) | {"volumes": {"data": {}}}


@pytest.mark.slow
@with_canaries
async def test_hold_names_what_goes_live_before_it_changes_anything(cluster: CanaryCluster):
    shop = cluster.shop
    await shop.deploy(with_backends("old"))
    document = with_backends("new", added="new", later=after("new", "worker"))
    assert await shop.risks(document) == []
    for options in (PREVIEW, CanaryOptions(share=10)):
        added, api, db = sorted(await shop.risks(document, canary=options))
        assert added.startswith("service added: it starts in production")
        assert "because web depends on it. `shoal abort` rolls it back" in api
        assert "`shoal abort` does not undo that" in db
    assert {shop.images()[name] for name in cluster.names()} == {"old"}
    await shop.deploy(document, canary=PREVIEW, confirmed=())
    live = {n for n in cluster.names() if shop.images()[n] == "new" and "canary" not in n}
    assert live == {"added", "api", "db"}


@with_canaries
async def test_dry_run_names_a_dependency_that_is_not_built_yet(cluster: CanaryCluster):
    document = project(web=web("web") | after("web", "api"), api="api")
    await cluster.shop.deploy(document)
    assert await cluster.shop.risks(document, canary=PREVIEW, unbuilt=("web",)) == []
    [risk] = await cluster.shop.risks(document, canary=PREVIEW, unbuilt=("web", "api"))
    assert risk.startswith("service api: ")


@pytest.mark.slow
@with_canaries
async def test_abort_restores_dependencies_without_data(cluster: CanaryCluster):
    shop = cluster.shop
    await shop.deploy(with_backends("old"))
    await shop.deploy(with_backends("new"), canary=PREVIEW)
    await asyncio.sleep(60)
    abort = cluster.group.create_task(cluster.decide("abort"))
    await cluster.until(lambda: abort.done() or shop.images()["api"] == "old")
    cluster.elect()
    assert [failure.service for failure in (await abort).failures] == ["web"]
    assert {name for name in cluster.names() if shop.images()[name] == "new"} == {"db"}
    assert [image_of(shop.memory.task(t).service_spec)[:3] for t in shop.running("api")] == [
        "old"
    ]


@with_canaries
async def test_abort_fails_if_a_dependency_cannot_be_restored(cluster: CanaryCluster):
    shop = cluster.shop
    await shop.deploy(with_backends("old"))
    await shop.deploy(with_backends("new"), canary=PREVIEW)
    now = shop.manager.clock.now
    shop.start_fault = lambda _: TaskStatus(
        state=TaskState.FAILED, timestamp=now(), err="exit 1"
    )
    verdict = aborted(await cluster.decide("abort"))
    assert not verdict.succeeded
    assert not verdict.is_aborted
    assert {failure.service for failure in verdict.failures} == {"api", "web"}


@pytest.mark.slow
@with_canaries
async def test_abort_keeps_the_scale_of_a_restored_dependency(cluster: CanaryCluster):
    shop = cluster.shop
    await shop.deploy(with_backends("old"))
    await shop.deploy(with_backends("new"), canary=PREVIEW)
    await shop.scale(ScaleRequest(replicas={"api": 3}))
    assert aborted(await cluster.decide("abort")).succeeded
    assert (shop.images()["api"], len(shop.running("api"))) == ("old", 3)
    await shop.deploy(project(api="crash"))
    assert shop.images()["api"] == "old"


@with_canaries
async def test_abort_leaves_a_dependency_that_docker_has_changed(cluster: CanaryCluster):
    shop = cluster.shop
    await shop.deploy(with_backends("old"))
    await shop.deploy(with_backends("new"), canary=PREVIEW)
    api = shop.service("api")
    spec = replace(api.spec, labels={**api.spec.labels, "team": "a"})
    update = ServiceUpdate(spec=spec, version=api.version)
    await shop.manager.operations.services.update(spec.name, update)
    assert "shop is at version 3" in aborted(await cluster.decide("abort")).summary
    assert shop.service("api").spec == spec
