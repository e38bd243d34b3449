"""The diagnosis of a mesh names one cause for each fault, and none in a normal setup."""

from itertools import combinations

import pytest
from msgspec.structs import replace

from shoal.model.api.mesh import MeshPath, MeshStatus
from shoal.model.mesh_health.diagnosis import diagnose_mesh
from shoal.model.mesh_health.report import MeshHealth, health_of
from tests.mesh_statuses import at_home, mesh_status, server, with_member

A, B, C = server("a", 1, is_manager=True), server("b", 2), server("c", 3)
X, Y = at_home("x", 11), at_home("y", 12)


def causes(status: MeshStatus) -> list[tuple[str, str, str]]:
    return [(found.level, found.kind, found.hosts[0]) for found in diagnose_mesh(status)]


def test_hosts_behind_nat_with_two_relays_have_no_finding() -> None:
    assert causes(mesh_status([A, B, X, Y], {"x y": "via a"})) == []
    assert causes(mesh_status([X])) == []
    assert health_of(MeshStatus()) == MeshHealth()


def test_only_relay_is_a_warning() -> None:
    (found,) = diagnose_mesh(mesh_status([A, X, Y], {"x y": "via a"}))
    assert (found.level, found.title) == ("warning", "Node a is the only relay between x and y")


def test_host_that_refuses_to_relay_is_no_second_relay() -> None:
    status = mesh_status([A, server("b", 2, allows_relay=False), X, Y], {"x y": "via a"})
    assert causes(status) == [("warning", "single-relay", "a")]


def test_relay_between_two_of_three_managers_endangers_the_quorum() -> None:
    managers = [A, at_home("x", 11, is_manager=True), at_home("y", 12, is_manager=True)]
    assert causes(mesh_status(managers, {"x y": "via a"})) == [("warning", "quorum-relay", "a")]


def test_closed_port_is_named_once_with_its_number_and_remedies() -> None:
    paths = {"c x": "via a", "c y": "via a", "x y": "via a"}
    (found,) = diagnose_mesh(mesh_status([A, B, server("c", 3, port=4500), X, Y], paths))
    assert (found.level, found.title) == ("warning", "UDP port 4500 of c is closed to x, y")
    assert "203.0.113.3:4500" in found.effect
    for words in ("ufw allow 4500/udp", "--add-port=4500/udp", "provider's firewall"):
        assert words in found.remedy


def test_two_servers_that_need_a_relay_are_both_suspected() -> None:
    found = diagnose_mesh(mesh_status([A, B, C], {"b c": "via a"}))[0]
    assert found.title == "UDP port 51822 of b is closed to c"
    assert "Check c too" in found.remedy


def test_closed_port_without_a_relay_is_an_error() -> None:
    status = mesh_status([server("a", 1, allows_relay=False), B, X], {"b x": "none"})
    assert causes(status) == [("error", "closed-port", "b")]


@pytest.mark.parametrize("silent", ["a y", "x y"], ids=["seen-from-home", "seen-from-server"])
def test_closed_port_of_the_only_server_is_never_blamed_on_a_home(silent: str) -> None:
    paths = dict.fromkeys(("a x", "a y", "x y"), "none")
    (found,) = diagnose_mesh(mesh_status([A, X, Y], paths, silent=silent))
    assert "UDP port 51822 of a is closed" in found.effect
    assert "Allow incoming UDP port 51822 on a:" in found.remedy


def test_host_that_is_off_is_one_finding() -> None:
    paths = dict.fromkeys(("a c", "b c", "c x"), "none")
    assert causes(mesh_status([A, B, C, X], paths, silent="c")) == [
        ("error", "unreachable", "c")
    ]


def test_ipv6_only_host_needs_no_open_port_for_ipv4_only_peers() -> None:
    both = [
        server(n, i, own_addresses=(f"203.0.113.{i}", f"2001:db8::{i}"))
        for n, i in (("a", 1), ("b", 2))
    ]
    six = server("six", 6, own_addresses=("2001:db8:6::6",))
    assert causes(mesh_status([*both, C, six], {"c six": "via a"})) == []
    refusing = replace(both[0], allows_relay=False)
    (found,) = diagnose_mesh(mesh_status([refusing, C, six], {"c six": "none"}))
    assert "IPv6-only" in found.remedy


def test_ipv6_address_at_home_is_not_expected_to_answer() -> None:
    homes = [
        at_home(n, i, own_addresses=("192.168.1.2", f"2001:db8:{i}::2"))
        for n, i in (("x", 11), ("y", 12))
    ]
    assert causes(mesh_status([A, B, *homes], {"x y": "via a"})) == []


def test_closed_port_behind_one_to_one_nat_is_named_in_a_note() -> None:
    cloud = at_home(
        "vm", 13, own_addresses=("10.0.0.5",), given_endpoints=("vm.example.com:51822",)
    )
    (found,) = diagnose_mesh(mesh_status([A, B, cloud, X], {"vm x": "via a"}))
    assert (found.level, found.hosts) == ("note", ("vm", "x"))
    assert "vm.example.com:51822" in found.title
    assert "UDP port 51822" in found.remedy


