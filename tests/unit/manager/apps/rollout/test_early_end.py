"""A deploy ends before the monitor period of an update whose canary had no requests."""

import asyncio

import pytest
from msgspec.structs import replace

from manager.audit.descriptions import describe
from manager.orchestration.tasks.readiness import update_state
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.changes import Group, Update
from shoal.model.objects import UpdateStatus
from shoal.model.rollouts import AppRollout
from shoal.model.states import UpdateState
from tests.unit.manager.apps.app_cluster import APP, AppCluster, project
from tests.unit.manager.apps.canary_cluster import CanaryCluster, web, with_canaries
from tests.unit.manager.apps.rollout.test_node_faults import CRASH, image, running


async def quietly_deployed(cluster: CanaryCluster, *images: str) -> None:
    """Return when the last rollout ends; its command still waits for a certificate here."""
    cluster.rate, shop = 0, cluster.shop
    for name in images:
        shop.start(shop.deploy(project(web=web(name))))
        await asyncio.sleep(1)
        await cluster.until(lambda: cluster.memory.keyed(AppRollout, APP).result)
        assert cluster.memory.keyed(AppRollout, APP).result.succeeded


async def crash_newest_task(shop: AppCluster) -> None:
    tasks = map(shop.memory.task, shop.running("web"))
    await shop.report(max(tasks, key=lambda task: task.created_at), CRASH)


@with_canaries
async def test_update_is_completed_but_monitored_when_the_deploy_ends(cluster: CanaryCluster):
    await quietly_deployed(cluster, "old", "new")
    service = cluster.shop.service("web")
    assert (update_state(service), service.update is None) == (UpdateState.COMPLETED, False)
    await asyncio.sleep(5)
    service = cluster.shop.service("web")
    assert (update_state(service), service.update) == (UpdateState.COMPLETED, None)


@with_canaries
async def test_crash_after_the_deploy_rolls_back_and_fails_the_version(cluster: CanaryCluster):
    shop = cluster.shop
    await quietly_deployed(cluster, "old", "new")
    await asyncio.sleep(2)
    await crash_newest_task(shop)
    await asyncio.sleep(30)
    assert (running(shop), shop.versions()) == (["old"] * 2, {1: "deployed", 2: "failed"})
    assert (await shop.rollback()).summary.startswith("No changes")
    await shop.deploy(project(web=web("crash")), canary=CanaryOptions(skip=True))
    assert shop.images()["web"] == "old"
    await quietly_deployed(cluster, "new")
    await asyncio.sleep(30)
    await shop.deploy(project(web=web("crash")), canary=CanaryOptions(skip=True))
    assert shop.images()["web"] == "new"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seconds", "others", "config"),
    [
        (1, {}, None),
        (3, {"worker": "slow"}, None),
        (3, {}, {"order": "start-first", "failure_action": "rollback", "monitor": "5s"}),
    ],
)
def test_version_that_fails_only_as_the_service_fails_the_deploy(seconds, others, config):
    async def test(cluster: CanaryCluster):
        await quietly_deployed(cluster, "old")
        deploy = {"replicas": 2} | ({"update_config": config} if config else {})
        shop, document = cluster.shop, project(web=web("new", deploy=deploy), **others)
        verdict = shop.start(shop.deploy(document))
        await cluster.until(lambda: shop.images()["web"] == "new")
        await cluster.until(lambda: running(shop).count("new") == 2)
        await asyncio.sleep(seconds)
        await crash_newest_task(shop)
        assert not (await verdict).succeeded
        assert shop.images()["web"] == "old"

    with_canaries(test)()


@pytest.mark.slow
@pytest.mark.parametrize("skip", [False, True])
def test_next_deploy_finds_a_version_that_has_worked(skip: bool):
    async def test(cluster: CanaryCluster):
        shop = cluster.shop
        await quietly_deployed(cluster, "old", "new")
        # An old task may still be stopping.
        tasks = {task for task in shop.running("web") if shop.memory.task(task).wanted}
        verdict = await shop.deploy(project(web=web("crash")), canary=CanaryOptions(skip=skip))
        assert (verdict.succeeded, shop.images()["web"]) == (False, "new")
        assert skip or shop.running("web") == tasks
        assert shop.versions() == {1: "deployed", 2: "deployed", 3: "failed"}

    with_canaries(test)()


@with_canaries
async def test_candidate_that_crashes_late_touches_no_old_task(cluster: CanaryCluster):
    shop = cluster.shop
    await quietly_deployed(cluster, "old")
    tasks, verdict = shop.running("web"), shop.start(shop.deploy(project(web=web("new"))))
    await cluster.until(lambda: cluster.writes and cluster.writes[-1].is_routed)
    await asyncio.sleep(3.5)
    (task,) = shop.memory.tasks_of_service(cluster.canary().candidate)
    await shop.report(task, CRASH)
    assert (image(task), (await verdict).succeeded) == ("new", False)
    assert shop.running("web") == tasks


@with_canaries
async def test_audit_log_omits_only_the_early_end_itself(cluster: CanaryCluster):
    await quietly_deployed(cluster, "old")
    service, now = cluster.shop.service("web"), cluster.shop.manager.clock.now()
    status = UpdateStatus(state=UpdateState.COMPLETED, started_at=now)
    ended = replace(service, update_status=status, updated_at=now)
    changed = replace(ended, spec=replace(service.spec, labels={}))
    logged = [list(describe(cluster.memory, Group((Update(s),)))) for s in (ended, changed)]
    assert list(map(len, logged)) == [0, 1]
