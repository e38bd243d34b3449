"""Subnets of a user's network: as asked, or free ones, always the same ones."""

from typing import Any

import msgspec
import pytest

from agent.engine.networks.subnets import choose_pools
from agent.network.local_networks import Pool
from shoal.model.errors import PermissionDenied, ResourceExhausted
from shoal.model.formats.json_names import fold_keys
from shoal.model.spec.network import NetworkSpec


def spec(*subnets: str, **more: Any) -> NetworkSpec:
    config = [{"Subnet": each} for each in subnets]
    body = {"Name": "red", "IPAM": {"Config": config}} | more
    return msgspec.convert(fold_keys(body, NetworkSpec), NetworkSpec)


def test_the_first_free_subnet_is_taken() -> None:
    (pool,) = choose_pools(spec(), "red", ["172.17.0.0/16"], ["172.18.5.0/24", "10.0.0.0/8"])
    assert pool == Pool(subnet="172.19.0.0/16", gateway="172.19.0.1")


def test_after_the_large_ones_come_small_ones_and_then_a_sentence() -> None:
    large = ["172.16.0.0/12"]
    assert choose_pools(spec(), "red", large, [])[0].subnet == "192.168.0.0/20"
    with pytest.raises(ResourceExhausted, match="--subnet"):
        choose_pools(spec(), "red", [*large, "192.168.0.0/16"], [])


def test_what_the_host_routes_is_kept_clear_of_as_far_as_there_is_room() -> None:
    of_a_company = ["172.16.0.0/12", "192.168.0.0/16"]
    assert choose_pools(spec(), "red", [], of_a_company)[0].subnet == "172.17.0.0/16"
    lan = [*of_a_company, "172.17.9.0/24"]
    assert choose_pools(spec(), "red", [], lan)[0].subnet == "172.18.0.0/16"


def test_ipv6_follows_from_the_name() -> None:
    first = choose_pools(spec(EnableIPv6=True), "red", [], [])
    assert [each.network.version for each in first] == [4, 6]
    assert first[1].network.is_private
    assert first == choose_pools(spec(EnableIPv6=True), "red", [], [])
    assert first[1] != choose_pools(spec(EnableIPv6=True), "blue", [], [])[1]


def test_what_is_asked_for_is_kept_and_reserved_addresses_are_nobodys() -> None:
    config = {
        "Subnet": "10.5.0.0/24",
        "IPRange": "10.5.0.128/25",
        "AuxiliaryAddresses": {"router": "10.5.0.1"},
    }
    (pool,) = choose_pools(spec(IPAM={"Config": [config]}), "red", [], [])
    assert pool == Pool(
        subnet="10.5.0.0/24",
        gateway="10.5.0.2",
        within="10.5.0.128/25",
        reserved=("10.5.0.1",),
    )


def test_a_subnet_of_another_network_is_refused() -> None:
    with pytest.raises(PermissionDenied, match=r"Pool overlaps.*10\.5\.0\.0/24"):
        choose_pools(spec("10.5.0.0/24"), "red", ["10.5.0.0/16"], [])


def test_who_asks_for_a_subnet_gets_it_where_the_host_has_a_route() -> None:
    made = choose_pools(spec("10.5.0.0/24"), "red", [], ["10.5.0.0/24"])
    assert made[0].subnet == "10.5.0.0/24"
