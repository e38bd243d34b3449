"""Host routes, and cluster subnets that overlap them."""

from ipaddress import ip_network

import pytest

from shoal.model.formats.addresses import AnyNetwork
from shoal.model.subnet_conflicts import (
    MAX_ROUTES,
    RouteConflicts,
    find_avoiding_routes,
    specific_routes,
)


def told(*routes: str) -> tuple[str, ...]:
    return specific_routes(ip_network(route) for route in routes)


@pytest.mark.parametrize(
    ("routes", "expected"),
    [
        (
            ("10.1.2.0/24", "10.1.2.0/24", "10.1.2.7/32", "fd01::/64"),
            ("10.1.2.0/24", "fd01::/64"),
        ),
        (("0.0.0.0/0", "0.0.0.0/1", "10.0.0.0/8", "172.16.0.0/12", "::/1", "fc00::/7"), ()),
        (("169.254.0.0/16", "127.0.0.0/8", "fe80::/64", "224.0.0.0/4", "::1/128"), ()),
        (("10.0.0.0/9", "192.0.2.0/25", "192.0.2.128/25"), ("10.0.0.0/9", "192.0.2.0/24")),
    ],
)
def test_default_broad_and_link_local_routes_are_ignored(
    routes: tuple[str, ...], expected: tuple[str, ...]
) -> None:
    assert told(*routes) == expected


@pytest.mark.slow
def test_many_routes_are_aggregated() -> None:
    found = told(*(f"10.{n // 100}.{n % 100 * 2}.1/32" for n in range(5000)))
    assert 1 < len(found) <= MAX_ROUTES
    assert all(
        any(ip_network(f"10.{n}.8.1/32").overlaps(ip_network(e)) for e in found)
        for n in range(50)
    )


def test_widest_routes_are_ignored_first() -> None:
    routes = [ip_network(text) for text in ("10.0.0.0/9", "10.1.0.0/16", "10.128.0.0/9")]
    seen: list[list[str]] = []

    def find(met: list[AnyNetwork]) -> str | None:
        seen.append(list(map(str, met)))
        return "found" if len(met) == 1 else None

    assert find_avoiding_routes(routes, find) == "found"
    assert seen == [["10.0.0.0/9", "10.128.0.0/9", "10.1.0.0/16"], ["10.1.0.0/16"]]
    assert find_avoiding_routes(routes, lambda met: None) is None


def test_each_overlapping_route_gets_one_warning() -> None:
    subnets = {
        "10.1.0.0/16": "network a",
        "10.1.2.0/24": "network b",
        "10.1.3.0/24": "network c",
        "fd00::/64": "network d",
    }
    found = RouteConflicts(subnets)
    assert found.of(("10.9.0.0/24", "10.0.0.0/24", "fd00:0:0:1::/64", "::/1")) == []
    (said,) = found.of(("10.1.2.0/24", "10.9.0.0/24"))
    assert said.startswith("10.1.2.0/24, which this host has a route to, overlaps 10.1.0.0/16")
    assert "network a and 1 more" in said
    (said,) = found.of(("10.1.200.0/24", "172.16.0.0/16"))
    assert "overlaps 10.1.0.0/16 of network a:" in said
    assert len(found.of(("10.1.0.0/20", "fd00::/48"))) == 2
    assert RouteConflicts({}).of(("10.1.2.0/24",)) == []
