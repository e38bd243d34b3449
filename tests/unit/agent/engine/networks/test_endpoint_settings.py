"""A container's requested networks, and conflicting endpoint settings."""

from typing import Any

import pytest

from agent.engine.networks.endpoint_settings import (
    check_settings,
    check_shared_network,
    needs_gateway,
    network_kind_of,
    requested_addresses,
    requested_networks,
    sysctls,
)
from agent.engine.records import JoinedNetwork, NetworkKind
from shoal.common.engine_http.body import convert
from shoal.model.container import (
    ContainerConfig,
    ContainerCreate,
    EndpointIPAMConfig,
    EndpointSettings,
    HostConfig,
    NetworkingConfig,
)
from shoal.model.errors import ClusterError, InvalidArgument

PLAIN = EndpointSettings()
SYSCTLS = "com.docker.network.endpoint.sysctls"
ALIASED = EndpointSettings(aliases=("a",))


def asked(mode: str, *names: str, mac: str = "") -> dict[str, EndpointSettings]:
    host, config = HostConfig(network_mode=mode), ContainerConfig(mac_address=mac)
    networking = NetworkingConfig(endpoints_config=dict.fromkeys(names, ALIASED))
    return dict(requested_networks(network_kind_of(host, config), host, config, networking))


@pytest.mark.parametrize(
    ("mode", "kind"),
    [
        ("default", "joined"),
        ("bridge", "joined"),
        ("red", "joined"),
        ("host", "host"),
        ("none", "none"),
        ("container:x", "container"),
    ],
)
def test_network_mode_determines_network_kind(mode: str, kind: NetworkKind) -> None:
    assert network_kind_of(HostConfig(network_mode=mode), ContainerConfig()) == kind
    without = ContainerConfig(network_disabled=True)
    assert network_kind_of(HostConfig(network_mode=mode), without) == "none"


def test_network_of_mode_comes_first_with_its_settings() -> None:
    assert asked("bridge") == {"bridge": PLAIN}
    assert asked("default", "default") == {"bridge": ALIASED}
    assert list(asked("red", "blue", "red")) == ["red", "blue"]
    assert asked("default", "blue") == {"blue": ALIASED}  # not also on `bridge`
    assert asked("red", "red", mac="02:00:00:00:00:01")["red"] == EndpointSettings(
        aliases=("a",), mac_address="02:00:00:00:00:01"
    )


@pytest.mark.parametrize("mode", ["host", "none", "container:x"])
def test_host_none_and_container_modes_reject_networks(mode: str) -> None:
    assert asked(mode) == {}
    with pytest.raises(InvalidArgument, match="cannot be connected"):
        asked(mode, "red")


@pytest.mark.parametrize(
    ("name", "settings", "message"),
    [
        ("bridge", ALIASED, "only for containers in user defined networks"),
        ("red", EndpointSettings(links=("x:y:z",)), "bad format for links: x:y:z"),
        ("bridge", EndpointSettings(links=("x:y",)), "must be set at container creation"),
        (
            "red",
            EndpointSettings(driver_opts={"com.docker.network.endpoint.expose": "b"}),
            "DriverOpts",
        ),
        (
            "red",
            EndpointSettings(driver_opts={"com.docker.network.endpoint.ifname": "a/b"}),
            "not a valid interface name",
        ),
        (
            "red",
            EndpointSettings(driver_opts={SYSCTLS: "net.ipv4.conf.eth0.forwarding=1"}),
            "unrecognised network interface sysctl",
        ),
        ("red", EndpointSettings(ipam_config=EndpointIPAMConfig(ipv4_address="::1")), "IPv4"),
        ("red", EndpointSettings(ipam_config=EndpointIPAMConfig(ipv6_address="x")), "IPv6"),
        (
            "bridge",
            EndpointSettings(ipam_config=EndpointIPAMConfig(ipv4_address="10.0.0.1")),
            "user defined networks only",
        ),
    ],
)
def test_invalid_or_unsupported_endpoint_settings_are_rejected(
    name: str, settings: EndpointSettings, message: str
) -> None:
    with pytest.raises(ClusterError, match=message):
        check_settings(name, settings)


def test_interface_sysctls_are_parsed_from_driver_options() -> None:
    asked = "net.ipv4.conf.IFNAME.forwarding=1,net.ipv6.conf.ifname.accept_ra=2"
    assert sysctls(EndpointSettings(driver_opts={SYSCTLS: asked})) == (
        "net.ipv4.conf.IFNAME.forwarding=1",
        "net.ipv6.conf.IFNAME.accept_ra=2",
    )


def test_gateway_network_is_needed_without_other_default_route() -> None:
    wide = JoinedNetwork(network="w", name="wide", in_cluster=True)
    inner = JoinedNetwork(network="i", name="inner", in_cluster=True, internal=True)
    own = JoinedNetwork(network="red", name="red")
    assert needs_gateway([wide], ["bridge", "red"])
    assert needs_gateway([wide, own], ["bridge"])
    assert not needs_gateway([wide, own], ["bridge", "red"])
    assert not needs_gateway([inner], ["bridge"])


def test_requested_addresses_include_ipv4_and_ipv6() -> None:
    both = EndpointIPAMConfig(ipv4_address="10.0.0.1", ipv6_address="fd00::1")
    assert requested_addresses(EndpointSettings(ipam_config=both)) == ("10.0.0.1", "fd00::1")
    assert requested_addresses(PLAIN) == ()


@pytest.mark.parametrize(
    ("said", "message"),
    [
        ({"Hostname": "a"}, "conflicting options: hostname and the network mode"),
        ({"MacAddress": "02:42:00:00:00:01"}, "mac-address and the network mode"),
        ({"ExposedPorts": {"80/tcp": {}}}, "port exposing and the container type network mode"),
        ({"Host": {"Dns": ["192.0.2.1"]}}, "dns and the network mode"),
        (
            {"Host": {"ExtraHosts": ["a:192.0.2.1"]}},
            "custom host-to-IP mapping and the network",
        ),
        (
            {"Host": {"PortBindings": {"80/tcp": [{}]}}},
            "port publishing and the container type",
        ),
        ({"Host": {"PublishAllPorts": True}}, "port publishing and the container type"),
        ({"Host": {"NetworkMode": "container:"}}, "invalid container format"),
    ],
)
def test_container_network_mode_rejects_own_network_options(
    said: dict[str, Any], message: str
) -> None:
    host = {"NetworkMode": "container:x", **said.get("Host", {})}
    rest = {key: value for key, value in said.items() if key != "Host"}
    wrong = convert({"Image": "a", "HostConfig": host, **rest}, ContainerCreate)
    with pytest.raises(InvalidArgument, match=message):
        check_shared_network(wrong)
    fine = convert(
        {"Image": "a", "HostConfig": {**host, "NetworkMode": "red"}, **rest}, ContainerCreate
    )
    check_shared_network(fine)
