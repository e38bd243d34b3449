"""Rebalancing begins with an app's next deploy, and waits for its rollouts."""

import asyncio

import pytest

from manager.monitoring.problems.crowded_services import crowded_services
from manager.monitoring.problems.facts import Facts
from manager.store import keys
from manager.store.codec import encode
from manager.store.kv import Put
from shoal.model.changes import Create, Delete
from shoal.model.services.rebalancing import RebalancedServices
from shoal.model.shutdowns import NodeShutdown, Stage
from shoal.model.volumes.locations import NodeVolumeDetails, VolumeDetails
from tests.unit.manager.apps.app_cluster import AppCluster, simulated
from tests.unit.manager.apps.found_data import DataOnNodes
from tests.unit.manager.apps.placed_apps import (
    ALL,
    app,
    hosts,
    node_named,
    service,
    set_availability,
    volume,
)

PORTS = [{"published": "8080", "target": 80}]
SHOP = app(web=service(deploy={"replicas": 3}, ports=PORTS), db=service(volume("data")))


async def deploy(shop: AppCluster, document) -> None:
    for node in list(shop.memory.nodes()):
        record = NodeVolumeDetails(
            id=NodeVolumeDetails.id_for(node.id), details=VolumeDetails()
        )
        put = Put(keys.object_key(record).encode(), encode(record))
        await shop.manager.etcd.client().txn((), (put,))
    assert (await shop.deploy(document)).succeeded


async def deploy_on_one_node(shop: AppCluster, document) -> None:
    for node in ALL[1:]:
        await set_availability(shop, node, "pause")
    await deploy(shop, document)


async def activate(shop: AppCluster) -> None:
    for node in ALL[1:]:
        await set_availability(shop, node, "active")
    await asyncio.sleep(120)


@simulated
async def test_unchanged_deploy_turns_rebalancing_on_and_is_no_change(shop: AppCluster) -> None:
    await deploy_on_one_node(shop, SHOP)
    await shop.manager.write(*map(Delete, shop.memory.all_keyed(RebalancedServices)))
    await activate(shop)
    assert hosts(shop, "web") == {"m1"}
    before = shop.service("web"), shop.versions(), shop.running("db")
    assert not (await shop.deploy(SHOP)).changed
    await asyncio.sleep(120)
    assert hosts(shop, "web") == set(ALL)
    assert (shop.service("web"), shop.versions(), shop.running("db")) == before


@simulated
async def test_unchanged_deploy_of_a_spread_app_restarts_nothing(shop: AppCluster) -> None:
    await deploy(shop, SHOP)
    await shop.manager.write(*map(Delete, shop.memory.all_keyed(RebalancedServices)))
    before = shop.running("web")
    await shop.deploy(SHOP)
    await asyncio.sleep(120)
    assert shop.running("web") == before


@pytest.mark.slow
@simulated
async def test_nothing_moves_while_another_service_rolls_out(shop: AppCluster) -> None:
    await deploy_on_one_node(shop, SHOP)
    document = SHOP | {"services": SHOP["services"] | {"other": {"image": "hung"}}}
    async with asyncio.TaskGroup() as group:
        group.create_task(shop.deploy(document, timeout=600))
        await activate(shop)
        assert hosts(shop, "web") == {"m1"}
    await asyncio.sleep(120)
    assert hosts(shop, "web") == set(ALL)


@simulated
async def test_single_replica_with_ports_returns_after_a_shutdown(shop: AppCluster) -> None:
    await deploy(shop, app(web=service(ports=PORTS), db=service(volume("data"))))
    (home,) = hosts(shop, "web")
    node = node_named(shop, home).id
    shutdown = NodeShutdown(id=NodeShutdown.id_for(node), boot_id="old", is_requested=True)
    await shop.manager.write(Create(shutdown))
    await asyncio.sleep(30)
    assert home not in hosts(shop, "web")
    await shop.manager.write(*map(Delete, shop.memory.all_keyed(NodeShutdown)))
    await asyncio.sleep(60)
    assert hosts(shop, "web") == {home}


@simulated
async def test_replicas_with_data_outside_volumes_stay_until_it_is_ignored(
    shop: AppCluster,
) -> None:
    await deploy_on_one_node(shop, SHOP)
    await DataOnNodes(shop, has_data=True).report()
    before = shop.running("web")
    await activate(shop)
    assert shop.running("web") == before
    (problem,) = crowded_services(shop.memory, Facts(now=shop.manager.clock.now()), ())
    assert "until their data is in a volume" in problem.reason
    ignoring = {"replicas": 3, "labels": {"shoal.volumes.ignore": "/app/uploads"}}
    await shop.deploy(app(web=service(deploy=ignoring, ports=PORTS)))
    await asyncio.sleep(120)
    assert hosts(shop, "web") == set(ALL)


@simulated
async def test_shutdown_neither_moves_nor_awaits_a_task_with_data(shop: AppCluster) -> None:
    await deploy(shop, app(web=service(ports=PORTS)))
    await DataOnNodes(shop, has_data=True).report()
    before, node = shop.running("web"), node_named(shop, *hosts(shop, "web")).id
    shutdown = NodeShutdown(id=NodeShutdown.id_for(node), boot_id="old", is_requested=True)
    await shop.manager.write(Create(shutdown))
    await asyncio.sleep(10)
    assert shop.running("web") == before
    assert shop.memory.keyed(NodeShutdown, node).stage is Stage.MOVED
