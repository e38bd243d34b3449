"""The checks for a floating IP."""

from pathlib import Path
from typing import Any

import pytest

from shoal.cli.doctor.finding import Level
from shoal.cli.doctor.floating_ip import judge_keepalived, judge_vrrp

PLACE = {"family": "inet", "table": "filter"}
INPUT = {"chain": {**PLACE, "name": "in", "type": "filter", "hook": "input", "policy": "drop"}}
PROTOCOL = {"payload": {"protocol": "ip", "field": "protocol"}}


def test_missing_keepalived_is_a_warning_with_the_command() -> None:
    finding = judge_keepalived(None, "")
    assert finding.level is Level.WARNING
    assert "apt-get install" in finding.helps


@pytest.mark.parametrize(
    ("output", "level"),
    [
        ("Keepalived v2.2.7 (01/16,2022)\nRunning on Linux 6.1.0", Level.OK),
        ("Keepalived v2.2.4 (08/21,2021)\nRunning on Linux 6.1.0", Level.WARNING),
        ("Unable to read build config options file", Level.WARNING),
    ],
)
def test_old_or_broken_keepalived_is_a_warning(output: str, level: Level) -> None:
    assert judge_keepalived(Path("/usr/sbin/keepalived"), output).level is level


@pytest.mark.parametrize(
    ("left", "right", "warns"),
    [
        (PROTOCOL, "vrrp", False),
        ({"meta": {"key": "l4proto"}}, {"set": ["icmp", 112]}, False),
        (PROTOCOL, "icmp", True),
        ({"payload": {"protocol": "tcp", "field": "dport"}}, 112, True),
    ],
)
def test_firewall_without_a_rule_for_vrrp_is_a_warning(
    left: Any, right: Any, warns: bool
) -> None:
    expression = [{"match": {"op": "==", "left": left, "right": right}}, {"accept": None}]
    rule = {"rule": {**PLACE, "chain": "in", "expr": expression}}
    assert bool(list(judge_vrrp([INPUT, rule], "shoal"))) is warns
