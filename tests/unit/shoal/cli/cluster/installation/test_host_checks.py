"""The checks before hosts are changed."""

import json

import pytest

from shoal.cli.cluster.installation.checks import Applicant, check_hosts, memory_warnings
from shoal.cli.cluster.installation.host_facts import HostFacts, parse_facts

UFW = """-P INPUT DROP
-P FORWARD DROP
-A INPUT -j ufw-before-input
-A ufw-before-input -i lo -j ACCEPT
-A ufw-user-input -p tcp -m tcp --dport 22 -j ACCEPT
"""
UFW_FORWARDING = "-A ufw-user-forward -i shoal-+ -j ACCEPT\n"
UFW_MESH = """-A ufw-user-input -i shoal-mesh -j ACCEPT
-A ufw-user-input -p udp -m multiport --dports 53,51820:51830 -j ACCEPT
"""
REJECTING_LAST = """-P INPUT ACCEPT
-A INPUT -p tcp -m state --state NEW -m tcp --dport 22 -j ACCEPT
-A INPUT -j REJECT --reject-with icmp-host-prohibited
"""


def host(name="a", port=51822, **changes):
    debian = {"architecture": "amd64", "os_id": "debian", "os_version": "12"}
    facts = {"hostname": name, "has_apt": True, "has_systemd": True} | debian | changes
    return Applicant(name, HostFacts(**facts), port)


def found(*hosts, nodes=(), clock=None):
    return [(o.host, o.check, o.is_warning) for o in check_hosts(hosts, nodes, clock)]


def texts(applicant):
    return "\n".join(objection.text for objection in check_hosts([applicant], (), None))


@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"os_version": ""},
        {"os_id": "ubuntu", "os_version": "24.04", "architecture": "arm64"},
        {"os_version": "14"},
        {"os_id": "ubuntu", "os_version": "26.04"},
        {"os_id": "linuxmint", "os_version": "6"},
        {"has_systemd": False, "is_running": True},
    ],
)
def test_supported_system_passes(changes):
    assert found(host(**changes)) == []


@pytest.mark.parametrize(
    ("changes", "check"),
    [
        ({"os_version": "11"}, "system"),
        ({"os_id": "ubuntu", "os_version": "22.04"}, "system"),
        ({"os_id": "fedora", "has_apt": False}, "system"),
        ({"has_systemd": False}, "system"),
        ({"architecture": "armhf"}, ""),
        ({"kernel": "Darwin"}, ""),
        ({"free_bytes": 1 << 20}, "disk"),
    ],
)
def test_unsupported_system_is_refused(changes, check):
    assert found(host(**changes)) == [("a", check, False)]


def test_clock_check_blames_the_host_that_differs():
    assert found(host("a"), host("b", clock_ahead=-300)) == [("b", "clock", False)]
    assert found(host("a"), host("b"), host("c", clock_ahead=9)) == [("c", "clock", True)]
    assert found(host("a"), clock=300) == [("a", "clock", False)]


def test_wrong_clock_of_the_laptop_is_no_problem():
    assert found(host("a", clock_ahead=900), host("b", clock_ahead=901)) == []


def test_hostnames_must_differ_in_more_than_case():
    assert found(host("a"), host("b", hostname="A")) == [("b", "", False)]
    assert found(host("a"), nodes=["A"]) == [("a", "", False)]


def test_port_in_use_names_its_owner():
    listeners = """udp UNCONN 0 0 [::]:51822 [::]:*
tcp LISTEN 0 9 *:2377 *:* users:(("other",pid=7,fd=3))
tcp LISTEN 0 9 *:7946 *:* users:(("shoal-agent",pid=8,fd=3))
tcp LISTEN 0 9 0.0.0.0:80 0.0.0.0:* users:(("nginx",pid=9,fd=3))"""
    busy = host(listings={"listeners": listeners})
    assert found(busy) == [("a", "ports", False), ("a", "ports", False), ("a", "ports", True)]
    assert "is used by other (pid 7)" in texts(busy)
    beside_swarm = host(port=4500, is_in_docker_swarm=True, listings={"listeners": listeners})
    assert found(beside_swarm) == [("a", "ports", True)]


def test_ufw_is_refused_until_it_has_the_rules():
    said = texts(host(listings={"iptables": UFW}))
    for command in ("allow in on shoal-mesh", "allow 51822/udp", "route allow out on shoal-+"):
        assert f"`ufw {command}`" in said
    assert "allow in on shoal-mesh" in texts(host(listings={"iptables": UFW + UFW_FORWARDING}))
    assert found(host(listings={"iptables": UFW + UFW_FORWARDING + UFW_MESH})) == []


def test_final_reject_rule_counts_as_a_firewall():
    assert "-i shoal-mesh -j ACCEPT" in texts(host(listings={"iptables": REJECTING_LAST}))


def test_forward_policy_of_docker_is_accepted():
    assert found(host(listings={"iptables": "-P FORWARD DROP\n-N DOCKER-USER"})) == []


@pytest.mark.parametrize(("table", "is_refused"), [("filter", True), ("firewalld", False)])
def test_nftables_must_accept_the_mesh_unless_the_agent_opens_it(table, is_refused):
    chain = {"family": "inet", "table": table, "name": "in", "type": "filter", "hook": "input"}
    listing = json.dumps({"nftables": [{"chain": chain | {"policy": "drop"}}]})
    expected = [("a", "firewall", False)] * is_refused + [("a", "firewall", True)]
    assert found(host(listings={"nftables": listing})) == expected


def test_facts_of_a_bare_host_are_parsed():
    facts = parse_facts(
        "\n@@machine\naarch64\n\n@@hostname\npi\n\n@@disk\n"
        "Filesystem 1024-blocks Used Available\n/dev/sda 9 5 4 56% /\n\n@@addresses\n"
        "2: eth0    inet 192.168.1.5/24 scope global\n",
        0,
    )
    assert (facts.architecture, facts.hostname) == ("arm64", "pi")
    assert (facts.free_bytes, facts.addresses) == (4096, ("192.168.1.5",))


@pytest.mark.parametrize(
    ("controllers", "is_warned"), [("cpu io pids", True), ("cpu memory", False), ("", False)]
)
def test_missing_memory_controller_is_a_warning(controllers, is_warned):
    facts = parse_facts(f"\n@@controllers\n{controllers}\n", 0)
    applicant = host(lacks_memory_controller=facts.lacks_memory_controller)
    assert found(applicant) == [("a", "system", True)] * is_warned


@pytest.mark.parametrize(
    ("kilobytes", "too_small_for"),
    [("926000", []), ("440000", ["manager"]), ("230000", ["manager", "worker"]), ("", [])],
)
def test_host_with_too_little_memory_for_its_role_gets_a_warning(kilobytes, too_small_for):
    facts = parse_facts(f"\n@@memory\n{kilobytes}\n", 0)
    for role in ("manager", "worker"):
        warnings = list(memory_warnings("a", facts, is_manager=role == "manager"))
        assert len(warnings) == (role in too_small_for)
        assert all(found.is_warning and f"for a {role}" in found.text for found in warnings)
