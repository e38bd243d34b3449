"""A deploy that has yet to write a service never reverts what a client did to it meanwhile."""

import asyncio

import pytest

from manager.apps.commands.fixes import Fixes
from manager.apps.commands.version_recorder import VersionRecorder
from manager.apps.rollout.step import step
from manager.apps.rollout.stored_steps import load
from manager.apps.services.service_specs import with_force_update
from manager.cluster_objects.services import ServiceUpdate
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.api.apps.lifecycle import ScaleRequest
from shoal.model.apps.versions import AppVersion
from shoal.model.autoscaling.manual import with_replicas
from shoal.model.rollouts import AppRollout, Phase
from tests.polling import until
from tests.unit.manager.apps.app_cluster import APP, after, project, simulated


async def begin(shop, db, web, seconds=5):
    document = project(db=db, web=after(web, "db"))
    deploy = shop._agents.create_task(shop.deploy(document, canary=CanaryOptions(skip=True)))
    await asyncio.sleep(seconds)
    return deploy


async def waiting_deploy(shop):
    """Deploy web:1 and web:2, and begin a deploy whose web:3 waits for 30 s."""
    await (await begin(shop, "db", "web:1"))
    first = shop.service("web").spec
    await (await begin(shop, "db", "web:2"))
    return await begin(shop, "slow", "web:3"), first


async def docker(shop, spec=None, rollback=""):
    service = shop.service("web")
    request = ServiceUpdate(
        spec=spec or service.spec, version=service.version, rollback=rollback
    )
    await VersionRecorder(shop.manager.operations, shop.manager.clock).update(
        service.id, request
    )


async def restart(shop):
    await docker(shop, with_force_update(shop.service("web").spec, 7))


async def scale(shop):
    await shop.scale(ScaleRequest(replicas={"web": 2}))


async def nothing(_):
    pass


def planned_phase(shop):
    """Return the phase with which a new leader would continue for web."""
    rollout = shop.memory.keyed(AppRollout, APP)
    version = shop.memory.keyed(AppVersion, f"{APP}/{rollout.app_version}")
    now, ids = shop.manager.clock.now(), shop.manager.operations.ids
    loaded = load(shop.memory, shop.manager.sealer, rollout, version, 9, now, ids)
    return step(shop.memory, *loaded, now, {}).states.services["shop_web"].phase


@pytest.mark.slow
@pytest.mark.parametrize("then", [nothing, scale, restart])
@pytest.mark.parametrize("command", ["rollback", "update"])
def test_waiting_deploy_keeps_a_clients_return_to_an_earlier_spec(command, then):
    @simulated
    async def run(shop):
        deploy, first = await waiting_deploy(shop)
        await (docker(shop, first) if command == "update" else docker(shop, None, "previous"))
        await then(shop)
        assert planned_phase(shop) is Phase.WAITING
        verdict = await deploy
        assert shop.images()["web"] == "web:1"
        assert "changed during the deploy" in verdict.failures[0].message

    run()


@pytest.mark.parametrize("change", [scale, restart])
def test_waiting_deploy_goes_on_after_a_scale_or_restart(change):
    @simulated
    async def run(shop):
        deploy, _ = await waiting_deploy(shop)
        await change(shop)
        assert (await deploy).succeeded
        assert shop.images()["web"] == "web:3"

    run()


@simulated
async def test_waiting_deploy_keeps_replicas_that_came_with_a_restart(shop):
    deploy, _ = await waiting_deploy(shop)
    await docker(shop, with_replicas(with_force_update(shop.service("web").spec, 7), 3))
    assert planned_phase(shop) is Phase.WAITING
    assert (await deploy).succeeded
    assert (shop.images()["web"], len(shop.running("web"))) == ("web:3", 3)


@simulated
async def test_next_deploy_warns_of_replicas_that_were_set_during_a_deploy(shop):
    def document(db, web):
        return project(db=db, web=after(web, "db") | {"deploy": {"replicas": 1}})

    await shop.deploy(document("db", "web:1"))
    deploy = shop.start(shop.deploy(document("slow", "web:2")))
    await asyncio.sleep(5)
    await scale(shop)
    assert (await deploy).succeeded
    (risk,) = await shop.risks(document("slow", "web:2"))
    assert "undoes an edit" in risk


async def waiting_behind_update(shop, image):
    """Begin a deploy of web:3 while the update of web to `image` is unfinished."""
    await (await begin(shop, "db", "web:1"))
    earlier = await begin(shop, "db", image, 0)
    await until(shop.images, lambda images: images["web"] == image, seconds=None, pause=0.05)
    deploy = await begin(shop, "slow", "web:3", 0.5)
    assert shop.images()["web"] == image
    await earlier
    return deploy


@simulated
async def test_waiting_deploy_goes_on_after_an_automatic_rollback(shop):
    deploy = await waiting_behind_update(shop, "crash")
    await asyncio.sleep(15)
    assert shop.images()["web"] == "web:1"
    assert planned_phase(shop) is Phase.WAITING
    assert (await deploy).succeeded
    assert shop.images()["web"] == "web:3"


@simulated
async def test_waiting_deploy_keeps_a_forced_rollback_from_the_dashboard(shop):
    deploy, manager = await waiting_behind_update(shop, "hung"), shop.manager
    web = [shop.service("web")]
    await Fixes(manager.operations, manager.clock, shop._deployer, web, force=True).roll_back()
    assert not (await deploy).succeeded
    assert shop.images()["web"] == "web:1"
