"""Writable binds that pin replicas, and adding `:ro` while their node is down."""

import asyncio
from typing import Any

import pytest
from msgspec.structs import replace

from manager.apps.plan.risk_confirmation import UnconfirmedRisks
from manager.monitoring.problems.volumes import volume_actions
from shoal.model.apps.files.project_binds import PathKind
from shoal.model.changes import Update
from shoal.model.errors import InvalidArgument
from shoal.model.objects import Task
from shoal.model.states import NodeState
from shoal.model.volumes.locations import NodeVolumes, VolumeReport
from tests.unit.manager.api.manager_api import WORKER
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.bind_project import BindProject, Local, binding

FOLDER = {"./site.conf": Local(kind=PathKind.FILE), "./conf.d": Local()}
FILES = {"./site.conf": b"port 80"}
VOLUMES = ("shop_conf.d", "shop_site.conf")


def web(mode: str = "", *more: str, **deploy: Any) -> dict[str, Any]:
    binds = (f"./site.conf:/site.conf{mode}", f"./conf.d:/conf.d{mode}", *more)
    return project(web=binding(*binds, deploy={"replicas": 3, **deploy}))


async def set_worker(shop: AppCluster, state: NodeState) -> None:
    await shop.manager.write(Update(replace(shop.memory.node(WORKER), state=state)))
    await asyncio.sleep(30)


def waiting_task(shop: AppCluster) -> Task:
    tasks = shop.memory.tasks_of_service(shop.service("web").id)
    return next(task for task in tasks if task.wanted and task.node_id is None)


async def on_worker(shop: AppCluster) -> BindProject:
    app = BindProject(shop)
    app.folder = dict(FOLDER)
    await app.deploy(web())
    assert {shop.memory.task(task).node_id for task in shop.running("web")} == {WORKER}
    now, report = shop.manager.clock.now(), VolumeReport(local=VOLUMES)
    await shop.manager.create(
        NodeVolumes(id=NodeVolumes.id_for(WORKER), created_at=now, report=report)
    )
    return app


@simulated
async def test_plan_warns_only_where_read_only_would_free_replicas(shop: AppCluster) -> None:
    app = BindProject(shop)
    app.folder = FOLDER
    (warning,) = (await app.plan(web())).warnings
    assert "web: all 3 replicas run on one node" in warning
    assert "./site.conf, ./conf.d" in warning
    assert "add :ro" in warning
    for document in (
        web(":ro"),
        web(replicas=1),
        web(placement={"max_replicas_per_node": 1}),
        web(labels={"shoal.volumes.pin": "false"}),
        web("", "./uploads:/uploads"),
        web("", "db:/db") | {"volumes": {"db": {}}},
    ):
        assert not (await app.plan(document)).warnings
    await app.deploy(web())
    app.write_to("shop_conf.d")
    assert not (await app.plan(web())).warnings


@simulated
async def test_outage_advises_read_only_which_works_and_keeps_the_volumes(
    shop: AppCluster,
) -> None:
    app = await on_worker(shop)
    await set_worker(shop, NodeState.DOWN)
    task = waiting_task(shop)
    assert "only reads ./site.conf, ./conf.d, add :ro" in task.status.err
    assert ":ro" in next(volume_actions(shop.memory, task)).note
    (failure,) = (await app.deploy(web())).failures
    assert "add :ro" in repr(failure)

    risks = (await app.plan(web(":ro"), files=FILES)).risks
    assert [risk.kind for risk in risks] == ["volume-detached"] * 2
    assert "Volume shop_site.conf stays on w1" in risks[1].message
    assert (await app.deploy(web(":ro"), files=FILES, confirmed=())).succeeded
    assert app.sources("web") == {"/conf.d": "image:ro"}
    assert not (await app.deploy(web(":ro"), files=FILES)).changed

    for volume in VOLUMES:
        app.write_to(volume)
    await set_worker(shop, NodeState.READY)
    assert not (await app.deploy(web(":ro"), files=FILES)).changed
    assert "warning: ./site.conf: volume shop_site.conf on w1 has what the app" in shop.notices
    await app.deploy(web())
    assert app.sources("web")["/conf.d"] == "shop_conf.d"


@simulated
async def test_read_only_needs_consent_if_a_deploy_has_seen_the_apps_files(
    shop: AppCluster,
) -> None:
    app = await on_worker(shop)
    app.write_to("shop_conf.d")
    assert not (await app.deploy(web())).changed
    await set_worker(shop, NodeState.DOWN)
    await app.deploy(web())
    with pytest.raises(UnconfirmedRisks) as refusal:
        await app.deploy(web(":ro"), files=FILES, confirmed=())
    (risk,) = refusal.value.risks
    assert "Volume shop_conf.d stays on w1" in risk.message
    assert "the app's data" in risk.message


@simulated
async def test_reader_of_written_files_stays_when_their_node_is_down(shop: AppCluster) -> None:
    app = await on_worker(shop)
    for volume in VOLUMES:
        app.write_to(volume)
    await app.deploy(web(":ro"), files=FILES)
    await set_worker(shop, NodeState.DOWN)
    plan = await app.plan(web(":ro"), files=FILES)
    assert {change.action for change in plan.changes} == {"keep"}
    task = waiting_task(shop)
    assert ":ro" not in task.status.err


@simulated
async def test_slow_node_keeps_its_volumes(shop: AppCluster) -> None:
    app = await on_worker(shop)
    app.states |= dict.fromkeys(VOLUMES)
    request = await app.request(web(":ro"), upload=True)
    with pytest.raises(InvalidArgument, match="w1 does not respond"):
        await app.send(request)
    await set_worker(shop, NodeState.DOWN)
    with pytest.raises(InvalidArgument, match="deploy again"):
        await app.send(request)


@simulated
async def test_missing_path_does_not_replace_a_lost_volume(shop: AppCluster) -> None:
    app = await on_worker(shop)
    await set_worker(shop, NodeState.DOWN)
    del app.folder["./conf.d"]
    with pytest.raises(InvalidArgument, match=r"\./conf.d does not exist"):
        await app.plan(web(":ro"))
