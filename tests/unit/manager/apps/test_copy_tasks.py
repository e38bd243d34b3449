"""The one-off task of `shoal cp`, against the real control loop."""

import asyncio

import pytest
from msgspec.structs import replace

from manager.state.keyed_changes import insert
from manager.volumes import moves as volume_moves
from shoal.model.api.apps.lifecycle import CopyRequest
from shoal.model.api.volume_transfer import HOLD_TIME, HoldRequest
from shoal.model.changes import Update
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.sidecars import is_sidecar
from shoal.model.states import NodeState, TaskState
from shoal.model.volumes.locations import VolumeClaim
from tests.unit.manager.apps.app_cluster import project, simulated
from tests.unit.manager.apps.test_one_off_tasks import DATA, DB, followed, is_gone, runs, tasks
from tests.unit.manager.apps.test_stop_and_start import start, stop


async def create(cluster, slot=1, service="db"):
    return await runs(cluster).create_for_copy(CopyRequest(service=service, slot=slot))


async def stopped_db(cluster):
    """Return the node of a stopped service's volume."""
    await cluster.deploy(project(db=DB) | DATA)
    await stop(cluster)
    [claim] = cluster.memory.all_keyed(VolumeClaim)
    return cluster.memory.node(claim.node_id)


async def hold(cluster, node):
    request = HoldRequest(volumes=("shop_data",), target=node.id)
    held = volume_moves.new_hold(cluster.memory, request, "h", cluster.manager.clock.now())
    await cluster.manager.write(insert(replace(held, until=held.until + 10 * HOLD_TIME)))


@simulated
async def test_copy_gets_the_volume_and_host_path_of_its_replica_and_never_starts(cluster):
    bind = {"type": "bind", "source": "/srv/{{.Service.Name}}/{{.Task.Slot}}", "target": "/srv"}
    db = {**DB, "volumes": [*DB["volumes"], bind], "deploy": {"replicas": 2}}
    await cluster.deploy(project(db=db) | {"volumes": {"data": {"name": "d{{.Task.Slot}}"}}})
    await stop(cluster)
    claims = list(cluster.memory.all_keyed(VolumeClaim))
    assert len(claims) == 2
    for claim in claims:
        run = await create(cluster, claim.slot)
        async with followed(cluster, run):
            await asyncio.sleep(30)
            [task] = tasks(cluster, run)
        assert (task.node_id, task.desired_state) == (claim.node_id, TaskState.READY)
        sources = {mount.source for mount in task.spec.container_spec.mounts}
        assert sources == {f"d{claim.slot}", f"/srv/shop_db/{claim.slot}"}
        assert is_gone(cluster, run)


@simulated
async def test_copy_reaches_a_host_path_on_the_node_of_its_service(cluster):
    def bound(name):
        return {"image": "db", "volumes": [{"type": "bind", "source": name, "target": "/d"}]}

    await cluster.deploy(project(db=bound("/srv/db"), other=bound("/srv/other")))
    nodes = {name: tasks(cluster, cluster.service(name))[0].node_id for name in ("db", "other")}
    await stop(cluster)
    for name in ("other", "db"):
        run = await create(cluster, service=name)
        async with followed(cluster, run):
            await asyncio.sleep(5)
            assert tasks(cluster, run)[0].node_id == nodes[name]


@simulated
async def test_copy_of_a_sidecar_needs_no_running_owner(cluster):
    await cluster.deploy(project(vpn="web", db={**DB, "network_mode": "service:vpn"}) | DATA)
    await stop(cluster)
    run = await create(cluster)
    await asyncio.sleep(10)
    assert not is_sidecar(run.spec)
    assert tasks(cluster, run)[0].status.state >= TaskState.ASSIGNED


@simulated
async def test_service_starts_only_after_the_copy(cluster):
    await stopped_db(cluster)
    run = await create(cluster)
    await asyncio.sleep(5)
    assert "wait for that `shoal cp`" in (await start(cluster)).failures[0].message
    await cluster.manager.operations.services.remove(run.id)
    assert (await start(cluster)).succeeded


@simulated
async def test_restore_or_move_stops_a_copy_and_keeps_out_the_next(cluster):
    node = await stopped_db(cluster)
    async with followed(cluster, await create(cluster)) as events:
        await asyncio.sleep(5)
        await hold(cluster, node)
        await asyncio.sleep(5)
    assert events[-1].error == "the task was stopped: volume shop_data is copied"
    async with followed(cluster, await create(cluster)) as events:
        await asyncio.sleep(40)
    assert "shop_data" in events[-1].error
    assert not any(event.node for event in events)


@simulated
async def test_copy_is_refused_for_a_node_that_is_drained_or_down(cluster):
    node = await stopped_db(cluster)
    drained = replace(node, spec=replace(node.spec, availability="drain"))
    await cluster.manager.write(Update(drained))
    with pytest.raises(FailedPrecondition, match="whose availability is drain"):
        await create(cluster)
    node = cluster.memory.node(node.id)
    await cluster.manager.write(Update(replace(node, state=NodeState.DOWN)))
    with pytest.raises(FailedPrecondition, match=f"are on {node.name}, which is down"):
        await create(cluster)


@simulated
async def test_copy_without_a_replica_is_refused(cluster):
    await stopped_db(cluster)
    for slot in (0, -1):
        with pytest.raises(InvalidArgument, match="name a replica"):
            await create(cluster, slot)
