"""Deploys that give a volume to another service."""

import asyncio

import pytest

from shoal.model.states import TaskState
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.canary_cluster import with_canaries
from tests.unit.manager.apps.plan.test_risks import database, mount

SLOW = {"image": "lingering", "stop_grace_period": "10m"}


def count_writers(shop: AppCluster) -> list[int]:
    """Return a list that gets the number of running tasks with a mount, at each change."""
    counts = []

    def count(_events):
        tasks = (t for t in shop.memory.tasks() if t.spec.container_spec.mounts)
        counts.append(sum(task.status.state is TaskState.RUNNING for task in tasks))

    shop.memory.listen(count)
    return counts


@simulated
async def test_second_deploy_after_a_rename_waits_for_the_old_task(shop: AppCluster) -> None:
    await shop.deploy(database(**SLOW))
    writers = count_writers(shop)
    first = shop.start(shop.deploy(database(key="postgres"), remove_orphans=True))
    await asyncio.sleep(10)
    first.cancel()
    verdict = await shop.deploy(database(key="postgres", image="db:2"), remove_orphans=True)
    assert verdict.succeeded, verdict
    assert max(writers) == writers[-1] == 1


def two_services(owner: str, image: str = "lingering") -> dict:
    services = {"a": {"image": "web"}, "b": SLOW | {"image": image}}
    services[owner]["volumes"] = [mount()]
    return project(**services) | {"volumes": {"data": {}}}


@pytest.mark.slow
@simulated
async def test_service_gets_a_volume_after_its_last_user_has_stopped(shop: AppCluster) -> None:
    await shop.deploy(two_services("b"))
    writers = count_writers(shop)
    verdict = await shop.deploy(two_services("a"))
    assert verdict.succeeded, verdict
    assert max(writers) == writers[-1] == 1


@simulated
async def test_service_gets_no_volume_whose_last_user_is_rolled_back(shop: AppCluster) -> None:
    await shop.deploy(two_services("b"))
    writers = count_writers(shop)
    assert not (await shop.deploy(two_services("a", "crash"))).succeeded
    await asyncio.sleep(600)
    assert max(writers) == writers[-1] == 1
    assert not shop.service("a").spec.task_template.container_spec.mounts


@pytest.mark.slow
@simulated
async def test_swap_ends_while_an_earlier_deploy_rolls_both_back(shop: AppCluster) -> None:
    def both(image: str, **volumes: str) -> dict:
        services = {name: {"image": image} for name in "ab"}
        for name, source in volumes.items():
            services[name]["volumes"] = [mount(source)]
        return project(**services) | {"volumes": {"one": {}, "two": {}}}

    await shop.deploy(both("web", a="one", b="two"))
    shared = []

    def look(_events):
        running = (t for t in shop.memory.tasks() if t.status.state is TaskState.RUNNING)
        used = [m.source for task in running for m in task.spec.container_spec.mounts]
        shared.append(len(used) > len(set(used)))

    shop.memory.listen(look)
    first = shop.start(shop.deploy(both("crash")))
    await asyncio.sleep(0.5)
    first.cancel()
    async with asyncio.timeout(900):
        verdict = await shop.deploy(both("web", a="two", b="one"))
    assert verdict.succeeded, verdict
    assert not any(shared)


def uploads(image: str, **more) -> dict:
    web = {"image": image, "volumes": [mount()], "x-shoal-domain": "shop.test:80", **more}
    return project(web=web) | {"volumes": {mount()["source"]: {}}}


@pytest.mark.parametrize("is_chosen", [False, True])
def test_task_with_the_first_volume_starts_first_unless_the_user_says_no(is_chosen) -> None:
    @with_canaries
    async def run(cluster) -> None:
        shop = cluster.shop
        await shop.deploy(project(web={"image": "web", "x-shoal-domain": "shop.test:80"}))
        old, config = shop.running("web"), {"order": "stop-first", "failure_action": "rollback"}
        deploy = {"update_config": config} if is_chosen else {}
        deploying = shop.start(shop.deploy(uploads("slow", deploy=deploy)))
        await asyncio.sleep(20)
        assert shop.running("web") == (set() if is_chosen else old)
        assert (await deploying).succeeded
        assert ("downtime" in shop.notices) is is_chosen

    run()


@with_canaries
async def test_second_deploy_during_the_first_volume_keeps_one_writer(cluster) -> None:
    shop = cluster.shop
    await shop.deploy(project(web="web"))
    writers = []

    def count(_events):
        own = shop.memory.tasks_of_service(shop.service("web").id)
        tasks = (task for task in own if task.spec.container_spec.mounts)
        writers.append(sum(t.status.state >= TaskState.STARTING and not t.ended for t in tasks))

    shop.memory.listen(count)
    first = shop.start(shop.deploy(uploads("slow")))
    await asyncio.sleep(10)
    assert (await shop.deploy(uploads("slow:2"))).succeeded
    await first
    assert max(writers) == 1
