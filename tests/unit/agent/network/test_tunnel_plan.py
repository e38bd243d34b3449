"""Keys, routes and key rotation of the WireGuard tunnel, without a device."""

from ipaddress import IPv4Network

from agent.network.tunnel_plan import (
    RETIRE_SECONDS,
    ROTATE_SECONDS,
    TunnelDevice,
    TunnelPeer,
    choose_routes,
    device_to_retire,
    inner_address,
    inner_addresses,
    is_rotation_due,
    wireguard_config,
)
from shoal.model.ids import NodeID
from shoal.model.objects import TunnelKey

B = NodeID("b")


def device(slot: int = 0, created_at: float = 0.0) -> TunnelDevice:
    return TunnelDevice(
        slot=slot,
        private_key=f"p{slot}",
        public_key=f"k{slot}",
        port=51820 + slot,
        created_at=created_at,
    )


def peer(*slots: int, underlay: str = "192.0.2.2") -> TunnelPeer:
    keys = tuple(TunnelKey(slot=s, public_key=f"B{s}", port=51820 + s) for s in slots)
    return TunnelPeer(node_id=B, underlay=underlay, subnet="10.128.2.0/24", keys=keys)


def test_inner_addresses_are_the_highest_of_the_subnet() -> None:
    subnet = IPv4Network("10.128.2.0/24")
    assert [inner_address(str(subnet), slot) for slot in (0, 1)] == [
        "10.128.2.254",
        "10.128.2.253",
    ]
    assert list(map(str, inner_addresses(subnet))) == ["10.128.2.254", "10.128.2.253"]


def test_config_lists_every_peer_key_with_one_allowed_ip() -> None:
    text = wireguard_config(device(), [peer(0, 1)])
    assert text == (
        "[Interface]\nPrivateKey = p0\nListenPort = 51820\n"
        "[Peer]\nPublicKey = B0\nAllowedIPs = 10.128.2.254/32\nEndpoint = 192.0.2.2:51820\n"
        "PersistentKeepalive = 25\n"
        "[Peer]\nPublicKey = B1\nAllowedIPs = 10.128.2.253/32\nEndpoint = 192.0.2.2:51821\n"
        "PersistentKeepalive = 25\n"
    )


def test_an_ipv6_underlay_is_bracketed() -> None:
    assert "Endpoint = [2001:db8::2]:51820" in wireguard_config(
        device(), [peer(0, underlay="2001:db8::2")]
    )


def test_peer_without_handshake_has_route_but_no_destination() -> None:
    found = choose_routes([device()], [peer(0)], {(0, "B0"): 0.0})
    assert found.destinations == {}
    assert found.routes == {"10.128.2.254": 0}


def test_new_peer_key_is_used_after_handshake() -> None:
    before = choose_routes([device()], [peer(0, 1)], {(0, "B0"): 5.0, (0, "B1"): 0.0})
    assert before.destinations == {B: "10.128.2.254"}
    after = choose_routes([device()], [peer(0, 1)], {(0, "B0"): 5.0, (0, "B1"): 9.0})
    assert after.destinations == {B: "10.128.2.253"}


def test_new_local_device_is_used_after_handshake() -> None:
    ours = [device(0), device(1, created_at=10.0)]
    assert choose_routes(ours, [peer(0)], {(0, "B0"): 5.0}).routes == {"10.128.2.254": 0}
    answered = {(0, "B0"): 5.0, (1, "B0"): 11.0}
    assert choose_routes(ours, [peer(0)], answered).routes == {"10.128.2.254": 1}


def test_without_a_device_there_is_no_route() -> None:
    found = choose_routes([], [peer(0)], {})
    assert (found.routes, found.destinations) == ({}, {})


def test_key_rotates_when_due_unless_rotation_is_in_progress() -> None:
    assert not is_rotation_due([device()], ROTATE_SECONDS - 1)
    assert is_rotation_due([device()], ROTATE_SECONDS)
    assert not is_rotation_due([device(), device(1)], 10 * ROTATE_SECONDS)


def test_old_key_is_retired_once_all_peers_use_new_one() -> None:
    old, new = device(0), device(1, created_at=100.0)
    keyless = TunnelPeer(node_id=NodeID("c"), underlay="192.0.2.3", subnet="10.128.3.0/24")
    peers = [peer(0), keyless]
    assert device_to_retire([old], peers, {}, 1000.0) is None
    assert device_to_retire([old, new], peers, {(1, "B0"): 0.0}, 101.0) is None
    assert device_to_retire([old, new], peers, {(1, "B0"): 101.0}, 102.0) == old


def test_old_key_is_retired_after_timeout_despite_silent_peer() -> None:
    old, new = device(0), device(1, created_at=100.0)
    assert device_to_retire([old, new], [peer(0)], {}, 100.0 + RETIRE_SECONDS) == old
