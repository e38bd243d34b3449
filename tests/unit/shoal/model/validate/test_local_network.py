"""Validation of host-local network specs."""

from typing import Any

import msgspec
import pytest

from shoal.model.errors import ClusterError, InvalidArgument, Unimplemented
from shoal.model.formats.json_names import fold_keys
from shoal.model.spec.network import ENABLE_IPV6, NetworkSpec, with_ipv6_option
from shoal.model.validate.local_network import (
    ICC,
    MASQUERADE,
    bool_option,
    check_local_network,
    local_warnings,
)

SUBNET = {"Config": [{"Subnet": "10.1.0.0/24"}]}
TWO = {"Config": [{"Subnet": "10.1.0.0/24"}, {"Subnet": "10.2.0.0/24"}]}
BRIDGE = "com.docker.network.bridge."


def spec(**more: Any) -> NetworkSpec:
    body = {"Name": "red", "Driver": "bridge"} | more
    return msgspec.convert(fold_keys(body, NetworkSpec), NetworkSpec)


@pytest.mark.parametrize(
    "more",
    [
        {"Driver": ""},
        {"Options": {ICC: "false", MASQUERADE: "0", "com.docker.network.driver.mtu": "1400"}},
        {"Options": {"com.docker.network.driver.mtu": "0"}},
        {"Options": {f"{BRIDGE}default_bridge": "false"}},
        {"EnableIPv6": True, "Internal": True, "Attachable": True},
        {
            "Options": {
                f"{BRIDGE}gateway_mode_ipv4": "nat",
                "com.docker.network.host_ipv4": "1.1.1.1",
            }
        },
        {"Options": {"com.docker.network.host_ipv6": "fd00::1", ENABLE_IPV6: "true"}},
        {"IPAM": {"Config": [{"Subnet": "fd00::/64"}]}},
        {"Driver": "macvlan", "IPAM": SUBNET, "Options": {"parent": "eth0"}},
        {"Driver": "macvlan", "Options": {"parent": "eth0.50", "team": "blue"}},
        {"Driver": "macvlan"},
        {"Driver": "ipvlan", "IPAM": TWO, "Options": {"parent": "eth0", "ipvlan_mode": "l3"}},
        {
            "Driver": "ipvlan",
            "IPAM": SUBNET,
            "Options": {"parent": "eth0", "ipvlan_mode": "l2", "ipvlan_flag": "private"},
        },
    ],
)
def test_valid_local_networks_are_accepted(more: dict[str, Any]) -> None:
    check_local_network(spec(**more))


@pytest.mark.parametrize(
    ("more", "field"),
    [
        ({"Name": ""}, "Name"),
        ({"Name": "  "}, "Name"),
        (
            {"Options": {"com.docker.network.bridge.name": "much-too-long-a-name"}},
            "Options.com.docker.network.bridge.name",
        ),
        (
            {"Options": {"com.docker.network.bridge.name": 'a" accept'}},
            "Options.com.docker.network.bridge.name",
        ),
        (
            {"Options": {"com.docker.network.bridge.host_binding_ipv4": "x"}},
            "Options.com.docker.network.bridge.host_binding_ipv4",
        ),
        (
            {"Options": {"com.docker.network.container_iface_prefix": "1"}},
            "Options.com.docker.network.container_iface_prefix",
        ),
        ({"Scope": "planet"}, "Scope"),
        ({"Labels": {" ": "x"}}, "Labels"),
        ({"Options": {ICC: "maybe"}}, f"Options.{ICC}"),
        (
            {"Options": {"com.docker.network.other": "x"}},
            "Options.com.docker.network.other",
        ),
        ({"IPAM": {"Config": [{"Subnet": "10.1.1.1/24"}]}}, "IPAM.Config[0].Subnet"),
        (
            {"Options": {f"{BRIDGE}gateway_mode_ipv6": "x"}},
            f"Options.{BRIDGE}gateway_mode_ipv6",
        ),
        (
            {"Options": {"com.docker.network.host_ipv4": "fd00::1"}},
            "Options.com.docker.network.host_ipv4",
        ),
        ({"Driver": "macvlan", "Options": {"parent": "lo"}}, "Options.parent"),
        ({"IPAM": TWO}, "IPAM.Config[1].Subnet"),
        ({"Driver": "macvlan", "IPAM": TWO}, "IPAM.Config[1].Subnet"),
        (
            {
                "Driver": "macvlan",
                "IPAM": {"Config": [{"Subnet": "10.1.0.0/24"}, {"Subnet": "10.1.0.0/16"}]},
                "Options": {"parent": "eth0"},
            },
            "IPAM.Config[1].Subnet",
        ),
        (
            {
                "Driver": "macvlan",
                "IPAM": SUBNET,
                "Options": {"parent": "eth0", "macvlan_mode": "x"},
            },
            "Options.macvlan_mode",
        ),
    ],
)
def test_invalid_spec_error_names_the_field(more: dict[str, Any], field: str) -> None:
    with pytest.raises(InvalidArgument) as refused:
        check_local_network(spec(**more))
    assert refused.value.field == field
    assert field in str(refused.value)
    assert "rpc error" not in str(refused.value)


@pytest.mark.parametrize(
    ("more", "sentence"),
    [
        ({"EnableIPv4": False}, "EnableIPv4"),
        ({"Options": {"com.docker.network.enable_ipv4": "false"}}, "EnableIPv4"),
        ({"Options": {f"{BRIDGE}gateway_mode_ipv4": "routed"}}, "only nat"),
        ({"Options": {f"{BRIDGE}inhibit_ipv4": "true"}}, "inhibit_ipv4 is not supported"),
    ],
)
def test_unsupported_options_are_unimplemented(more: dict[str, Any], sentence: str) -> None:
    with pytest.raises(Unimplemented, match=sentence):
        check_local_network(spec(**more))


def test_unknown_drivers_and_predefined_names_are_refused() -> None:
    for more in ({"Driver": "weave"}, {"Name": "docker_gwbridge"}):
        with pytest.raises(ClusterError):
            check_local_network(spec(**more))


def test_boolean_option_falls_back_to_its_default() -> None:
    assert bool_option({}, ICC, default=True)
    assert not bool_option({ICC: "false"}, ICC, default=True)


def test_unknown_options_are_accepted_with_a_warning() -> None:
    asked = spec(Options={"team": "blue", ICC: "false"})
    check_local_network(asked)
    assert local_warnings(asked) == ("Options.team has no effect on bridge networks",)
    assert local_warnings(spec(Driver="macvlan", IPAM=SUBNET)) == ()
    other = spec(Driver="ipvlan", Options={"parent": "eth0", "ipvlan_mode": "l3", "x": "y"})
    assert local_warnings(other) == ("Options.x has no effect on ipvlan networks",)


def test_ipv6_subnet_without_enable_ipv6_gets_a_warning() -> None:
    six = {"Config": [{"Subnet": "fd00::/64"}]}
    (said,) = local_warnings(spec(IPAM=six))
    assert said.startswith("IPAM.Config[0].Subnet fd00::/64 has no effect")
    assert local_warnings(spec(IPAM=six, EnableIPv6=True)) == ()
    assert with_ipv6_option(spec(Options={ENABLE_IPV6: "true"})).enable_ipv6
