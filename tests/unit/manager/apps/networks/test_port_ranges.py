"""A range of host ports for one container port publishes one free port, as in Docker."""

from typing import Any

import pytest

from manager.apps.compose.port_numbers import number_of
from manager.apps.networks.spec_ports import ports_in
from shoal.model.errors import InvalidArgument
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated


def port(published: object, target: int = 443, **more: str) -> dict[str, Any]:
    return {"published": str(published), "target": target, **more}


def web(*ports: dict[str, Any], **more: Any) -> dict[str, Any]:
    return {"image": "web", "ports": list(ports), **more}


def published(shop: AppCluster, name: str) -> list[int]:
    return [number_of(found) for found in ports_in(shop.service(name).spec)]


@simulated
async def test_overlapping_ranges_each_get_a_free_port(shop: AppCluster) -> None:
    await shop.deploy(project(other=web(port(8084))), "blog")
    wide = "8083-19000"
    document = project(
        a=web(port(wide), port(wide, 444), port(8083, 80)),
        b=web(port(wide), port(wide, protocol="udp"), port(wide, host_ip="127.0.0.1")),
    )
    assert (await shop.deploy(document)).succeeded
    assert published(shop, "a") == [8083, 8085, 8086]
    assert published(shop, "b") == [8083, 8087, 8088]
    assert "service a: of the ports 8083-19000, it gets 8085/tcp" in shop.notices


@simulated
async def test_service_keeps_its_port_when_a_lower_one_becomes_free(shop: AppCluster) -> None:
    await shop.deploy(project(a=web(port(8083)), b=web(port("8083-8090"))))
    running = shop.running("b")
    await shop.deploy(project(a=web(), b=web(port("8083-8090"))))
    assert not (await shop.deploy(project(a=web(), b=web(port("8083-8090"))))).changed
    assert (published(shop, "b"), shop.running("b")) == ([8084], running)


@simulated
async def test_each_replica_adds_a_port(shop: AppCluster) -> None:
    document = project(a=web(port("8083-8090"), deploy={"replicas": 2}))
    await shop.deploy(document)
    assert published(shop, "a") == [8083, 8084]
    assert not (await shop.deploy(document)).changed


@simulated
async def test_service_yields_its_port_to_one_that_names_it(shop: AppCluster) -> None:
    await shop.deploy(project(b=web(port("8083-8090"))))
    assert (await shop.deploy(project(a=web(port(8083)), b=web(port("8083-8090"))))).succeeded
    assert published(shop, "b") == [8084]


@simulated
async def test_range_without_a_free_port_is_refused(shop: AppCluster) -> None:
    await shop.deploy(project(other=web(port(8083), port(8084))), "blog")
    with pytest.raises(InvalidArgument, match="port '8083' is already in use by service 'blog"):
        await shop.deploy(project(a=web(port("8083-8084"))))


@simulated
async def test_service_with_the_whole_range_keeps_it_until_one_is_named(
    shop: AppCluster,
) -> None:
    kinds = [{"protocol": "udp"}, {}, {"host_ip": "127.0.0.1", "protocol": "sctp"}]
    # Releases before 0.6 expanded a range like this.
    await shop.deploy(
        project(a=web(*(port(n, **kind) for kind in kinds for n in range(8083, 8086))))
    )
    document = project(a=web(*(port("8083-8085", **kind) for kind in kinds)))
    assert not (await shop.deploy(document)).changed
    assert "it keeps all of the ports 8083-8085" in shop.notices
    await shop.deploy(project(a=web(port(8084))))
    assert published(shop, "a") == [8084]


@simulated
async def test_too_many_ports_deploy_on_the_host_network(shop: AppCluster) -> None:
    ports = [{"target": number, "protocol": "udp"} for number in range(50000, 60001)]
    with pytest.raises(InvalidArgument, match="with network_mode: host") as raised:
        await shop.deploy(project(a=web(*ports, networks={"default": {}})))
    assert "unknown key" not in str(raised.value)
    assert (await shop.deploy(project(a=web(network_mode="host")))).succeeded


@simulated
async def test_whole_range_stays_on_each_ip_address(shop: AppCluster) -> None:
    addresses = ("127.0.0.1", "127.0.0.2", "::1")
    expanded = (port(n, host_ip=ip) for ip in addresses for n in (8083, 8084))
    await shop.deploy(project(a=web(*expanded)))
    document = project(a=web(*(port("8083-8084", host_ip=ip) for ip in addresses)))
    assert not (await shop.deploy(document)).changed
