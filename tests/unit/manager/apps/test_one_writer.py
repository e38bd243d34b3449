"""Deploys that give a volume to another service."""

import asyncio

from shoal.model.states import TaskState
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.test_risks import database, mount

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
