"""Which addresses of a mesh's hosts are offered to visitors and to administrators."""

import pytest

from shoal.model.mesh import MeshPeer
from shoal.model.nodes.public_addresses import (
    addresses_to_check,
    contact_address,
    public_addresses,
)

HOST = "10.63.0.2"


def peer(own="", given="", seen="", address=HOST):
    def endpoints(text):
        return tuple(
            word if "]:" in word or word.count(":") == 1 else f"{word}:51822"
            for word in text.split()
        )

    return MeshPeer(
        address=address,
        public_key=address,
        own_addresses=tuple(own.split()),
        given_endpoints=endpoints(given),
        seen_endpoints=endpoints(seen),
    )


SERVER = peer("198.51.100.1", "198.51.100.1", "198.51.100.1", "10.63.0.1")
ON_LAN = peer("10.77.0.1", "", "10.77.0.1", "10.63.0.1")
HOME = peer("192.168.1.5 2001:db8:5::5", "192.168.1.5", "203.0.113.9")
HOME_WITH_SSH = peer("192.168.1.5", "203.0.113.9", "203.0.113.9")
CLOUD = peer("172.31.0.4", "203.0.113.4", "203.0.113.4 172.31.0.4")


@pytest.mark.parametrize(
    ("host", "expected"),
    [
        (peer("10.0.0.2 203.0.113.2", "10.0.0.2"), "203.0.113.2"),
        (peer("2001:db8::2 2001:db8::3 203.0.113.2"), "203.0.113.2 2001:db8::2"),
        (peer("203.0.113.2 203.0.113.3", "203.0.113.3"), "203.0.113.3"),
        (CLOUD, "203.0.113.4"),
        (peer("172.31.0.4", "a.example.com", "203.0.113.4"), "203.0.113.4"),
        (peer("2001:db8::2"), "2001:db8::2"),
        (peer("100.64.3.3 2001:db8::2", "[2001:DB8:0::2]"), "2001:db8::2"),
        (HOME, ""),
        (HOME_WITH_SSH, ""),
        (peer("192.168.1.5 2001:db8:5::5", "[2001:db8:5::5]"), ""),
        (peer("10.0.0.5", "203.0.113.9", "203.0.113.9:40000"), ""),
        (peer("10.0.0.5", "", "203.0.113.9"), ""),
        (peer("fe80::1 127.0.0.1 169.254.1.1 nonsense", "127.0.0.1"), ""),
    ],
)
def test_public_addresses_are_estimated_without_a_check(host, expected):
    assert public_addresses([SERVER, host]) == {
        SERVER.address: ("198.51.100.1",),
        HOST: tuple(expected.split()),
    }


@pytest.mark.parametrize(
    ("host", "expected"),
    [
        (peer("10.77.0.2 172.20.0.1", "", "10.77.0.2"), "10.77.0.2"),
        (peer("192.168.1.5 2001:db8:5::5", "192.168.1.5"), "192.168.1.5"),
        (peer("192.168.1.5", "192.168.1.5", "10.77.0.102 192.168.1.5"), ""),
        (peer("192.168.1.5", "10.77.0.102", "10.77.0.102"), "10.77.0.102"),
        (peer("192.168.1.5"), ""),
    ],
)
def test_private_cluster_offers_the_addresses_of_its_own_network(host, expected):
    assert public_addresses([ON_LAN, host]) == {
        ON_LAN.address: ("10.77.0.1",),
        HOST: tuple(expected.split()),
    }


def test_only_host_offers_its_private_address():
    assert public_addresses([peer("192.168.1.5")]) == {HOST: ("192.168.1.5",)}


@pytest.mark.parametrize(
    ("host", "checks", "expected"),
    [
        (HOME, {"203.0.113.9": True, "2001:db8:5::5": False}, ("203.0.113.9",)),
        (CLOUD, {"203.0.113.4": False, "172.31.0.4": True}, ()),
        (peer("203.0.113.2 2001:db8::2"), {"2001:db8::2": False}, ("203.0.113.2",)),
        (peer("203.0.113.2 203.0.113.3"), {"203.0.113.3": True}, ("203.0.113.3",)),
        (HOME, {"203.0.113.77": True}, ()),
    ],
)
def test_check_overrules_the_estimate(host, checks, expected):
    assert public_addresses([SERVER, host], {HOST: checks})[HOST] == expected


def test_former_outer_address_on_a_private_network_is_checked_again():
    moved = peer("192.168.77.2", "10.77.0.2", "10.77.0.3")
    assert addresses_to_check(moved, ON_LAN) == ("10.77.0.2", "10.77.0.3")


def test_strangers_and_neighbours_are_not_checked():
    assert addresses_to_check(HOME, peer("2001:db8::1")) == ("203.0.113.9", "2001:db8:5::5")
    assert addresses_to_check(HOME, SERVER) == ("203.0.113.9",)
    assert addresses_to_check(HOME, peer("2001:db8:5::6")) == ("203.0.113.9",)
    assert addresses_to_check(SERVER, SERVER) == ()


@pytest.mark.parametrize(
    ("host", "public", "expected"),
    [
        (HOME, (), "192.168.1.5"),
        (HOME_WITH_SSH, (), "203.0.113.9"),
        (peer("10.0.0.5", "pi.example.com"), (), "pi.example.com"),
        (peer("192.168.1.5", "127.0.0.1"), (), "192.168.1.5"),
        (peer("", "[2001:db8::2]"), ("203.0.113.2", "2001:db8::2"), "2001:db8::2"),
        (peer(), (), HOST),
    ],
)
def test_contact_address_exists_without_a_public_one(host, public, expected):
    assert contact_address(host, public) == expected
