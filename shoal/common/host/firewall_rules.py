"""Finds other firewalls that drop containers' packets, for `shoal doctor` and the agent."""

import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from shoal.common.linux.programs import ProgramResult
from shoal.model.api.node_checks.ingress_checks import FirewallFinding


class BaseChain(msgspec.Struct, frozen=True):
    """An nftables base chain that drops packets by default."""

    family: str
    table: str
    name: str
    hook: str

    @property
    def path(self) -> str:
        """Its name in `nft` syntax."""
        return f"{self.family} {self.table} {self.name}"


def firewall_findings(
    run: Callable[[Sequence[str]], ProgramResult],
    instance: str,
    vxlan_port: int | None,
    *,
    opened_by_agent: bool = False,
) -> Iterator[FirewallFinding]:
    """List the rules with `run`, and judge them. An accept in Shoal's table overrides none.

    `opened_by_agent` skips firewalls that the agent configures at startup.
    """
    answer = run(("nft", "-j", "list", "ruleset"))
    if answer.status != 0:
        says = f"nftables cannot be listed: {answer.output}"
        yield FirewallFinding(says, "install nftables", is_certain=False)
        return
    objects = json.loads(answer.output).get("nftables", []) if answer.output else []
    if opened_by_agent:
        objects = without_opened_tables(objects)
    yield from judge_rules(objects, instance, vxlan_port)
    for program in ("iptables-legacy", "ip6tables-legacy"):
        listed = run((program, "-S"))
        if listed.status == 0 and not (opened_by_agent and "DOCKER-USER" in listed.output):
            yield from judge_legacy(program, listed.output, instance)


def without_opened_tables(objects: Sequence[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    """Leave out the chains of firewalld and Docker, where the agent accepts its interfaces."""
    chains = [entry["chain"] for entry in objects if "chain" in entry]
    opened = {
        (chain["family"], chain["table"])
        for chain in chains
        if chain["name"] == "DOCKER-USER" or chain["table"] == "firewalld"
    }
    return [
        entry
        for entry in objects
        if "chain" not in entry
        or (entry["chain"]["family"], entry["chain"]["table"]) not in opened
    ]


def judge_rules(
    objects: Sequence[Mapping[str, Any]], instance: str, vxlan_port: int | None
) -> Iterator[FirewallFinding]:
    """Report other nftables tables that block Shoal, given `nft -j` output.

    `vxlan_port` is None on a mesh, whose incoming traffic `mesh_firewall` checks.
    """
    ours = f"shoal_{instance}"
    rules = [entry["rule"] for entry in objects if "rule" in entry]
    for chain in dropping_chains(objects, ours):
        own = [r for r in rules if _chain_of(r) == (chain.family, chain.table, chain.name)]
        of_ufw = _ufw_rules(chain, own, rules)
        own += of_ufw or ()
        if chain.hook == "forward" and not _accepts_our_bridges(chain, own, rules, instance):
            yield FirewallFinding(
                f"the nftables chain `{chain.path}` drops forwarded packets: containers have"
                " no network access, and their published ports are unreachable from outside",
                _how_to_accept(chain, instance) if of_ufw is None else _ufw_routes(instance),
            )
        elif chain.hook == "input" and vxlan_port and not accepts(own, vxlan_port):
            yield FirewallFinding(
                f"the nftables chain `{chain.path}` drops incoming packets, and no rule in it"
                f" names UDP port {vxlan_port}: hosts may not reach each other's containers",
                f"`nft insert rule {chain.path} udp dport {vxlan_port} accept`, and add the"
                " rule to the configuration that creates this table"
                if of_ufw is None
                else f"`ufw allow proto udp from NETWORK to any port {vxlan_port}`",
                is_certain=False,
            )


def _ufw_rules(
    chain: BaseChain, own: Sequence[Mapping[str, Any]], rules: Sequence[Mapping[str, Any]]
) -> list[Mapping[str, Any]] | None:
    """Return the user's ufw rules for a chain; None if ufw does not manage it."""
    if not accepts(own, "ufw"):
        return None
    names = (f"ufw-user-{chain.hook}", f"ufw6-user-{chain.hook}")
    return [rule for rule in rules if rule["chain"] in names]


def judge_legacy(program: str, listing: str, instance: str) -> Iterator[FirewallFinding]:
    """Judge the chain FORWARD of legacy iptables, which nftables does not list."""
    lines = listing.splitlines()
    if "-P FORWARD DROP" not in lines or f"--comment shoal_{instance} " in listing:
        return
    yield FirewallFinding(
        f"the policy of {program}'s chain FORWARD is DROP: containers have no network"
        " access, and their published ports are unreachable from outside",
        f"`{program} -I FORWARD -i {instance}-+ -j ACCEPT` and the same with `-o`",
    )


def dropping_chains(objects: Sequence[Mapping[str, Any]], ours: str) -> Iterator[BaseChain]:
    """Yield the input and forward chains of other tables that drop packets by default."""
    last: dict[tuple[str, str, str], Any] = {}
    for each in objects:
        if "rule" in each:
            last[_chain_of(each["rule"])] = each["rule"]["expr"]
    for entry in objects:
        chain = entry.get("chain", {})
        if chain.get("type") != "filter" or chain["table"] == ours:
            continue
        if chain["hook"] not in ("forward", "input"):
            continue
        place = (chain["family"], chain["table"], chain["name"])
        final = [e for e in last.get(place, []) if "counter" not in e]
        ends = len(final) == 1 and drops(final[0])
        if chain.get("policy") == "drop" or ends:
            yield BaseChain(*place, hook=chain["hook"])


def drops(statement: Mapping[str, Any]) -> bool:
    """Whether a rule's statement drops or rejects; iptables' REJECT is an extension."""
    extension = statement.get("xt") or {}
    return "drop" in statement or "reject" in statement or extension.get("name") == "REJECT"


def _chain_of(rule: Mapping[str, Any]) -> tuple[str, str, str]:
    return rule["family"], rule["table"], rule["chain"]


def _accepts_our_bridges(
    chain: BaseChain,
    own: Sequence[Mapping[str, Any]],
    rules: Sequence[Mapping[str, Any]],
    instance: str,
) -> bool:
    """Whether the chain, DOCKER-USER or firewalld accepts our bridges."""
    called = [
        rule
        for rule in rules
        if (rule["family"], rule["table"]) == (chain.family, chain.table)
        and rule["chain"] == "DOCKER-USER"
    ]
    trusting = [r for r in rules if r["table"] == chain.table == "firewalld"]
    return accepts((*own, *called, *trusting), f"{instance}-")


def accepts(rules: Iterable[Mapping[str, Any]], what: str | int) -> bool:
    """Whether a non-dropping rule matches this port or interface prefix."""
    for rule in rules:
        text = json.dumps(rule["expr"])
        dropping = any(map(drops, rule["expr"]))
        sought = re.escape(f'"{what}') if isinstance(what, str) else rf"[ \[]{what}\b"
        if re.search(sought, text) and not dropping:
            return True
    return False


def _how_to_accept(chain: BaseChain, instance: str) -> str:
    return (
        "accept traffic of Shoal's bridges there (Shoal's own table still filters it): `nft"
        f' insert rule {chain.path} iifname "{instance}-*" accept` and the same with'
        " `oifname`, also in the configuration that creates this table"
    )


def _ufw_routes(instance: str) -> str:
    return " and ".join(f"`ufw route allow {way} on {instance}-+`" for way in ("in", "out"))
