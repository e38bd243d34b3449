"""A service that has only internal networks publishes no ports, unless it does already."""

from typing import Any

import pytest

from manager.apps.networks import completion
from manager.apps.networks.spec_ports import ports_in
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.placed_apps import loopback


def app(*networks: str) -> dict[str, Any]:
    ports = [{"published": "9000-9009", "target": 80}, *loopback(8080)]
    admin = {"image": "admin", "ports": ports, "networks": {name: {} for name in networks}}
    return project(admin=admin) | {"networks": {"front": {}, "back": {"internal": True}}}


def published(shop: AppCluster) -> int:
    return len(ports_in(shop.service("admin").spec))


@simulated
async def test_ports_are_open_only_with_a_network_that_is_not_internal(
    shop: AppCluster,
) -> None:
    for networks, count in ((["back"], 0), (["back", "front"], 2), (["back"], 0)):
        assert (await shop.deploy(app(*networks))).succeeded
        assert published(shop) == count
        assert ("its ports are not published" in shop.notices) == (count == 0)
    assert not (await shop.deploy(app("back"))).changed


@simulated
async def test_service_of_an_earlier_release_keeps_its_ports(shop: AppCluster) -> None:
    with pytest.MonkeyPatch.context() as earlier:
        earlier.setattr(completion, "without_internal_ports", lambda _, spec: spec)
        await shop.deploy(app("back"))
    assert not (await shop.deploy(app("back"))).changed
    assert published(shop) == 2
    assert "its ports stay open" in shop.notices