def test_closed_port_in_a_private_network_is_named() -> None:
    lan = [
        server(name, n, own_addresses=(f"10.0.0.{n}",), seen_endpoints=(f"10.0.0.{n}:51822",))
        for n, name in enumerate("abc", 1)
    ]
    assert ("warning", "closed-port", "b") in causes(mesh_status(lan, {"b c": "via a"}))


def test_mtu_hole_is_blamed_on_the_narrow_leg_and_not_on_paths_through_it() -> None:
    (found,) = diagnose_mesh(mesh_status([A, B, X, Y], {"a x": 1220, "x y": "via a 1160"}))
    assert (found.level, found.title) == ("error", "The path between a and x has an MTU hole")
    assert "1220" in found.effect
    assert "ICMP" in found.remedy


def test_mtu_holes_of_one_host_are_one_finding() -> None:
    assert causes(mesh_status([A, B, C], {"a c": 1220, "b c": 1220})) == [
        ("error", "mtu-hole", "c")
    ]


def test_missing_device_explains_its_paths() -> None:
    status = mesh_status([A, B, C], {"a c": "none", "b c": "none"})
    (found,) = diagnose_mesh(with_member(status, "c", paths=(), error="install wireguard-go"))
    assert (found.kind, found.remedy) == ("device", "install wireguard-go")


def test_silent_agent_behind_working_paths_is_no_network_fault() -> None:
    assert causes(mesh_status([A, B, C], silent="c")) == [("warning", "silent-agent", "c")]


def test_host_that_has_not_joined_yet_is_no_finding() -> None:
    new = server("new", 9, node_id="")
    assert causes(mesh_status([A, new], {"a new": "none"}, silent="new")) == []


def test_userspace_wireguard_is_a_note() -> None:
    status = with_member(mesh_status([A, B]), "b", is_userspace=True)
    assert causes(status) == [("note", "userspace", "b")]


def test_pair_works_if_one_end_says_so() -> None:
    restarted = (MeshPath(peer=A.address, kind="none"),)
    health = health_of(with_member(mesh_status([A, B]), "b", paths=restarted))
    assert [(path.names, path.kind, path.mtu) for path in health.paths] == [
        (("a", "b"), "direct", 1360)
    ]
    assert health.findings == ()


def test_fifty_hosts_have_one_short_finding_for_one_closed_port() -> None:
    servers = [server(f"s{n}", n) for n in range(1, 11)]
    homes = [at_home(f"h{n}", n) for n in range(11, 51)]
    paths = {f"{a.name} {b.name}": "via s1" for a, b in combinations([servers[4], *homes], 2)}
    health = health_of(mesh_status([*servers, *homes], paths))
    assert [found.title for found in health.findings] == [
        "UDP port 51822 of s5 is closed to h11, h12, h13, h14 and 36 more"
    ]
    assert len(health.paths) == 1225
    row = health.hosts[-1]
    assert (row.direct, row.relayed, row.without_path, row.relays) == (9, 40, 0, ("s1",))


def test_port_is_not_called_closed_before_a_direct_path_was_tried() -> None:
    status = mesh_status([A, B, C, X], {"c x": "via a"}, silent="c")
    (member,) = (member for member in status.members if member.peer == X)
    untried = tuple(replace(path, tried=()) for path in member.paths)
    assert ("warning", "closed-port", "c") in causes(status)
    assert ("warning", "closed-port", "c") not in causes(
        with_member(status, "x", paths=untried)
    )


def test_mtu_hole_explains_an_agent_that_does_not_respond() -> None:
    (found,) = diagnose_mesh(mesh_status([A, B], {"a b": 1216}, silent="b"))
    assert found.remedy.endswith("mtu 1276`")


def test_mtu_hole_in_an_unknown_part_of_a_relayed_path_names_the_relay() -> None:
    (found,) = diagnose_mesh(mesh_status([A, B, X, Y], {"x y": "via a 1152"}))
    assert "on the relay a" in found.remedy


def test_closed_port_in_a_private_network_is_named_for_a_host_behind_its_own_router() -> None:
    lan = [
        server(name, n, own_addresses=(f"10.0.0.{n}",), seen_endpoints=(f"10.0.0.{n}:51822",))
        for n, name in enumerate("abc", 1)
    ]
    inner = at_home("x", 11, seen_endpoints=("10.0.0.11:40000",))
    (found,) = diagnose_mesh(mesh_status([*lan, inner], {"c x": "via a"}))
    assert found.title == "UDP port 51822 of c is closed to x"


def test_home_host_that_was_added_by_its_private_address_needs_no_open_port() -> None:
    added = at_home("x", 11, given_endpoints=("192.168.1.2:51822",))
    assert causes(mesh_status([A, B, added, Y], {"x y": "via a"})) == []


def test_relay_that_drops_forwarded_packets_is_named() -> None:
    (found,) = diagnose_mesh(mesh_status([A, X, Y], {"x y": "none"}))
    assert (found.level, found.title) == ("error", "There is no path between x and y")
    assert "`shoal doctor` on a" in found.remedy


def test_port_that_another_home_reaches_is_not_blamed_for_a_home_that_is_off() -> None:
    status = mesh_status([A, X, Y], {"a x": "none", "x y": "none"}, silent="x")
    (found,) = diagnose_mesh(status)
    assert found.effect == "Either x is off, or the network of x blocks outgoing UDP"
    assert "Allow incoming" not in found.remedy
