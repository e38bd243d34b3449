"""The endpoints that are tried for a peer."""

from agent.mesh.paths.candidates import direct_endpoints, relay_endpoints
from shoal.model.mesh import MeshPeer

SUBNET = "10.63.0.0/22"


def peer(number=2, **fields):
    return MeshPeer(address=f"10.63.0.{number}", public_key=str(number), **fields)


def test_order_is_lan_then_ipv6_then_ipv4_then_other_private_networks():
    other = peer(own_addresses=("172.20.0.2", "198.51.100.2", "2001:db8::2", "192.168.1.2"))
    assert direct_endpoints(other, SUBNET, ("192.168.1.1", "2001:db8::1"), {}) == (
        "192.168.1.2:51822",
        "[2001:db8::2]:51822",
        "198.51.100.2:51822",
        "172.20.0.2:51822",
    )


def test_own_address_mesh_address_and_missing_family_are_left_out():
    other = peer(
        own_addresses=("192.168.1.2", "2001:db8::2"), given_endpoints=("10.63.0.2:51822",)
    )
    assert direct_endpoints(other, SUBNET, ("192.168.1.2",), {}) == ()


def test_name_is_used_once_it_is_resolved():
    other = peer(given_endpoints=("home.example.com:4500",))
    own = ("198.51.100.1",)
    assert direct_endpoints(other, SUBNET, own, {}) == ()
    resolved = {"home.example.com": ("2001:db8::2", "203.0.113.2")}
    assert direct_endpoints(other, SUBNET, own, resolved) == (
        "203.0.113.2:4500",
        "[2001:db8::2]:4500",
    )


def test_ports_of_a_symmetric_nat_give_one_candidate_and_the_listening_port():
    other = peer(seen_endpoints=tuple(f"203.0.113.2:{port}" for port in range(30000, 30008)))
    assert direct_endpoints(other, SUBNET, ("198.51.100.1",), {}) == (
        "203.0.113.2:30000",
        "203.0.113.2:51822",
    )


def test_relays_that_reach_the_peer_come_first_and_each_gets_its_turn():
    target = peer(direct_peers=("10.63.0.4",))
    reached = [peer(number) for number in range(3, 12)] + [peer(12, allows_relay=False)]
    turns = [relay_endpoints(target, SUBNET, reached, wall) for wall in range(0, 70, 10)]
    assert all(known == ["10.63.0.4:52002"] and len(others) == 3 for known, others in turns)
    assert {endpoint for _, others in turns for endpoint in others} == {
        f"10.63.0.{number}:52002" for number in (3, *range(5, 12))
    }
