"""A deploy starts the remaining replicas together, once a canary or a first task runs."""

import asyncio
from collections import defaultdict

import pytest
from msgspec.structs import replace

from manager.orchestration.services.rolling_update import SURGE_SLOTS
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.changes import Update
from shoal.model.spec.cluster import OrchestrationConfig
from tests.builders import host_load
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.canary_cluster import (
    CanaryCluster,
    await_no_certificates,
    web,
    with_canaries,
)
from tests.unit.manager.apps.rollout.test_node_faults import CRASH, image, running
from tests.unit.manager.apps.rollout.test_rollback_at_once import (
    DATA,
    SAME_AS_DEFAULT,
    Moments,
    released,
)


def checked(name: str, replicas: int = 6, deploy=None, **more):
    service = {"image": name, "healthcheck": {"test": ["CMD", "true"]}, **more}
    service["deploy"] = {"replicas": replicas, **(deploy or {})}
    return project(web=service) | {"volumes": {"data": {}}}


async def most_starting(shop: AppCluster, old, new) -> int:
    seen = await released(shop, old)
    await released(shop, new)
    return seen.most_starting


@simulated
async def test_first_task_starts_alone_and_the_others_together(shop: AppCluster):
    seen = await released(shop, checked("old"))
    deploy = shop.start(shop.deploy(checked("slow")))
    await asyncio.sleep(25)
    assert seen.most_starting == 1
    await asyncio.sleep(45)
    assert deploy.done()
    assert deploy.result().succeeded
    assert (seen.most_starting, min(map(len, seen.serving))) == (5, 6)
    assert running(shop) == ["slow"] * 6


@with_canaries
async def test_all_replicas_start_together_after_a_canary(cluster: CanaryCluster):
    shop, six = cluster.shop, {"replicas": 6}
    await_no_certificates(shop.manager)
    await shop.deploy(project(web=web("old", deploy=six)))
    seen = Moments(shop)
    assert (await shop.deploy(project(web=web("new", deploy=six)))).succeeded
    assert (seen.most_starting, min(map(len, seen.serving))) == (6, 6)
    tasks = shop.memory.tasks_of_service(shop.service("web").id)
    assert [image(task) for task in tasks if task.wanted] == ["new"] * 6
    seen = Moments(shop)
    await shop.deploy(project(web=web("next", deploy=six)), canary=CanaryOptions(skip=True))
    assert seen.most_starting == 5


@simulated
async def test_old_tasks_serve_again_if_the_new_ones_crash_soon(shop: AppCluster):
    seen = await released(shop, checked("old"))
    before = shop.running("web")
    deploy = shop.start(shop.deploy(checked("new")))
    await asyncio.sleep(4)
    assert seen.serving[-1] == ["new"] * 6
    for task in map(shop.memory.task, shop.running("web") - before):
        await shop.report(task, CRASH)
    assert not (await deploy).succeeded
    assert running(shop) == ["old"] * 6
    assert len(shop.running("web") & before) >= 4


@pytest.mark.parametrize(("connections", "final"), [(10, "new"), (8, "new"), (0, "old")])
def test_tasks_that_exit_among_too_many_others_get_a_second_try(connections: int, final: str):
    async def test(shop: AppCluster):
        seen, started = await released(shop, checked("old")), set()
        old = shop.running("web")

        def lacks_connection(task):
            is_full = started and len(old & shop.running("web")) + len(started) >= connections
            if is_full and image(task) == "new":
                return CRASH
            started.add(task.id)
            return None

        shop.start_fault = lacks_connection
        assert (await shop.deploy(checked("new"))).succeeded is (final == "new")
        assert (seen.serving[-1], min(map(len, seen.serving))) == ([final] * 6, 6)

    simulated(test)()


@pytest.mark.parametrize("limit", [0, 1, 2, 5])
def test_short_task_history_gives_no_third_try(limit: int):
    async def test(shop: AppCluster):
        cluster = shop.memory.cluster()
        history = OrchestrationConfig(task_history_retention_limit=limit)
        spec = replace(cluster.spec, orchestration=history)
        await shop.manager.write(Update(replace(cluster, spec=spec)))
        await released(shop, checked("old"))
        tries = defaultdict(set)

        def only_first_starts(task):
            if image(task) != "new":
                return None
            tries[task.slot].add(task.id)
            is_spared = task.slot == next(iter(tries)) or len(tries[task.slot]) > 3
            return None if is_spared else CRASH

        shop.start_fault = only_first_starts
        assert not (await shop.deploy(checked("new"))).succeeded
        assert max(map(len, tries.values())) == 2
        await asyncio.sleep(60)
        assert running(shop) == ["old"] * 6
        assert len(shop.memory.tasks_of_service(shop.service("web").id)) <= 6 * max(limit, 2)

    simulated(test)()


@simulated
async def test_rollback_during_a_surge_keeps_the_old_tasks_that_stand_by(shop: AppCluster):
    seen = await released(shop, checked("old"))
    before, deploy = shop.running("web"), shop.start(shop.deploy(checked("new")))
    await asyncio.sleep(3)
    assert (await shop.rollback()).succeeded
    assert not (await deploy).succeeded
    assert (seen.serving[-1], min(map(len, seen.serving))) == (["old"] * 6, 6)
    assert len(shop.running("web") & before) >= 4


@simulated
async def test_release_that_cannot_start_gets_one_task(shop: AppCluster):
    seen = await released(shop, checked("old"))
    shop.start_fault = lambda task: CRASH if image(task) == "new" else None
    assert not (await shop.deploy(checked("new"))).succeeded
    assert (seen.most_starting, min(map(len, seen.serving))) == (1, 6)


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"deploy": {"update_config": SAME_AS_DEFAULT}}, 1),
        ({"deploy": {"update_config": {"parallelism": 2, "order": "start-first"}}}, 2),
        ({"volumes": DATA}, 1),
        ({"volumes": DATA, "x-shoal-overlap": True}, 5),
        ({"replicas": SURGE_SLOTS + 4}, SURGE_SLOTS),
    ],
)
def test_settings_of_the_service_set_the_pace(settings, expected: int):
    async def test(shop: AppCluster):
        old, new = (checked(name, **settings) for name in ("old", "new"))
        assert await most_starting(shop, old, new) == expected

    simulated(test)()


@pytest.mark.parametrize(
    ("load", "expected"),
    [(host_load(1000, shop_web=500), 5), (host_load(1000, shop_web=501), 1), (None, 1)],
)
def test_replicas_take_turns_unless_the_nodes_report_enough_free_memory(load, expected: int):
    async def test(shop: AppCluster):
        shop.load = load
        assert await most_starting(shop, checked("old"), checked("new")) == expected

    simulated(test)()


@pytest.mark.parametrize(("fitting", "expected"), [(7, 2), (6, 1)])
def test_replicas_take_turns_unless_their_reservations_fit(fitting: int, expected: int):
    async def test(shop: AppCluster):
        node = next(iter(shop.memory.nodes()))
        memory = node.description.resources.memory_bytes // fitting
        deploy = {
            "resources": {"reservations": {"memory": str(memory)}},
            "placement": {"constraints": [f"node.id=={node.id}"]},
        }
        old, new = (checked(name, 3, deploy) for name in ("old", "new"))
        assert await most_starting(shop, old, new) == expected

    simulated(test)()
