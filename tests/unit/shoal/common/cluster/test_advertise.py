"""How a host chooses the IP address to advertise."""

import re
from pathlib import Path

import pytest

from shoal.common.cluster.advertise import (
    RequestedAddresses,
    choose_addresses,
    forget_addresses,
    with_advertised_addresses,
)
from shoal.common.cluster.host_addresses import Interface, only_address, parse_interfaces
from shoal.common.host.config import HostConfig
from shoal.model.errors import InvalidArgument

ONE = Interface("eth0", ("192.0.2.10",))
OTHER = Interface("eth1", ("198.51.100.10",))


def test_the_only_address_is_taken() -> None:
    assert only_address([ONE]) == "192.0.2.10"


@pytest.mark.parametrize(
    ("found", "sentence"),
    [
        (
            [ONE, OTHER],
            (
                "multiple addresses on different interfaces (192.0.2.10 on eth0 and "
                "198.51.100.10 on eth1)"
            ),
        ),
        (
            [Interface("eth0", ("192.0.2.10", "192.0.2.11"))],
            "multiple addresses on interface eth0 (192.0.2.10 and 192.0.2.11)",
        ),
        ([], "could not find the system's IP address"),
    ],
)
def test_ambiguous_or_missing_address_requires_advertise_addr(
    found: list[Interface], sentence: str
) -> None:
    with pytest.raises(InvalidArgument) as refused:
        only_address(found)
    assert sentence in str(refused.value)
    assert refused.value.field == "AdvertiseAddr"


LISTED = b"""[{},
 {"ifname": "eth0", "addr_info": [
   {"family": "inet6", "local": "2001:db8::1"}, {"family": "inet", "local": "192.0.2.10"}]},
 {"ifname": "eth1", "addr_info": [
   {"family": "inet6", "local": "2001:db8:1::2", "temporary": true},
   {"family": "inet6", "local": "2001:db8:1::1"}, {}]},
 {"ifname": "eth2", "addr_info": []},
 {"ifname": "docker0", "addr_info": [{"family": "inet", "local": "172.17.0.1"}]},
 {"ifname": "shoal-l", "addr_info": [{"family": "inet", "local": "172.31.0.1"}]}]"""


def test_interfaces_exclude_bridges_and_temporary_addresses() -> None:
    assert parse_interfaces(LISTED, "shoal") == [ONE, Interface("eth1", ("2001:db8:1::1",))]
    assert parse_interfaces(b"", "shoal") == []


def chosen(path: Path, **wanted: str) -> HostConfig:
    return choose_addresses(
        HostConfig(state=str(path), address="127.0.0.1"), RequestedAddresses(**wanted)
    )


@pytest.mark.parametrize("listen", ["", "0.0.0.0:2377", "0.0.0.0", "127.0.0.1"])
def test_default_listen_port_maps_to_the_configured_port(tmp_path: Path, listen: str) -> None:
    host = HostConfig(state=str(tmp_path), address="127.0.0.1", port=3377, join_port=3390)
    config = choose_addresses(host, RequestedAddresses(listen=listen))
    assert (config.port, config.join_port) == (3377, 3390)
    assert config.listen_address == ("127.0.0.1" if "127" in listen else "")
    assert with_advertised_addresses(host) == config


def test_requested_port_persists_until_the_node_leaves(tmp_path: Path) -> None:
    host = HostConfig(state=str(tmp_path), address="192.0.2.10")
    config = choose_addresses(
        host, RequestedAddresses(listen="0.0.0.0:14002", advertise="127.0.0.1:14002")
    )
    assert (config.address, config.port, config.join_port) == ("127.0.0.1", 14002, 14003)
    assert with_advertised_addresses(host) == config
    forget_addresses(host)
    assert with_advertised_addresses(host) == host


@pytest.mark.parametrize(
    ("wanted", "field", "sentence"),
    [
        ({"listen": "0.0.0.0:7946"}, "ListenAddr", "7946 is the host's agent_port"),
        ({"listen": "0.0.0.0:2383"}, "ListenAddr", "2384 is the host's etcd_port"),
        ({"listen": "0.0.0.0:65535"}, "ListenAddr", "65536 is none"),
        ({"listen": "0.0.0.0:x"}, "ListenAddr", "invalid listen address '0.0.0.0:x'"),
        ({"listen": "192.0.2.77"}, "ListenAddr", "192.0.2.77 is not an address of this host"),
        (
            {"listen": "127.0.0.2:5000", "advertise": "127.0.0.1"},
            "ListenAddr",
            "advertised (127.0.0.1) or on all addresses (0.0.0.0), not on 127.0.0.2 alone",
        ),
        (
            {"listen": "0.0.0.0:5000", "advertise": "127.0.0.1:6000"},
            "AdvertiseAddr",
            "serves on port 5000, not on 6000; another one is given by --listen-addr",
        ),
        (
            {"advertise": "0.0.0.0"},
            "AdvertiseAddr",
            "advertise address must be a non-zero IP address",
        ),
        (
            {"data_path": "0.0.0.0:2000"},
            "DataPathAddr",
            "data path address must be a non-zero IP",
        ),
    ],
)
def test_unusable_addresses_are_rejected(
    tmp_path: Path, wanted: dict[str, str], field: str, sentence: str
) -> None:
    with pytest.raises(InvalidArgument, match=re.escape(sentence)) as refused:
        chosen(tmp_path, **wanted)
    assert refused.value.field == field


PUBLIC = "203.0.113.9"


@pytest.mark.parametrize("data_path", ["", PUBLIC])
def test_public_address_behind_nat_is_advertised_but_never_bound(
    tmp_path: Path, data_path: str
) -> None:
    config = chosen(tmp_path, advertise=PUBLIC, data_path=data_path)
    assert (config.address, config.data_path) == (PUBLIC, PUBLIC)
    assert config.own_address == config.direct(config.data_path) == "127.0.0.1"
    assert config.direct(config.manager_address) == "127.0.0.1:2377"
    assert config.direct("203.0.113.90:2377") == "203.0.113.90:2377"


@pytest.mark.parametrize(
    "wanted",
    [
        {"advertise": PUBLIC, "manager": f"{PUBLIC}:2377"},
        {"advertise": "2001:db8::9"},
        {"advertise": "224.0.0.1"},
        {"data_path": PUBLIC},
    ],
)
def test_foreign_address_that_cannot_be_nat_is_refused(
    tmp_path: Path, wanted: dict[str, str]
) -> None:
    with pytest.raises(InvalidArgument, match="is not an address of this host"):
        chosen(tmp_path, **wanted)


def test_configured_ipv6_data_path_is_refused(tmp_path: Path) -> None:
    host = HostConfig(state=str(tmp_path), address="2001:db8::1")
    with pytest.raises(InvalidArgument, match="needs an IPv4 address"):
        choose_addresses(host, RequestedAddresses())
    assert not list(tmp_path.iterdir())
