"""The manager's part of `shoal top`, `shoal df` and the disk chart, with made-up agents."""

from contextlib import asynccontextmanager

import pytest

from shoal.common.engine_http.callers import CALLER, encode_caller
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.api import usage
from shoal.model.api.charts import DISK, ChartQuery, Usage
from shoal.model.api.routes.shoal_routes import HOST_CHARTS
from shoal.model.api.routes.usage_routes import HOST_DISK, HOST_LOAD
from shoal.model.api.usage import Capacity, ContainerFiles, HostDisk, Size, VolumeSize, total_of
from shoal.model.errors import Unavailable
from shoal.model.volumes.locations import AnonymousVolumes, OutdatedCopy, copy_name
from tests.unit.manager.api.manager_api import WORKER, manager_api
from tests.unit.manager.api.replicated_cluster import ReplicatedCluster, mount, service


@asynccontextmanager
async def with_worker(tmp_path, answers):
    """Yield a cluster whose worker answers each route with the result of a function."""
    router = Router()
    for route, answer in answers.items():

        async def serve(call, answer=answer):
            return call.json(answer(call))

        router.bind(route, serve)
    async with manager_api(tmp_path) as (manager, client), EngineServer(router) as agent:
        manager.agents.sockets[WORKER] = tmp_path / "w1"
        await agent.serve_unix(tmp_path / "w1")
        yield ReplicatedCluster(manager, client)


def test_sum_with_an_unknown_part_is_a_lower_bound_and_never_zero():
    assert total_of([Size(bytes=5), usage.UNKNOWN]) == Size(bytes=5, is_complete=False)
    assert total_of([Size(), usage.UNKNOWN]) == usage.UNKNOWN
    assert total_of([]) == Size()


@pytest.mark.parametrize("report", ["load", "disk"])
async def test_failing_and_unreachable_agents_are_named(tmp_path, report):
    def fail(_):
        raise Unavailable("the disk does not respond")

    async with with_worker(tmp_path, {HOST_DISK: fail, HOST_LOAD: fail}) as cluster:
        found = await cluster.client.get(f"/shoal/v1/usage/{report}")
    reasons = {gap["Node"]: gap["Reason"] for gap in found["Missing"]}
    assert (found["Nodes"], sorted(reasons)) == ([], ["m1", "m2", "w1"])
    assert reasons["w1"] == "the disk does not respond"


async def test_only_volumes_that_nothing_needs_get_a_command(tmp_path):
    def volume(name, state=usage.UNUSED):
        size = Size(bytes=len(name))
        return VolumeSize(
            name=name, state=state, size=size, is_removable=state != usage.REPLICA
        )

    volumes = (*map(volume, ("left", "moved", "stopped")), volume("uid-data", usage.REPLICA))
    disk = HostDisk(disk=Capacity(used=1, total=2), volumes=volumes)
    async with with_worker(tmp_path, {HOST_DISK: lambda _: disk}) as cluster:
        await cluster.start()
        await cluster.volume("data")
        stopped = service(
            mount("stopped", {}), mount("moved", {}), Mode={"Replicated": {"Replicas": 0}}
        )
        await cluster.create(stopped)
        copy = OutdatedCopy(
            id=OutdatedCopy.id_for(copy_name(WORKER, "moved")),
            volume="moved",
            node_id=WORKER,
            hostname="w1",
            service="db",
            moved_to="m1",
        )
        await cluster.put(copy)
        found = await cluster.client.get("/shoal/v1/usage/disk")
    states = {volume["Name"]: volume["State"] for volume in found["Volumes"]}
    assert states == {
        "data": "replicated",
        "left": "unused",
        "moved": "outdated",
        "stopped": "in use",
    }
    assert [(step["Command"], bool(step["Loss"])) for step in found["Freeable"]] == [
        ("shoal volume rm moved --node w1", True),
        ("shoal volume rm left --node w1", True),
    ]


