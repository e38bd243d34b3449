"""Which IP addresses remain on an allow list when other nodes can forward visitors."""

import pytest

from agent.ingress.forwarded_visitors import (
    forwarding_ranges,
    middleware_without,
    router_without,
)
from shoal.model.assignment import MeshPart, Peer
from shoal.model.ingress.front_proxies import is_within

SUBNETS = ("10.128.0.0/22", "10.128.8.0/22", "10.128.12.0/22")
MESH = MeshPart(
    subnet="10.128.4.0/22",
    prefix6="fd00:1::/96",
    peers=tuple(Peer(node_id=text, address="192.0.2.1", subnet=text) for text in SUBNETS),
)
FORWARDERS = forwarding_ranges(MESH)


def allowed(**strategy: object) -> list[str]:
    options = {"sourceRange": ["10.0.0.0/8", "fc00::/7"], "ipStrategy": strategy}
    changed = middleware_without(FORWARDERS, {"ipAllowList": options})
    return changed["ipAllowList"]["sourceRange"]


@pytest.mark.parametrize("address", ["10.128.0.1", "10.128.15.255", "fd00:1::a80:801"])
def test_other_nodes_are_not_allowed(address: str) -> None:
    assert not is_within(address, allowed())


@pytest.mark.parametrize(
    "address",
    ["10.0.0.0", "10.128.4.1", "10.128.16.0", "10.255.255.255", "fd00:1::a80:401", "fd00:2::1"],
)
def test_own_subnet_and_real_clients_stay_allowed(address: str) -> None:
    assert is_within(address, allowed())


def test_list_that_compares_ipv6_subnets_refuses_the_clusters_subnet() -> None:
    assert not is_within("fd00:1::", allowed(ipv6Subnet=64))
    assert is_within("fd00:1:0:1::", allowed(ipv6Subnet=64))


def test_list_that_reads_a_proxys_header_is_unchanged() -> None:
    assert allowed(depth=1) == ["10.0.0.0/8", "fc00::/7"]


@pytest.mark.parametrize(
    "rule", ["ClientIP(`192.0.2.7`)", "ClientIP(`office`)", "Header(`X`, `ClientIP(`)"]
)
def test_rule_that_matches_no_node_is_unchanged(rule: str) -> None:
    assert router_without(FORWARDERS, {"rule": rule}) == {"rule": rule}


def test_wide_list_does_not_admit_a_hidden_client() -> None:
    wide = {"ipAllowList": {"sourceRange": ["192.0.0.0/8"]}}
    ranges = middleware_without(FORWARDERS, wide)["ipAllowList"]["sourceRange"]
    assert not is_within("192.88.99.200", ranges)
    assert is_within("192.168.1.1", ranges)
