"""Deploys whose routed port stays closed, and the order of updates on a volume."""

import asyncio
from typing import Any

from shoal.model.defaults import moves_start_first, update_rule
from shoal.model.states import UpdateOrder
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated


@simulated
async def test_closed_port_fails_the_deploy_while_the_old_task_runs(shop: AppCluster) -> None:
    now = asyncio.get_running_loop().time
    await shop.deploy(project(web="web"))
    old = shop.running("web")
    for image, seconds, diagnosis in (
        ("other-address", 15, "which listens on 127.0.0.1:8080; make it listen on 0.0.0.0:80"),
        ("other-port", 120, "port 80: the program listens on other ports (127.0.0.1:8080)"),
        ("not-listening", 300, "does not listen yet"),
    ):
        began = now()
        (failure,) = (await shop.deploy(project(web=image))).failures
        assert diagnosis in failure.message
        assert failure.rolled_back
        assert seconds <= now() - began - 30 <= seconds + 20  # it reports after 30 s
        assert shop.running("web") == old


def on_volume(**more: Any) -> dict[str, Any]:
    mount = {"type": "volume", "source": "data", "target": "/data"}
    web = {"image": "web", "volumes": [mount], **more}
    return project(web=web) | {"volumes": {"data": {}}}


@simulated
async def test_start_first_with_volume_requires_x_shoal_overlap(shop: AppCluster) -> None:
    overlap = {"x-shoal-overlap": True}
    for keys, config, expected in (
        ({}, {"order": "start-first"}, UpdateOrder.STOP_FIRST),
        (overlap, {"order": "stop-first"}, UpdateOrder.STOP_FIRST),
        (overlap, {"delay": "1s"}, UpdateOrder.START_FIRST),
        (overlap, None, UpdateOrder.START_FIRST),
    ):
        deploy = {"update_config": config} if config else {}
        assert (await shop.deploy(on_volume(deploy=deploy, **keys))).succeeded
        assert update_rule(shop.service("web").spec).order is expected
        assert ("x-shoal-overlap" in shop.notices) == (not keys)
    assert not moves_start_first(shop.service("web").spec)


@simulated
async def test_overlapping_tasks_run_on_the_node_of_the_volume(shop: AppCluster) -> None:
    await shop.deploy(on_volume(**{"x-shoal-overlap": True}))
    old = shop.running("web")
    async with asyncio.TaskGroup() as group:
        group.create_task(shop.deploy(on_volume(image="slow", **{"x-shoal-overlap": True})))
        await asyncio.sleep(20)
        assert shop.running("web") == old
    first, second = shop.memory.tasks_of_service(shop.service("web").id)
    assert first.node_id == second.node_id
    assert shop.running("web").isdisjoint(old)


@simulated
async def test_old_sidecar_runs_until_the_new_owner_is_ready(shop: AppCluster) -> None:
    client = {"image": "client", "network_mode": "service:vpn"}
    await shop.deploy(project(vpn="vpn", client=client))
    old = shop.running("client")
    async with asyncio.TaskGroup() as group:
        deploying = group.create_task(shop.deploy(project(vpn="slow", client=client)))
        await asyncio.sleep(20)
        assert old < shop.running("client")
    assert deploying.result().succeeded
    await asyncio.sleep(5)
    (new,) = shop.running("client")
    assert new not in old
