"""Judges a host's firewall from its listings, before Shoal is installed there."""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from shoal.cli.doctor.finding import Finding, Level, problem, warning
from shoal.cli.doctor.mesh_firewall import judge_input, ufw_commands
from shoal.cli.doctor.network import as_finding
from shoal.common.host.config import HostConfig
from shoal.common.host.firewall_rules import judge_rules, without_opened_tables
from shoal.common.host.mesh_file import mesh_device

_FINAL_DROP = re.compile(r"-A \S+( -m comment --comment (\S+|\".*\"))? -j (DROP|REJECT)\b")
_PORTS = re.compile(r" --dports? (\S+)")


def firewall_findings(listings: Mapping[str, str], mesh_port: int | None) -> Iterator[Finding]:
    """Yield what the firewall would block.

    `nft` cannot show what iptables' extensions match, so those tables are read as text.
    """
    config = HostConfig()
    rules = listings.get("iptables", "").splitlines()
    yield from _judge_iptables(rules, config, mesh_port)
    objects = _nft_objects(listings.get("nftables", ""), has_iptables=bool(rules))
    closed = without_opened_tables(objects)
    if mesh_port:  # the agent opens those for the mesh's device, but not for its port
        yield from judge_input(closed, config, mesh_port, "")
        opened = [entry for entry in objects if "chain" not in entry or entry not in closed]
        findings = judge_input(opened, config, mesh_port, "")
        yield from (finding for finding in findings if finding.level is not Level.PROBLEM)
    vxlan_port = None if mesh_port else config.vxlan_port
    yield from map(as_finding, judge_rules(closed, config.link_prefix, vxlan_port))


def _nft_objects(listing: str, *, has_iptables: bool) -> list[Mapping[str, Any]]:
    def is_ours_to_judge(entry: Mapping[str, Any]) -> bool:
        part = entry.get("chain") or entry.get("rule") or {}
        if has_iptables and part.get("family") in ("ip", "ip6") and part["table"] == "filter":
            return False
        return not part.get("table", "").startswith("shoal_")

    try:
        return list(filter(is_ours_to_judge, json.loads(listing or "{}").get("nftables", [])))
    except ValueError:  # some versions of nft end in the middle of a rule that they cannot show
        return []


def _judge_iptables(
    rules: Sequence[str], config: HostConfig, mesh_port: int | None
) -> Iterator[Finding]:
    is_ufw = any(" -j ufw-" in rule for rule in rules)
    accepting = [rule for rule in rules if rule.endswith(" -j ACCEPT")]
    name, bridges = "ufw" if is_ufw else "iptables", f"{config.link_prefix}-+"
    keep = ", and save the rules"
    if mesh_port and _drops(rules, "INPUT"):
        device = mesh_device(config)
        open_port, open_device = ufw_commands(mesh_port, device)
        inbound = [rule for rule in accepting if "forward" not in rule.split()[1].lower()]
        if not any(_accepts_interface(rule, device) for rule in inbound):
            yield problem(
                f"{name} would drop the packets that other nodes send through the mesh",
                f"`{open_device}`"
                if is_ufw
                else f"`iptables -I INPUT -i {device} -j ACCEPT`{keep}",
            )
        if not any(_accepts_udp_port(rule, mesh_port) for rule in inbound):
            yield warning(
                f"{name} closes UDP port {mesh_port}, so other hosts cannot open a path to it",
                f"`{open_port}`"
                if is_ufw
                else f"`iptables -I INPUT -p udp --dport {mesh_port} -j ACCEPT`{keep}",
            )
    outbound = [rule for rule in accepting if "forward" in rule.split()[1].lower()]
    is_opened = "-N DOCKER-USER" in rules or any(
        _accepts_interface(r, bridges) for r in outbound
    )
    if _drops(rules, "FORWARD") and not is_opened:
        yield problem(
            f"{name} drops forwarded packets, so containers would have no network",
            f"`ufw route allow in on {bridges}` and `ufw route allow out on {bridges}`"
            if is_ufw
            else f"`iptables -I FORWARD -i {bridges} -j ACCEPT` and the same with `-o`{keep}",
        )


def _drops(rules: Sequence[str], chain: str) -> bool:
    """Whether a chain drops by its policy, or by a rule without conditions."""
    own = [rule for rule in rules if rule.startswith(f"-A {chain} ")]
    if f"-A {chain} -j ACCEPT" in own:
        return False
    return f"-P {chain} DROP" in rules or any(map(_FINAL_DROP.match, own))


def _accepts_interface(rule: str, name: str) -> bool:
    found = re.search(r"(?<!!) -i (\S+)", rule)
    if found is None:
        return False
    return name.startswith(found[1][:-1]) if found[1].endswith("+") else found[1] == name


def _accepts_udp_port(rule: str, port: int) -> bool:
    found = _PORTS.search(rule)
    spans = (span.split(":") for span in found[1].split(",")) if found else ()
    return " -p udp" in rule and any(int(span[0]) <= port <= int(span[-1]) for span in spans)
