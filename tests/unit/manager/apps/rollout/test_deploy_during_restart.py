"""A deploy waits for a node on which Shoal restarts, instead of failing."""

import asyncio

from msgspec.structs import replace

from shoal.model.changes import Create, Update
from shoal.model.nodes.restarts import NodeRestart
from tests.unit.manager.apps.app_cluster import AppCluster, simulated
from tests.unit.manager.apps.placed_apps import app, hosts, node_named, service


@simulated
async def test_new_global_service_waits_for_its_only_node(shop: AppCluster):
    node = node_named(shop, "w1")
    await shop.manager.write(
        Create(NodeRestart(id=NodeRestart.id_for(node.id))),
        Update(replace(node, lost_since=shop.manager.clock.now())),
    )
    async with asyncio.TaskGroup() as group:
        document = app(backup=service(on="w1", deploy={"mode": "global"}))
        deploy = group.create_task(shop.deploy(document))
        await asyncio.sleep(200)
        assert not deploy.done()
        await shop.manager.write(Update(replace(node_named(shop, "w1"), lost_since=None)))
    assert hosts(shop, "backup") == {"w1"}
