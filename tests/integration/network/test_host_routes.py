"""Routes that a host reports to the managers, with a real kernel."""

import pytest

from tests.integration.network.lab import ADDRESSES, OUTSIDE, Networks, in_host, running
from tests.polling import until

pytestmark = [pytest.mark.root, pytest.mark.usefixtures("lab")]


async def test_foreign_route_changes_are_reported(networks: Networks) -> None:
    host = networks["a"]
    async with running(host):
        before = set(host.routes)
        assert "172.29.0.0/16" in before, "the bridge of this host"
        assert not any(route.startswith("10.98.") for route in before), "the mesh is ours"
        vpn = ("10.200.0.0/16", "via", ADDRESSES[OUTSIDE])
        told = []
        host.report_changed = lambda: told.append(set(host.routes) - before)
        in_host("a", "ip", "route", "add", *vpn, "table", "77")
        await until(lambda: told == [{"10.200.0.0/16"}])
        in_host("a", "ip", "route", "del", *vpn, "table", "77")
        await until(lambda: told == [{"10.200.0.0/16"}, set()])
        assert "10.200.0.0/16" not in (await host.host_routes()).others
