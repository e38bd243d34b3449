"""The checks for a floating IP."""

from typing import Any

import pytest

from shoal.cli.doctor.finding import Level
from shoal.cli.doctor.floating_ip import judge_keepalived, judge_vrrp

PLACE = {"family": "inet", "table": "filter"}
INPUT = {"chain": {**PLACE, "name": "in", "type": "filter", "hook": "input", "policy": "drop"}}
PROTOCOL = {"payload": {"protocol": "ip", "field": "protocol"}}


def test_missing_keepalived_is_a_warning_with_the_command() -> None:
    finding = judge_keepalived(None)
    assert finding.level is Level.WARNING
    assert "apt-get install" in finding.helps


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
