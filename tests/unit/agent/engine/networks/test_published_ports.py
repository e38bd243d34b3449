"""Converting Docker's port maps to port bindings and back."""

from typing import Any

import msgspec
import pytest

from agent.engine.networks import published_ports
from agent.network.desired_state import Endpoint, PortBinding
from shoal.model.container import ContainerConfig, HostConfig
from shoal.model.container import PortBinding as Asked
from shoal.model.errors import InvalidArgument


def wanted(**bindings: str) -> tuple[PortBinding, ...]:
    """`p80="8080"` publishes container port 80 on 8080."""
    asked: dict[str, Any] = {
        f"{key[1:]}/tcp": (Asked(host_port=text),) for key, text in bindings.items()
    }
    return published_ports.port_bindings(ContainerConfig(), HostConfig(port_bindings=asked))


@pytest.mark.parametrize(
    ("text", "first", "last"),
    [
        ("", 0, 0),
        ("0", 0, 0),
        ("8080", 8080, 0),
        ("8000-8010", 8000, 8010),
        ("8000-8000", 8000, 0),
        ("65535", 65535, 0),
    ],
)
def test_host_port_can_be_number_range_or_empty(text: str, first: int, last: int) -> None:
    (found,) = wanted(p80=text)
    assert (found.host_port, found.last_host_port) == (first, last)
    assert found.container_port == 80


@pytest.mark.parametrize(
    "text", ["x", "65536", "8010-8000", "8000-", "-8000", "0-5", "8000-70000", "1-2-3", " 80"]
)
def test_invalid_host_port_is_rejected(text: str) -> None:
    with pytest.raises(InvalidArgument, match="invalid port specification"):
        wanted(p80=text)


def test_wildcard_binding_is_shown_for_ipv4_and_ipv6() -> None:
    bound = (
        PortBinding(container_port=80, host_port=8080),
        PortBinding(container_port=80, host_port=8081, host_ip="127.0.0.1"),
    )
    config = ContainerConfig(exposed_ports={"81/tcp": {}})
    endpoint = Endpoint(container="c", ports=bound)
    assert published_ports.ports_by_key(config, endpoint) == {
        "81/tcp": None,
        "80/tcp": [
            {"HostIp": "0.0.0.0", "HostPort": "8080"},
            {"HostIp": "::", "HostPort": "8080"},
            {"HostIp": "127.0.0.1", "HostPort": "8081"},
        ],
    }


def test_network_sets_default_host_ip_of_bindings() -> None:
    asked = {"80/tcp": (Asked(host_port="1"), Asked(host_port="2", host_ip="127.0.0.1"))}
    found = published_ports.port_bindings(
        ContainerConfig(), HostConfig(port_bindings=asked), "192.0.2.1"
    )
    assert [binding.host_ip for binding in found] == ["192.0.2.1", "127.0.0.1"]


def test_exposed_ranges_are_expanded_and_protocols_lowercased() -> None:
    exposed = published_ports.single_ports({"80-81": {}, "53/UDP": {}, "0/tcp": {}})
    assert list(exposed) == ["80/tcp", "81/tcp", "53/udp"]
    host = HostConfig(publish_all_ports=True, port_bindings={"53/UDP": (Asked(),)})
    bound = published_ports.port_bindings(ContainerConfig(exposed_ports=exposed), host)
    assert [binding.container_port for binding in bound] == [53, 80, 81]
    assert len(published_ports.single_ports({"1-65535": {}, "1-65535/udp": {}})) == 2 * 65535
    for wrong in ({"81-80"}, {"80-x"}, {"1-60000", "2-60000", "3-60000", "4-60000"}):
        with pytest.raises(InvalidArgument, match="invalid port specification"):
            published_ports.single_ports({key: {} for key in wrong})


@pytest.mark.parametrize(
    ("address", "is_new", "families"),
    [("", True, (4, 6)), ("0.0.0.0", True, (4,)), ("0.0.0.0", False, (4, 6))],
)
def test_named_ipv4_wildcard_leaves_out_ipv6_in_a_new_container(
    address: str, is_new: bool, families: tuple[int, ...]
) -> None:
    asked = {"PortBindings": {"80/tcp": [{"HostIp": address, "HostPort": "8080"}]}}
    host = msgspec.convert(asked, HostConfig)
    (binding,) = published_ports.port_bindings(
        ContainerConfig(), host, limits_ipv4_ports=is_new
    )
    assert binding.families == families
