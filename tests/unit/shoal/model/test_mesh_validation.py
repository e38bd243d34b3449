"""The mesh's subnet, and what managers accept as keys, endpoints, reports and topologies."""

import pytest
from msgspec.structs import replace

from shoal.model.errors import InvalidArgument
from shoal.model.mesh import MeshReport, MeshTopology, SeenEndpoint
from shoal.model.mesh_addresses import choose_subnet, free_address
from shoal.model.validate.mesh import (
    MAX_OWN_ADDRESSES,
    canonical_candidate,
    canonical_endpoint,
    check_topology,
    usable_report,
)
from tests.unit.manager.nodes.mesh.meshed import SUBNET, candidate, key_of

PEER = candidate("a").as_peer("10.31.192.1")


def test_subnet_moves_to_the_next_pool_and_finally_overlaps_only_the_widest_route() -> None:
    assert choose_subnet(["10.0.0.0/9"]) == "10.191.192.0/22"
    everything = ["10.0.0.0/9", "10.128.0.0/10", "172.16.0.0/16", "10.31.192.0/24"]
    assert choose_subnet(everything) == "10.31.196.0/22"


def test_free_address_fills_gaps_and_is_none_in_a_full_subnet() -> None:
    assert free_address("10.0.0.0/30", {"10.0.0.2"}) == "10.0.0.1"
    assert free_address("10.0.0.0/30", {"10.0.0.1", "10.0.0.2"}) is None


@pytest.mark.parametrize(
    "text",
    [
        *("", "a b", "a\nb", "a;b", "-a", "a:", "a:0", "a:65536", "a:٣", "[a]:1", "1.2.3"),
        *("0.0.0.0", "127.0.0.1", "224.0.0.1", "fe80::1%eth0", "http://a", "a" * 64),
    ],
)
def test_endpoint_that_no_host_could_have_is_rejected(text: str) -> None:
    with pytest.raises(InvalidArgument):
        canonical_endpoint(text)


@pytest.mark.parametrize(
    "changes",
    [
        {"public_key": key_of("a") + "\n"},
        {"public_key": key_of("a")[:-2] + "B="},
        {"name": ""},
        {"name": "a\x1b[2J"},
        {"options": candidate("a", *(f"h{number}" for number in range(9))).options},
    ],
)
def test_invalid_candidate_is_rejected(changes: dict) -> None:
    with pytest.raises(InvalidArgument):
        canonical_candidate(replace(candidate("a"), **changes))


def test_report_is_reduced_to_its_valid_and_bounded_part() -> None:
    seen = {
        "10.31.192.2": "192.0.2.2:1",
        "10.31.192.3": "10.31.192.1:52003",
        "10.31.192.4": "name.example.com:1",
        "10.31.192.5": "192.0.2.5:1\nmore",
        "192.0.2.6": "192.0.2.6:1",
    }
    report = MeshReport(
        own_addresses=("x", "10.31.192.9", "::1", *(f"192.0.2.{n}" for n in range(1, 99))),
        seen=tuple(SeenEndpoint(peer=peer, endpoint=text) for peer, text in seen.items()) * 500,
    )
    usable = usable_report(report, SUBNET)
    assert usable.seen == (SeenEndpoint(peer="10.31.192.2", endpoint="192.0.2.2:1"),)
    assert usable.own_addresses == tuple(f"192.0.2.{n + 1}" for n in range(MAX_OWN_ADDRESSES))


@pytest.mark.parametrize(
    "changes",
    [
        {"subnet": "0.0.0.0/0"},
        {"subnet": "10.31.192.1/22"},
        {"subnet": "fd00::/120"},
        {"peers": (PEER, replace(PEER, address="10.31.192.2"))},
        {"peers": (PEER, replace(PEER, public_key=key_of("b")))},
        {"peers": (replace(PEER, address="10.0.0.1"),)},
        {"peers": (replace(PEER, seen_endpoints=("a }",)),)},
        {"peers": (replace(PEER, own_addresses=("127.0.0.1",)),)},
    ],
)
def test_invalid_topology_is_rejected(changes: dict) -> None:
    valid = MeshTopology(subnet=SUBNET, peers=(PEER,))
    check_topology(valid)
    with pytest.raises(InvalidArgument):
        check_topology(replace(valid, **changes))
