"""What `shoal doctor` reports about other firewalls, forwarding and encryption."""

import json
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from shoal.cli.doctor import network
from shoal.cli.doctor.finding import Level
from shoal.common.host import firewall_rules
from shoal.common.host.config import HostConfig


def judge_rules(*arguments: Any):
    return map(network.as_finding, firewall_rules.judge_rules(*arguments))


def judge_legacy(*arguments: Any):
    return map(network.as_finding, firewall_rules.judge_legacy(*arguments))


def listed(rules: str) -> list[Mapping[str, Any]]:
    """Load rules in a new network namespace; return the kernel's listing."""
    done = subprocess.run(
        ["unshare", "--net", "sh", "-ec", "nft -f - && nft -j list ruleset"],
        input=rules.replace("}", "}\n"),
        capture_output=True,
        text=True,
        check=True,
    )
    found: list[Mapping[str, Any]] = json.loads(done.stdout)["nftables"]
    return found


DROPPING = (
    "table inet guard { chain fw { type filter hook forward priority 0; policy drop; %s } }"
)


@pytest.mark.root
@pytest.mark.parametrize(
    "rules",
    [
        DROPPING % "",
        DROPPING % "tcp dport 22 accept;",
        DROPPING % 'iifname "shoal-*" drop;',
        "table ip guard { chain fw { type filter hook forward priority 0; counter reject; } }",
    ],
)
def test_chain_dropping_forwarded_packets_is_reported(rules: str) -> None:
    (found,) = judge_rules(listed(rules), "shoal", 4789)
    assert found.level is Level.PROBLEM
    assert "guard fw` drops forwarded" in found.says
    assert "guard fw iifname" in found.helps


@pytest.mark.root
@pytest.mark.parametrize(
    "rules",
    [
        "",
        DROPPING % 'iifname "shoal-*" accept; oifname "shoal-*" accept;',
        "table inet shoal_shoal { chain f {type filter hook forward priority 0; policy drop;}}",
        "table ip nat { chain post { type nat hook postrouting priority 100; } }",
        """table ip filter {
          chain DOCKER-USER { iifname "shoal-*" accept; }
          chain FORWARD { type filter hook forward priority 0; policy drop; jump DOCKER-USER; }
        }""",
    ],
)
def test_chain_accepting_shoal_traffic_is_not_reported(rules: str) -> None:
    assert list(judge_rules(listed(rules), "shoal", 4789)) == []


@pytest.mark.root
def test_input_chain_blocking_vxlan_is_reported() -> None:
    chain = "table inet g { chain i { type filter hook input priority 0; policy drop; %s } }"
    (found,) = judge_rules(listed(chain % "tcp dport 22 accept;"), "shoal", 4789)
    assert found.level is Level.WARNING
    assert "UDP port 4789" in found.says
    passing = listed(chain % "udp dport 4789 accept;")
    assert list(judge_rules(passing, "shoal", 4789)) == []


def test_legacy_iptables_drop_policy_is_reported() -> None:
    (found,) = judge_legacy("iptables-legacy", "-P FORWARD DROP", "shoal")
    assert "iptables-legacy" in found.says
    marked = "-P FORWARD DROP\n-A DOCKER-USER -m comment --comment shoal_shoal -j ACCEPT"
    assert list(judge_legacy("iptables-legacy", marked, "shoal")) == []
    assert list(judge_legacy("iptables-legacy", "-P FORWARD ACCEPT", "shoal")) == []


def test_a_new_host_needs_no_ipv6_forwarding() -> None:
    uplink = "ens3  UP  2001:db8::5/64\n"
    assert not network.routes_ipv6(uplink, "shoal")
    assert network.routes_ipv6(f"{uplink}shoal-g  UP  fd00:5::1/120\n", "shoal")


def test_disabled_forwarding_warns_only_if_needed() -> None:
    assert network.judge_forwarding("IPv4", "1", needed=True).level is Level.OK
    assert network.judge_forwarding("IPv4", "0", needed=False).level is Level.OK
    assert network.judge_forwarding("IPv4", "0", needed=True).level is Level.WARNING
    assert network.judge_forwarding("IPv6", "", needed=True).level is Level.WARNING


def test_encryption_needs_kernel_wireguard_or_wireguard_go() -> None:
    assert network.judge_encryption(kernel=True, program=False).level is Level.OK
    assert "wireguard-go" in network.judge_encryption(kernel=False, program=True).says
    assert network.judge_encryption(kernel=False, program=False).level is Level.WARNING


def test_legacy_mark_uses_shortened_prefix_of_long_instance_name() -> None:
    config = HostConfig(instance="warehouse")
    assert len(config.link_prefix) == 6
    marked = f"-P FORWARD DROP\n-A X -m comment --comment shoal_{config.link_prefix} -j ACCEPT"
    assert list(judge_legacy("iptables-legacy", marked, config.link_prefix)) == []


UFW = """table ip filter {
    chain ufw-user-forward { %s }
    chain ufw-user-input { %s }
    chain FORWARD { type filter hook forward priority 0; policy drop; jump ufw-user-forward; }
    chain INPUT { type filter hook input priority 0; policy drop; jump ufw-user-input; }
}"""


@pytest.mark.root
def test_ufw_gets_ufw_advice_and_its_allow_rules_count() -> None:
    routes, port = judge_rules(listed(UFW % ("", "")), "shoal", 4789)
    assert "`ufw route allow in on shoal-+`" in routes.helps
    assert "`ufw allow proto udp" in port.helps
    allowed = UFW % ('iifname "shoal-*" accept;', "udp dport 4789 accept;")
    assert not list(judge_rules(listed(allowed), "shoal", 4789))


def install_warnings(rules: str) -> str:
    """Return what `shoal install` warns of on a host with these nftables rules."""
    script = (
        "from shoal.cli.install.install import HostConfig, firewall_warnings;"
        " print(*firewall_warnings(HostConfig()))"
    )
    command = [
        "unshare",
        "--net",
        "sh",
        "-ec",
        'nft -f -; "$0" -c "$1"',
        sys.executable,
        script,
    ]
    return subprocess.run(
        command, input=rules, capture_output=True, text=True, check=True
    ).stdout


@pytest.mark.root
def test_install_warns_once_of_ufw_and_not_of_dockers_chain() -> None:
    ufw = UFW % ("", "")
    both_families = f"{ufw}\n{ufw.replace('table ip ', 'table ip6 ')}\n"
    assert install_warnings(both_families).count("`ufw route allow in on shoal-+`") == 1
    docker = """table ip filter {
        chain DOCKER-USER { }
        chain FORWARD { type filter hook forward priority 0; policy drop; jump DOCKER-USER; }
    }\n"""
    assert install_warnings(docker).strip() == ""


def test_upgraded_host_warns_until_filter_forwarding_is_set(
    tmp_path: Path,
) -> None:
    def level(setting: bool | None) -> Level:
        config = HostConfig(state=str(tmp_path), filter_forwarding=setting)
        return network.judge_forwarding_filter(config, active=bool(setting)).level

    assert level(None) is Level.OK
    (tmp_path / "containers").mkdir()
    assert [level(None), level(True), level(False)] == [Level.WARNING, Level.OK, Level.OK]
