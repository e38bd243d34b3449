"""Apps that need most of their network's addresses, or more than it has."""

from typing import Any

import pytest

from shoal.model.apps.network_demand import NetworkDemand
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated


def services(count: int, image: str, **more: Any) -> dict[str, Any]:
    return project(**{f"s{number}": {"image": image, **more} for number in range(count)})


def replicas(count: int) -> dict[str, Any]:
    return project(web={"image": "web", "deploy": {"replicas": count}})


def subnets(shop: AppCluster) -> list[str]:
    (network,) = (network for network in shop.memory.networks() if not network.spec.ingress)
    return [pool.subnet for pool in network.pools]


@pytest.mark.slow
@simulated
async def test_update_succeeds_with_one_free_address(shop: AppCluster) -> None:
    networks = {"networks": {"default": {"ipam": {"config": [{"subnet": "10.9.6.0/28"}]}}}}
    assert (await shop.deploy(services(6, "slow:1") | networks)).succeeded
    assert (await shop.deploy(services(6, "slow:2") | networks)).succeeded
    assert (await shop.rollback()).succeeded
    assert subnets(shop) == ["10.9.6.0/28"]


@simulated
async def test_update_waits_for_memory_that_other_updates_release(shop: AppCluster) -> None:
    deploy = {
        "resources": {"reservations": {"memory": "1G"}},
        "placement": {"constraints": ["node.role==worker"]},
    }
    assert (await shop.deploy(services(3, "slow:1", deploy=deploy))).succeeded
    assert (await shop.deploy(services(3, "slow:2", deploy=deploy))).succeeded


@pytest.mark.slow
@simulated
async def test_new_network_is_sized_for_the_app(shop: AppCluster) -> None:
    assert (await shop.deploy(replicas(260))).succeeded
    assert subnets(shop) == ["10.0.4.0/22"]
    assert not shop.memory.all_keyed(NetworkDemand)


@pytest.mark.slow
@simulated
async def test_existing_network_gets_additional_subnet(shop: AppCluster) -> None:
    await shop.deploy(replicas(1))
    assert not (await shop.plan(replicas(260)))["web"].unplaced
    assert (await shop.deploy(replicas(260))).succeeded
    assert subnets(shop) == ["10.0.1.0/24", "10.0.2.0/23"]
    assert not (await shop.deploy(replicas(260))).changed
