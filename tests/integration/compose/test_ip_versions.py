"""A port whose entry names 0.0.0.0 or [::] is open on only that IP version."""

from typing import Any

import pytest

from manager.apps.networks import completion
from manager.dispatcher.assignments.builder import shared_assignments
from shoal.model.run_options import AddressPort, address_ports
from tests.integration.compose.test_exposure_risks import loaded
from tests.unit.manager.apps.app_cluster import AppCluster, simulated


async def deploy(shop: AppCluster, *entries: Any, image: str = "web") -> dict[int, int]:
    """Return the IP version that nodes get for each port of the routing mesh."""
    text = f"services:\n  web: {{image: {image}, ports: {list(entries)}}}\n"
    project = loaded({"compose.yaml": text})
    assert (await shop.deploy(project.document, written=project.written)).succeeded
    ports = shared_assignments(shop.memory).ingress.ports
    return {port.published: port.ip_version for port in ports}


@simulated
async def test_each_port_gets_the_version_of_its_entries(shop: AppCluster) -> None:
    both = ("8000:80", "0.0.0.0:8001:80", "[::]:8001:80")
    limited = ("0.0.0.0:8004:80", "[::]:8006:80", "0.0.0.0:9000-9009:81", "0.0.0.0::80")
    assert await deploy(shop, *both, *limited) == {
        8000: 0,
        8001: 0,
        8006: 6,
        **dict.fromkeys((8004, 9000, 30000), 4),
    }


@simulated
async def test_edit_of_the_address_restarts_no_task(shop: AppCluster) -> None:
    assert await deploy(shop, "8080:80") == {8080: 0}
    tasks = shop.running("web")
    for entry, version in (("0.0.0.0:8080:80", 4), ("0.0.0.0:8080:80", 4), ("8080:80", 0)):
        assert await deploy(shop, entry) == {8080: version}
    assert shop.running("web") == tasks


@simulated
async def test_host_mode_port_is_bound_to_its_address(shop: AppCluster) -> None:
    await deploy(shop, {"target": 80, "published": 8080, "mode": "host", "host_ip": "0.0.0.0"})
    spec = shop.service("web").spec
    assert address_ports(spec.labels) == (AddressPort("0.0.0.0", 8080, 80, "tcp"),)
    assert spec.endpoint_spec.ports == ()


@simulated
async def test_port_of_an_earlier_release_stays_open_until_its_entry_changes(
    shop: AppCluster,
) -> None:
    with pytest.MonkeyPatch.context() as earlier:
        earlier.setattr(completion, "with_ip_versions", lambda _view, app, _files: app)
        await deploy(shop, "0.0.0.0:8080:80")
    assert await deploy(shop, "0.0.0.0:8080:80", "0.0.0.0:25:25", image="new") == {
        8080: 0,
        25: 4,
    }
    assert "stay open on both IPv4 and IPv6" in shop.notices
    await deploy(shop, "8080:80")
    assert await deploy(shop, "0.0.0.0:8080:80") == {8080: 4}
