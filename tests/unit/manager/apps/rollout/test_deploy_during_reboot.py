"""A deploy waits for a node that reboots, instead of failing."""

import asyncio

from manager.orchestration.tasks.readiness import update_state
from shoal.model.changes import Create, Delete
from shoal.model.shutdowns import MachineReport, NodeMachine, NodeShutdown
from shoal.model.states import UpdateState
from tests.unit.manager.apps.app_cluster import AppCluster, simulated
from tests.unit.manager.apps.placed_apps import app, hosts, node_named, service, volume
from tests.unit.manager.orchestration.nodes.test_shutdowns import shutdown_of


def release(number: int) -> dict[str, object]:
    settings = {"environment": {"RELEASE": str(number)}}
    return app(
        db=service(volume("data"), on="w1", **settings),
        agent=service(deploy={"mode": "global"}, **settings),
        backup=service(on="w1", deploy={"mode": "global"}, **settings),
    )


@simulated
async def test_deploy_finishes_when_the_node_is_back(shop: AppCluster):
    await shop.deploy(release(1))
    node = node_named(shop, "w1").id
    machine = NodeMachine(id=NodeMachine.id_for(node), report=MachineReport(boot_id="b1"))
    await shop.manager.write(
        Create(machine), Create(shutdown_of(node, shop.manager.clock.now()))
    )

    async with asyncio.TaskGroup() as group:
        deploy = group.create_task(shop.deploy(release(2)))
        await asyncio.sleep(480)
        assert not deploy.done()
        await shop.manager.write(Delete(shop.memory.keyed(NodeShutdown, node)))
    await asyncio.sleep(60)

    assert shop.versions()[2] == "deployed"
    assert hosts(shop, "db") == {"w1"}
    for name in ("db", "agent", "backup"):
        stored = shop.service(name)
        assert update_state(stored) is UpdateState.COMPLETED
        tasks = map(shop.memory.task, shop.running(name))
        assert {task.spec_version for task in tasks} == {stored.spec_version}
