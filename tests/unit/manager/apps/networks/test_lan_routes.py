"""A service on a macvlan network gets Docker's default route and ports, unless it runs."""

from typing import Any

import pytest

from manager.apps.compose.conversion import convert
from manager.apps.networks import lan_routes
from shoal.common.engine_http.callers import acting_as
from shoal.model.defaults import endpoint_of
from shoal.model.errors import InvalidArgument, PermissionDenied
from shoal.model.run_options import address_ports
from shoal.model.services.endpoint_options import DEFAULT_ROUTE
from shoal.model.spec.network import IPAM, IPAMConfig, NetworkSpec
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.canary_cluster import turn_on_ingress
from tests.unit.manager.apps.networks.test_network_advice import DEPLOYER
from tests.unit.manager.apps.placed_apps import loopback

SUBNET = "192.0.2.0/24"
LAN = {
    "driver": "macvlan",
    "driver_opts": {"parent": "eth0"},
    "ipam": {"config": [{"subnet": SUBNET, "gateway": "192.0.2.200"}]},
}
PORTS = [{"published": "80", "target": 80}, *loopback(8080)]


def app(**services: dict[str, Any]) -> dict[str, Any]:
    networks = {"lan": LAN, "web": {}, "back": {"internal": True}}
    return project(**services) | {"networks": networks}


def on(*others: str, ports: Any = PORTS, image: str = "dns", **options: Any) -> dict[str, Any]:
    networks = {"lan": options, **{name: {} for name in others}}
    return {"image": image, "ports": ports, "networks": networks}


def route_and_ports(shop: AppCluster, name: str) -> tuple[bool, int]:
    spec = shop.service(name).spec
    has_route = any(
        n.driver_opts.get(DEFAULT_ROUTE) == "true" for n in spec.task_template.networks
    )
    return has_route, len(endpoint_of(spec).ports) + len(address_ports(spec.labels))


@simulated
async def test_new_service_gets_the_gateway_and_leaves_port_80_alone(shop: AppCluster) -> None:
    await turn_on_ingress(shop.manager)
    assert (await shop.deploy(app(dns=on()))).succeeded
    assert route_and_ports(shop, "dns") == (True, 0)
    assert "its ports are not published, as in Docker" in shop.notices
    assert not (await shop.deploy(app(dns=on()))).changed


@simulated
async def test_route_follows_priority_then_network_name(shop: AppCluster) -> None:
    any_port = [{"target": 80}]
    services = {
        "earlier": on("default", ports=any_port),
        "later": on("web", ports=any_port),
        "internal": on("back", ports=any_port),
        "preferred": on("default", ports=any_port, gw_priority=1),
        "avoided": on("web", ports=any_port, gw_priority=-1),
    }
    await shop.deploy(app(**services))
    found = {name: route_and_ports(shop, name) for name in services}
    assert found == {
        **dict.fromkeys(("later", "internal", "preferred"), (True, 0)),
        **dict.fromkeys(("earlier", "avoided"), (False, 1)),
    }


@simulated
async def test_external_network_gives_its_gateway(shop: AppCluster) -> None:
    ipam = IPAM(config=(IPAMConfig(subnet=SUBNET),))
    await shop.manager.operations.networks.create(
        NetworkSpec(name="lan", driver="macvlan", options={"parent": "eth0"}, ipam=ipam)
    )
    await shop.deploy(project(dns=on()) | {"networks": {"lan": {"external": True}}})
    assert route_and_ports(shop, "dns") == (True, 0)
    assert "lan names no gateway" in shop.notices


@simulated
async def test_running_service_keeps_its_route_until_the_option_is_set(
    shop: AppCluster,
) -> None:
    with pytest.MonkeyPatch.context() as patch:  # the spec that 0.5 has stored
        patch.setattr(lan_routes, "_chosen_lan", lambda *_: None)
        await shop.deploy(app(dns=on()))
    assert route_and_ports(shop, "dns") == (False, 2)

    assert not (await shop.deploy(app(dns=on()))).changed
    assert f'To change that, set {DEFAULT_ROUTE}: "true"' in shop.notices
    await shop.deploy(app(dns=on(image="v2")))
    assert route_and_ports(shop, "dns") == (False, 2)

    await shop.deploy(app(dns=on(driver_opts={DEFAULT_ROUTE: "true"})))
    assert route_and_ports(shop, "dns") == (True, 0)
    assert not (await shop.deploy(app(dns=on()))).changed


@simulated
async def test_option_publishes_the_ports_again(shop: AppCluster) -> None:
    await shop.deploy(app(dns=on()))
    assert f'set {DEFAULT_ROUTE}: "false"' in shop.notices
    await shop.deploy(app(dns=on(driver_opts={DEFAULT_ROUTE: "false"})))
    assert (route_and_ports(shop, "dns"), "gateway" in shop.notices) == ((False, 2), False)


@simulated
async def test_option_on_an_overlay_network_gets_a_notice(shop: AppCluster) -> None:
    networks = {"web": {"driver_opts": {DEFAULT_ROUTE: "true"}}}
    await shop.deploy(app(dns={"image": "dns", "networks": networks}))
    assert f"{DEFAULT_ROUTE} has no effect on shop_web" in shop.notices


def test_invalid_option_is_refused() -> None:
    with pytest.raises(InvalidArgument, match="expected true or false"):
        convert("shop", app(dns=on(driver_opts={DEFAULT_ROUTE: "maybe"})), {}, {})


@simulated
async def test_deployer_cannot_change_the_route(shop: AppCluster) -> None:
    await shop.deploy(app(dns=on(driver_opts={DEFAULT_ROUTE: "false"})))
    for options in ({DEFAULT_ROUTE: "true"}, {}):
        with acting_as(DEPLOYER), pytest.raises(PermissionDenied, match="macvlan network"):
            await shop.deploy(app(dns=on(driver_opts=options)))
