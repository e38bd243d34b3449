"""A plan has a row for each volume, with the node that the deploy then takes."""

import random
from typing import Any

import pytest

from manager.orchestration.scheduler.volume_holds import mounted_volumes
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.bind_project import BindProject, binding
from tests.unit.manager.apps.placed_apps import app, hosts, service, set_availability, volume

PER_SLOT = {"name": "db-{{.Task.Slot}}"}


async def rows(shop: AppCluster, document: dict[str, Any]) -> dict[str, tuple[str, str]]:
    plan = await BindProject(shop).plan(document)
    return {row.name: (row.action, row.details) for row in plan.volumes}


def lines(shop: AppCluster) -> dict[str, tuple[str, str]]:
    shown = (event.progress for event in shop.events if event.progress)
    return {line.name: (line.state, line.detail) for line in shown if line.kind == "volume"}


@simulated
async def test_new_volumes_are_shown_once_with_their_node(shop: AppCluster) -> None:
    document = project(a=binding("data:/data", "./files:/files"), b=binding("data:/data:ro"))
    document["volumes"] = {"data": {}}
    planned = await rows(shop, document)
    await BindProject(shop).deploy(document)
    (node,) = hosts(shop, "a", "b")
    where = {"shop_data": f"on {node}", "shop_files": f"on {node}; from ./files"}
    assert planned == {name: ("create", text) for name, text in where.items()}
    assert lines(shop) == {name: ("Created", text) for name, text in where.items()}
    assert await rows(shop, document) == {name: ("keep", text) for name, text in where.items()}
    await BindProject(shop).deploy(document)
    assert lines(shop) == {}


@simulated
async def test_volumes_without_one_node_say_so(shop: AppCluster) -> None:
    document = app(
        everywhere=service(volume("each"), deploy={"mode": "global"}),
        loose=service(volume("cache"), deploy={"labels": {"shoal.volumes.pin": "false"}}),
        idle=service(volume("later"), deploy={"replicas": 0}),
        remote=service(volume("nfs")),
    )
    document["volumes"]["nfs"] = {"driver_opts": {"type": "nfs", "device": ":/x"}}
    assert {name: text for name, (_, text) in (await rows(shop, document)).items()} == {
        "shop_each": "a separate one on m1, m2, w1",
        "shop_cache": "not pinned: a separate one on each node that runs a task",
        "shop_later": "on the node of its first task",
        "shop_nfs": "not on a node's disk (nfs)",
    }


@simulated
async def test_volume_keeps_its_row_while_its_task_waits(shop: AppCluster) -> None:
    document = app(db=service(volume("db"), deploy={"replicas": 3}))
    document["volumes"]["db"] = PER_SLOT
    await shop.deploy(document)
    before = await rows(shop, document)
    assert sorted(before) == ["db-1", "db-2", "db-3"]
    await set_availability(shop, "w1", "drain")
    assert await rows(shop, document) == before


@simulated
async def test_external_volume_is_named_as_such(shop: AppCluster) -> None:
    await shop.deploy(app(db=service(volume("data"), on="m2")), app="other")
    document = app(db=service(volume("data")))
    document["volumes"]["data"] = {"external": True, "name": "other_data"}
    assert await rows(shop, document) == {"other_data": ("keep", "on m2; external")}
    await shop.deploy(document)
    assert lines(shop) == {"other_data": ("Exists", "on m2")}


@pytest.mark.slow
@pytest.mark.parametrize("number", range(6))
def test_deploy_takes_the_nodes_of_the_dry_run(number: int) -> None:
    choose = random.Random(number)
    services: dict[str, Any] = {}
    for name in "abcdef":
        mounts = [volume(name)] if choose.random() < 0.6 else []
        waits = {other: {"condition": "service_healthy"} for other in services}
        services[name] = service(
            *mounts,
            deploy={"replicas": choose.choice((1, 2, 3))},
            depends_on={other: waits[other] for other in waits if choose.random() < 0.3},
        ) | {"image": name}
    document = app(**services)
    for name in document["volumes"]:
        if choose.random() < 0.6:
            document["volumes"][name] = {"name": f"{name}-{{{{.Task.Slot}}}}"}

    @simulated
    async def compare(shop: AppCluster) -> None:
        plan = await BindProject(shop).plan(document)
        assert (await shop.deploy(document)).succeeded
        view = shop.memory
        assert {(row.name, node) for row in plan.volumes for node in row.nodes} == {
            (name, view.node(task.node_id).hostname)
            for task in view.tasks()
            for name in mounted_volumes(view, task, task.node_id)
        }

    compare()
