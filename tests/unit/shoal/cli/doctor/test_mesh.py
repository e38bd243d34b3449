"""What `shoal doctor` reports on a host in a mesh."""

import pytest

from shoal.cli.doctor import addresses, mesh, mesh_firewall
from shoal.cli.doctor.finding import Finding, Level
from shoal.common.host.config import HostConfig
from shoal.common.host.ports import PortOwner
from tests.mesh_statuses import at_home, mesh_status, server, with_member
from tests.unit.shoal.cli.doctor.test_network import judge_rules, listed

A, B, C = server("a", 1), server("b", 2), server("c", 3)
X, Y = at_home("x", 11), at_home("y", 12)
SUBNET = "10.63.0.0/22"


def test_host_behind_nat_passes_and_sees_each_pair() -> None:
    found = list(mesh.judge_status(mesh_status([A, B, X, Y], {"x y": "via a"}), X.address))
    assert [finding.level for finding in found] == [Level.OK] * 6
    assert found[-1].says == "x and y: relayed via a, round trip 12 ms, MTU 1360"


def test_mtu_hole_fails_on_its_ends_and_warns_elsewhere() -> None:
    status = mesh_status([A, B, C], {"a b": 1220})
    levels = [list(mesh.judge_status(status, host.address))[-1].level for host in (A, B, C)]
    assert levels == [Level.PROBLEM, Level.PROBLEM, Level.WARNING]


def test_peer_that_is_off_does_not_fail_this_host() -> None:
    status = mesh_status([A, B, C], {"a c": "none", "b c": "none"}, silent="c")
    assert [f.level for f in mesh.judge_status(status, A.address)] == [Level.OK, Level.WARNING]


def test_large_mesh_lists_only_the_pairs_of_this_host() -> None:
    status = mesh_status([server(f"s{n}", n) for n in range(1, 51)])
    assert len(list(mesh.judge_status(status, "10.63.0.7"))) == 49


def test_control_characters_of_other_hosts_do_not_reach_the_terminal() -> None:
    status = with_member(mesh_status([A, server("b\x1b[2J", 2)]), "a", error="bad\x1b[0m")
    (finding, *_) = reversed(list(mesh.judge_status(status, A.address)))
    assert "bad" in finding.helps
    assert "\x1b" not in "".join(f.says + f.helps for f in mesh.judge_status(status, A.address))


def test_port_that_another_wireguard_device_holds_is_a_problem() -> None:
    assert mesh.judge_port(51822, None).level is Level.OK
    finding = mesh.judge_port(51822, PortOwner(pid=None))
    assert finding.level is Level.PROBLEM
    assert "another WireGuard" in finding.says


def test_mesh_subnet_conflicts_with_other_routes_but_not_with_its_own() -> None:
    own = [{"dst": SUBNET, "dev": "shoal-mesh"}, {"dst": SUBNET, "type": "unreachable"}]
    assert [f.level for f in addresses.judge_routes(own, [], "shoal", SUBNET)] == [Level.OK]
    routes = [*own, {"dst": "10.63.1.0/24", "dev": "tun0"}]
    (finding,) = addresses.judge_routes(routes, [], "shoal", SUBNET)
    assert "the WireGuard mesh" in finding.says


def firewall_findings(table: str, rules: str, chains: str = "") -> list[Finding]:
    base = f"chain input {{ type filter hook input priority 0; policy drop; {rules} }}"
    objects = listed(f"table inet {table} {{ {chains} {base} }}")
    return [
        *judge_rules(objects, "shoal", None),
        *mesh_firewall.judge_input(objects, HostConfig(address="127.0.0.1"), 51822, SUBNET),
    ]


@pytest.mark.root
@pytest.mark.parametrize(
    ("table", "rules", "chains", "advice"),
    [
        ("filter", "", "", ("iifname shoal-mesh accept", "udp dport 51822 accept")),
        ("firewalld", "", "", ("--add-interface=shoal-mesh", "--add-port=51822/udp")),
        (
            "filter",
            "jump ufw-user-input;",
            "chain ufw-user-input { tcp dport 22 accept; }",
            ("ufw allow in on shoal-mesh", "ufw allow 51822/udp"),
        ),
    ],
    ids=["nftables", "firewalld", "ufw"],
)
def test_dropping_firewall_gets_commands_for_the_device_and_one_port(
    table: str, rules: str, chains: str, advice: tuple[str, str]
) -> None:
    device, port = firewall_findings(table, rules, chains)
    assert (device.level, port.level) == (Level.PROBLEM, Level.WARNING)
    assert advice[0] in device.helps
    assert advice[1] in port.helps


@pytest.mark.root
@pytest.mark.parametrize("inside", ['iifname "shoal-mesh"', f"ip saddr {SUBNET}"])
def test_firewall_that_accepts_the_mesh_needs_no_other_port(inside: str) -> None:
    assert firewall_findings("filter", f"{inside} accept; udp dport 51822 accept;") == []


@pytest.mark.root
@pytest.mark.parametrize(
    ("rule", "is_open"),
    [
        ("tcp dport 51822 accept", False),
        ("udp sport 51822 accept", False),
        ("udp dport 51822 drop", False),
        ("udp dport 51000-52000 accept", True),
        ("udp dport @ports accept", True),
        ("meta l4proto udp th dport 51822 accept", True),
    ],
)
def test_only_a_udp_rule_opens_the_port(rule: str, is_open: bool) -> None:
    ports = "set ports { type inet_service; elements = { 53, 51822 } }"
    found = firewall_findings("filter", f'iifname "shoal-mesh" accept; {rule};', ports)
    assert [finding.level for finding in found] == ([] if is_open else [Level.WARNING])


def test_iptables_chain_that_ends_with_reject_is_a_dropping_firewall() -> None:
    place = {"family": "ip", "table": "filter"}
    reject = [{"counter": {}}, {"xt": {"type": "target", "name": "REJECT"}}]
    objects = [
        {"chain": {**place, "name": "INPUT", "type": "filter", "hook": "input"}},
        {"rule": {**place, "chain": "INPUT", "expr": reject}},
    ]
    found = mesh_firewall.judge_input(objects, HostConfig(), 51822, SUBNET)
    assert [finding.level for finding in found] == [Level.PROBLEM, Level.WARNING]