async def test_volumes_of_a_stopped_service_are_in_use_under_any_name(tmp_path):
    volumes = tuple(
        VolumeSize(name=name, state=usage.UNUSED, size=Size(bytes=1), is_removable=True)
        for name in ("data-1", "a" * 64)
    )
    disk = HostDisk(disk=Capacity(used=1, total=2), volumes=volumes)
    async with with_worker(tmp_path, {HOST_DISK: lambda _: disk}) as cluster:
        await cluster.create(
            service(
                mount("data-{{.Task.Slot}}", {}) | {"Target": "/data"},
                Mode={"Replicated": {"Replicas": 0}},
                Labels={"com.docker.stack.namespace": "shop"},
            )
        )
        identity = AnonymousVolumes.id_for(cluster.view.service_named("db").id)
        await cluster.put(
            AnonymousVolumes(id=identity, node_id=WORKER, hostname="w1", names={"/v": "a" * 64})
        )
        found = await cluster.client.get("/shoal/v1/usage/disk")
    assert found["Freeable"] == []
    assert {(one["State"], one["App"]) for one in found["Volumes"]} == {("in use", "shop")}


async def test_volume_on_a_node_that_does_not_answer_has_an_unknown_size(tmp_path):
    async with with_worker(tmp_path, {}) as cluster:
        labels = {"com.docker.stack.namespace": "shop"}
        await cluster.create(service(mount("shop_data", {}), Labels=labels))
        await cluster.plain(WORKER, "shop_data", "blog_data")
        found = await cluster.client.get("/shoal/v1/usage/disk?app=shop")
    (volume,), (app,) = found["Volumes"], found["Apps"]
    assert (volume["Name"], volume["Node"], found["Freeable"]) == ("shop_data", "w1", [])
    assert volume["Size"] == app["Volumes"] == {"Bytes": None, "IsComplete": False}


async def test_both_copies_of_a_replicated_volume_are_listed_without_answers(tmp_path):
    async with with_worker(tmp_path, {}) as cluster:
        await cluster.start()
        await cluster.volume("data")
        await cluster.plain(WORKER, "of_a_container")
        found = await cluster.client.get("/shoal/v1/usage/disk")
    listed = [(one["Name"], one["Node"], one["Size"]["Bytes"]) for one in found["Volumes"]]
    assert listed == [("data", "m2", None), ("data", "w1", None)]


async def test_report_says_which_backups_it_leaves_out(tmp_path):
    ann = Caller(kind=CallerKind.PERSON, name="ann", role="viewer of shop")
    async with with_worker(tmp_path, {}) as cluster:
        _, own = await cluster.client.ask(
            "GET", "/shoal/v1/usage/disk", headers={CALLER: encode_caller(ann)}
        )
        whole = await cluster.client.get("/shoal/v1/usage/disk")
    assert "last check" in own["AboutBackups"]
    assert "of the cluster, of images and of removed apps" in whole["AboutBackups"]


async def test_large_logs_get_a_setting_and_a_warning(tmp_path):
    files = ContainerFiles(app="shop", written=Size(), log=Size(bytes=10**8))
    disk = HostDisk(disk=Capacity(used=1, total=2), containers=(files,))
    async with with_worker(tmp_path, {HOST_DISK: lambda _: disk}) as cluster:
        await cluster.create(service(Labels={"com.docker.stack.namespace": "shop"}))
        (step,) = (await cluster.client.get("/shoal/v1/usage/disk"))["Freeable"]
    assert "max-size: 10m" in step["Setting"]
    assert step["Loss"]


@pytest.mark.parametrize("used", [0, 900])
async def test_disk_chart_has_a_gap_for_minutes_without_a_measurement(tmp_path, used):
    def minutes(call):
        is_disk = DISK in call.json_query("query", ChartQuery).services
        return [None, Usage(memory=used if is_disk else 5)]

    async with with_worker(tmp_path, {HOST_CHARTS: minutes}) as cluster:
        found = await cluster.client.get("/shoal/v1/charts?minutes=2")
    assert found["Series"]["memory"] == [None, 5]
    assert found["Series"]["disk"] == [None, used or None]
