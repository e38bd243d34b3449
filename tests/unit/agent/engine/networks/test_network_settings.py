"""A container's networks in `docker inspect` and `docker ps` filters."""

from msgspec.structs import replace

from agent.engine.networks.network_settings import (
    KnownNetworks,
    bridge_interface,
    names_and_ids,
    networks_json,
    shown_networks,
)
from agent.engine.records import JoinedNetwork, Record
from agent.network.desired_state import Attachment, Endpoint, Interface
from shoal.model.container import ContainerConfig
from tests.containers import make_record

ON_RED = Interface(
    network="red1",
    name="eth0",
    addresses=("10.0.1.3/24", "fd01::3/64"),
    mac="02:42:0a:00:01:03",
)
ON_MESH = Interface(
    network="mesh", name="eth1", addresses=("10.129.0.2/24",), gateways=("10.129.0.1",)
)
LOCAL = {"bridge": "b1", "host": "h1", "none": "n1"}


def record(*interfaces: Interface, running: bool = True) -> Record:
    attachments = tuple(
        Attachment(network=interface.network, aliases=("web",) if interface is ON_RED else ())
        for interface in interfaces
    )
    return make_record(
        name="web.1.t",
        config=ContainerConfig(image="demo", hostname="cccccccccccc"),
        status="running" if running else "exited",
        network="mesh",
        attachments=attachments,
        endpoint=Endpoint(container="c" * 64, interfaces=interfaces),
    )


def known(*, published: bool = False) -> KnownNetworks:
    return KnownNetworks(local=LOCAL, names={"red1": "red"}, published=published)


def test_a_tasks_networks_are_shown_by_name() -> None:
    shown = networks_json(record(ON_RED, ON_MESH), known())
    assert list(shown) == ["red"]
    assert shown["red"] | {"EndpointID": ""} == {
        "IPAMConfig": {"IPv4Address": "10.0.1.3", "IPv6Address": "fd01::3"},
        "Links": None,
        "Aliases": ["web"],
        "MacAddress": "02:42:0a:00:01:03",
        "DriverOpts": None,
        "GwPriority": 0,
        "NetworkID": "red1",
        "EndpointID": "",
        "Gateway": "",
        "IPAddress": "10.0.1.3",
        "IPPrefixLen": 24,
        "IPv6Gateway": "",
        "GlobalIPv6Address": "fd01::3",
        "GlobalIPv6PrefixLen": 64,
        "DNSNames": ["web.1.t", "web", "cccccccccccc"],
    }
    assert len(shown["red"]["EndpointID"]) == 64


def test_gateway_network_is_shown_as_ingress_or_bridge() -> None:
    assert list(networks_json(record(ON_RED, ON_MESH), known(published=True))) == [
        "red",
        "ingress",
    ]
    assert list(networks_json(record(ON_MESH), known(published=True))) == ["ingress"]
    assert list(networks_json(record(ON_MESH), known())) == ["bridge"]
    assert bridge_interface(record(ON_MESH), known()).ipv4 == "10.129.0.2"
    assert bridge_interface(record(ON_RED, ON_MESH), known()).ipv4 == ""


def test_manually_connected_network_of_task_is_shown() -> None:
    blue = JoinedNetwork(network="blue1", name="blue")
    on_blue = Interface(network="blue1", name="eth2", addresses=("172.18.0.2/16",))
    connected = replace(record(ON_RED, ON_MESH, on_blue), joined=(blue,))
    connected = replace(connected, attachments=connected.attachments[:2])
    shown = networks_json(connected, known())
    assert {name: network["IPAddress"] for name, network in shown.items()} == {
        "red": "10.0.1.3",
        "blue": "172.18.0.2",
    }
    alone = replace(connected, attachments=connected.attachments[1:])
    assert list(networks_json(alone, known())) == ["bridge", "blue"]


def test_stopped_container_has_networks_but_no_addresses() -> None:
    shown = networks_json(record(ON_RED, ON_MESH, running=False), known())
    assert (shown["red"]["IPAddress"], shown["red"]["EndpointID"]) == ("", "")


def test_network_filter_matches_names_and_ids() -> None:
    shown = shown_networks(record(ON_RED, ON_MESH), known(published=True))
    assert names_and_ids(shown) == ["red", "red1", "ingress"]
    assert names_and_ids(shown_networks(record(ON_MESH), known())) == ["bridge", "b1"]
