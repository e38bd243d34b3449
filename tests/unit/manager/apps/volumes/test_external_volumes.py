"""A deploy never replaces an external volume with an empty one."""

import asyncio
from typing import Any

import pytest

from manager.store.codec import encode
from manager.store.keys import object_key
from manager.store.kv import Put
from shoal.model.errors import InvalidArgument
from shoal.model.volumes.locations import NodeVolumes, VolumeReport
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated

ON_M1 = {"constraints": ["node.hostname==m1"]}


def database(**deploy: Any) -> dict[str, Any]:
    mount = {"type": "volume", "source": "data", "target": "/data"}
    service = {"image": "db", "volumes": [mount], "deploy": deploy}
    return project(db=service) | {"volumes": {"data": {"external": True}}}


async def report(shop: AppCluster, **hosts: VolumeReport) -> None:
    for node in list(shop.memory.nodes()):
        volumes = hosts.get(node.hostname, VolumeReport())
        record = NodeVolumes(id=NodeVolumes.id_for(node.id), report=volumes)
        put = Put(object_key(record).encode(), encode(record))
        await shop.manager.etcd.client().txn((), (put,))


@simulated
async def test_external_volume_must_exist_on_an_eligible_node(shop: AppCluster) -> None:
    await report(shop)
    with pytest.raises(InvalidArgument, match=r"service db: .*`docker volume create data`"):
        await shop.deploy(database())
    await report(shop, w1=VolumeReport(local=("data",)))
    with pytest.raises(InvalidArgument, match="volume data is not on m1;"):
        await shop.deploy(database(placement=ON_M1))
    assert not shop.images()


@simulated
async def test_deploy_waits_for_newly_created_external_volume(shop: AppCluster) -> None:
    await report(shop)
    async with asyncio.TaskGroup() as group:
        deploy = group.create_task(shop.deploy(database()))
        await asyncio.sleep(4)
        await report(shop, w1=VolumeReport(local=("data",)))
    assert deploy.result().succeeded
    assert not shop.notices


@simulated
async def test_external_network_volume_must_exist_on_every_eligible_node(
    shop: AppCluster,
) -> None:
    await report(shop, m1=VolumeReport(other=("data",)))
    with pytest.raises(InvalidArgument, match="volume data is not on m2, w1;"):
        await shop.deploy(database())
    assert (await shop.deploy(database(placement=ON_M1))).succeeded


@simulated
async def test_deploy_warns_if_nodes_do_not_report_volumes(shop: AppCluster) -> None:
    assert (await shop.deploy(database())).succeeded
    assert "is created empty" in shop.notices
