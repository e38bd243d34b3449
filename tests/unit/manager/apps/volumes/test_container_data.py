"""Commands that end containers first ask the nodes for data outside volumes."""

import asyncio
from types import SimpleNamespace
from typing import Any
from urllib.parse import parse_qs

import pytest
from msgspec.structs import replace

from manager.api.apps.removals import AppRemovalHandlers
from manager.apps.commands.deployer import Deployer
from manager.apps.plan.container_data import has_data_now, restart_risks
from manager.store.codec import encode
from shoal.model.api.apps.deploys import DeployRequest
from shoal.model.api.host_usage import HostUsage
from shoal.model.changes import Create, Update
from shoal.model.errors import Unavailable
from shoal.model.objects import ContainerStatus
from shoal.model.states import NodeState
from shoal.model.volumes.container_data import ContainerData, FoundData
from shoal.model.volumes.locations import NodeVolumes, VolumeReport
from tests.builders import at
from tests.unit.manager.apps.app_cluster import APP, AppCluster, project, simulated

DB = FoundData(kind="SQLite", path="/app/db.sqlite", directory="/app")
NAMED = "service web: its container has the SQLite database /app/db.sqlite outside"


class Nodes:
    """Each container has a database."""

    def __init__(self, shop: AppCluster) -> None:
        self.shop, self.questions, self.is_silent = shop, 0, False
        self.deployer = Deployer(shop.manager.operations, shop.manager.clock, self.answer)

    async def answer(self, node, path, headers):
        route, _, query = path.partition("?")
        if route != "/shoal/usage":
            return await self.shop.answer(node, path, headers)
        self.questions += 1
        if self.is_silent:
            raise Unavailable("connection refused")
        services = parse_qs(query)["service"]
        data = (ContainerData(service=one, started_at=at(0), found=(DB,)) for one in services)
        return 200, encode(HostUsage(container_data=tuple(data)))

    async def plan(self, document, **options):
        request = DeployRequest(document=document, **options)
        return await self.deployer.dry_run(await self.deployer.project(APP, request))


@simulated
async def test_deploy_stops_only_for_containers_that_it_replaces(shop: AppCluster) -> None:
    nodes = Nodes(shop)
    await shop.deploy(project(web="old", other="old"))
    unchanged = await nodes.plan(project(web="old", other="old"))
    assert (unchanged.risks, nodes.questions) == ((), 0)
    plan = await nodes.plan(project(web="new", other="old"))
    assert [risk.message.startswith(NAMED) for risk in plan.risks] == [True]
    assert not plan.warnings
    ignoring = {"image": "new", "deploy": {"labels": {"shoal.volumes.ignore": "/app"}}}
    assert not (await nodes.plan(project(web=ignoring, other="old"))).risks


@simulated
async def test_deleting_a_container_with_data_is_a_risky_change(shop: AppCluster) -> None:
    await shop.deploy(project(web={"image": "old", "deploy": {"replicas": 2}}))
    (risk,) = (
        await Nodes(shop).plan(project(web={"image": "old", "deploy": {"replicas": 1}}))
    ).risks
    assert "/app/db.sqlite outside its volumes, and those files are deleted" in risk.message


@simulated
async def test_node_that_hangs_has_not_said_that_there_is_no_data(shop: AppCluster) -> None:
    await shop.deploy(project(web="old"))
    services = [shop.service("web")]
    (risk,) = await restart_risks(shop.memory, services, Nodes(shop).answer)
    assert risk.message.startswith(NAMED)

    async def hang(*_):
        await asyncio.Event().wait()

    (risk,) = await restart_risks(shop.memory, services, hang)
    assert (risk.kind, "cannot tell" in risk.message) == ("outside-volumes", True)
    assert await has_data_now(shop.memory, *services, hang)
    assert await restart_risks(shop.memory, services, shop.answer) == ()


@pytest.mark.parametrize("fate", ["silent", "back", "down"])
def test_deploy_waits_for_a_node_to_respond_or_go_down(fate: str) -> None:
    @simulated
    async def check(shop: AppCluster) -> None:
        await shop.deploy(project(web="old"))
        nodes, task = Nodes(shop), shop.memory.task(*shop.running("web"))
        nodes.is_silent = True
        planning = shop.start(nodes.plan(project(web="new")))
        await asyncio.sleep(15)
        nodes.is_silent = fate != "back"
        if fate == "down":
            node = shop.memory.node(task.node_id)
            await shop.manager.write(Update(replace(node, state=NodeState.DOWN)))
        expected = {"silent": "service web: Shoal cannot tell", "back": NAMED}.get(fate)
        risks = [risk.message.startswith(expected) for risk in (await planning).risks]
        assert risks == ([True] if expected else [])

    check()


@simulated
async def test_plan_of_an_apps_removal_warns_of_data_outside_volumes(shop: AppCluster) -> None:
    await shop.deploy(project(web="old"))
    shop.manager.outside.ask_agent = Nodes(shop).answer
    call = SimpleNamespace(
        parts={"app": APP},
        flag=lambda _: False,
        json=lambda value: value,
        request=SimpleNamespace(headers={}),
    )
    plan: Any = await AppRemovalHandlers(shop.manager.backend).plan_removal(call)
    (warning,) = plan.warnings
    assert warning.startswith(NAMED)
    assert "those files are deleted with it" in warning


async def reporting(shop: AppCluster, *volumes: str) -> None:
    """The task of `web` has its database in its status, and its node has these volumes."""
    task = shop.memory.task(*shop.running("web"))
    container = ContainerStatus(container_id="c1", data_paths=(DB.path,))
    await shop.report(task, replace(task.status, container=container))
    report = VolumeReport(local=volumes)
    await shop.manager.write(
        Create(NodeVolumes(id=NodeVolumes.id_for(task.node_id), report=report))
    )


@simulated
async def test_status_counts_for_a_node_that_does_not_respond(shop: AppCluster) -> None:
    await shop.deploy(project(web="old"))
    await reporting(shop)
    (risk,) = await shop.risks(project(web="new"))
    assert "has the data in /app/db.sqlite outside its volumes" in risk
    assert "add shoal.volumes.ignore=/app/db.sqlite to its deploy.labels" in risk
    assert await restart_risks(shop.memory, [shop.service("web")], shop.answer) == ()
    assert not await shop.risks(project(web="old"), force_recreate=True)


def mounting(target: str = "/app", **mount) -> dict:
    volume = {"type": "volume", "source": "data", "target": target, **mount}
    return {"image": "new", "volumes": [volume]}


@pytest.mark.parametrize(
    ("services", "existing", "is_kept"),
    [
        ({"web": mounting()}, (), True),
        ({"web": mounting()}, ("shop_data",), False),
        ({"web": mounting("/db")}, (), False),
        ({"web": mounting(read_only=True)}, (), False),
        ({"web": mounting(volume={"subpath": "a"})}, (), False),
        ({"web": mounting(), "worker": mounting()}, (), False),
        ({"web": mounting() | {"deploy": {"replicas": 2}}}, (), False),
    ],
)
def test_only_a_volume_that_gets_the_files_needs_no_consent(
    services, existing, is_kept
) -> None:
    @simulated
    async def check(shop: AppCluster) -> None:
        await shop.deploy(project(web="old"))
        await reporting(shop, *existing)
        risks = await shop.risks(project(**services) | {"volumes": {"data": {}}})
        assert any("outside its volumes" in risk for risk in risks) is not is_kept

    check()
