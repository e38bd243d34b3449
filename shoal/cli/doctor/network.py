"""Check for other firewalls that drop packets, IP forwarding, and encryption."""

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from shoal.cli.doctor.finding import CheckedHost, Finding, ok, problem, warning
from shoal.common.host.config import HostConfig
from shoal.common.host.new_host import is_new_host

_INSTALL_WIREGUARD = "`apt-get install wireguard-go`, or a kernel with CONFIG_WIREGUARD"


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


def firewalls(host: CheckedHost, *, opened_by_agent: bool = False) -> Iterable[Finding]:
    """Check whether other firewalls drop container traffic.

    An accept in Shoal's table cannot override them. `opened_by_agent` skips firewalls that the
    agent configures at startup.
    """
    answer = host.run(("nft", "-j", "list", "ruleset"))
    if answer.status != 0:
        yield warning(f"nftables cannot be listed: {answer.output}", "install nftables")
        return
    objects = json.loads(answer.output).get("nftables", []) if answer.output else []
    if opened_by_agent:
        objects = without_opened_tables(objects)
    vxlan_port = None if host.mesh() else host.config.vxlan_port
    found = list(judge_rules(objects, host.config.link_prefix, vxlan_port))
    for program in ("iptables-legacy", "ip6tables-legacy"):
        listed = host.run((program, "-S"))
        if listed.status == 0 and not (opened_by_agent and "DOCKER-USER" in listed.output):
            found += judge_legacy(program, listed.output, host.config.link_prefix)
    yield from found or [ok("no other firewall drops packets of containers")]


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
) -> Iterator[Finding]:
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
            yield problem(
                f"the nftables chain `{chain.path}` drops forwarded packets: containers have"
                " no network access, and their published ports are unreachable from outside",
                _how_to_accept(chain, instance) if of_ufw is None else _ufw_routes(instance),
            )
        elif chain.hook == "input" and vxlan_port and not accepts(own, vxlan_port):
            yield warning(
                f"the nftables chain `{chain.path}` drops incoming packets, and no rule in it"
                f" names UDP port {vxlan_port}: hosts may not reach each other's containers",
                f"`nft insert rule {chain.path} udp dport {vxlan_port} accept`, and add the"
                " rule to the configuration that creates this table"
                if of_ufw is None
                else f"`ufw allow proto udp from NETWORK to any port {vxlan_port}`",
            )


def _ufw_rules(
    chain: BaseChain, own: Sequence[Mapping[str, Any]], rules: Sequence[Mapping[str, Any]]
) -> list[Mapping[str, Any]] | None:
    """Return the user's ufw rules for a chain; None if ufw does not manage it."""
    if not accepts(own, "ufw"):
        return None
    names = (f"ufw-user-{chain.hook}", f"ufw6-user-{chain.hook}")
    return [rule for rule in rules if rule["chain"] in names]


def dashboard_firewalls(host: CheckedHost, port: int) -> Iterator[Finding]:
    """Check whether a firewall blocks the dashboard's port."""
    if (objects := host.nftables()) is not None:
        yield from judge_dashboard_port(objects, host.config.link_prefix, port)


def judge_dashboard_port(
    objects: Sequence[Mapping[str, Any]], instance: str, port: int
) -> Iterator[Finding]:
    """Warn about nftables tables that drop input with no rule for the port."""
    rules = [entry["rule"] for entry in objects if "rule" in entry]
    for chain in dropping_chains(objects, f"shoal_{instance}"):
        of_table = (rule for rule in rules if rule["table"] == chain.table)
        if chain.hook == "input" and not accepts(of_table, port):
            yield warning(
                f"the nftables chain `{chain.path}` drops incoming packets, and no rule names"
                f" TCP port {port}: the dashboard may be reached only through ssh://",
                f"if users need it: `nft insert rule {chain.path} tcp dport {port} accept`,"
                " and add the rule to the configuration that creates this table",
            )


def judge_legacy(program: str, listing: str, instance: str) -> Iterator[Finding]:
    """Judge the chain FORWARD of legacy iptables, which nftables does not list."""
    lines = listing.splitlines()
    if "-P FORWARD DROP" not in lines or f"--comment shoal_{instance} " in listing:
        return
    yield problem(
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


def forwarding(host: CheckedHost) -> Iterable[Finding]:
    """Check the IP forwarding sysctls, which the agent sets but other programs may reset."""
    running = (Path(host.config.run) / "pids.json").exists()
    addresses = host.run(("ip", "-brief", "-6", "address", "show", "scope", "global")).output
    for name, family, needed in (
        ("ipv4/ip_forward", "IPv4", running),
        ("ipv6/conf/all/forwarding", "IPv6", routes_ipv6(addresses, host.config.instance)),
    ):
        switch = Path("/proc/sys/net") / name
        value = switch.read_text().strip() if switch.exists() else ""
        yield judge_forwarding(family, value, needed=needed)


def forwarding_filter(host: CheckedHost) -> Iterable[Finding]:
    """Check whether other machines on the LAN can route through this host."""
    chain = ("inet", f"shoal_{host.config.link_prefix}", "forward")
    listed = host.run(("nft", "list", "chain", *chain))
    if listed.status == 0:
        yield judge_forwarding_filter(host.config, active="filter_forwarding" in listed.output)


def judge_forwarding_filter(config: HostConfig, *, active: bool) -> Finding:
    """Warn if an upgraded host has no `filter_forwarding` setting yet."""
    if active:
        return ok("packets that other machines route through this host are dropped")
    if config.filter_forwarding is not None or is_new_host(config):
        return ok("Shoal does not filter packets that other machines route through this host")
    return warning(
        "other machines on this host's link can route through it, also into private networks",
        "set `filter_forwarding = true` in host.toml and run `shoal restart`;"
        " `false` if this host is meant to be a router",
    )


def routes_ipv6(addresses: str, instance: str) -> bool:
    """Whether `ip -brief address` shows a Shoal interface with an IPv6 address."""
    return any(row.startswith(f"{instance}-") and ":" in row for row in addresses.splitlines())


def judge_forwarding(family: str, value: str, *, needed: bool) -> Finding:
    """Warn if IP forwarding is needed but off; `value` is the sysctl's value."""
    if not value:
        return warning(f"the kernel has no {family}", "boot a kernel that has it, if needed")
    if value == "0" and needed:
        return warning(
            f"{family} forwarding is off although Shoal is running: another program disables"
            " it",
            "check /etc/sysctl.conf and /etc/sysctl.d; the agent enables it again",
        )
    state = "on" if value == "1" else "off; the agent enables it when needed"
    return ok(f"{family} forwarding is {state}")


def encryption(host: CheckedHost) -> Iterable[Finding]:
    """Check whether networks can be encrypted, by the kernel or by wireguard-go."""
    add = ("unshare", "--net", "ip", "link", "add", "t0", "type", "wireguard")
    kernel = host.run(add).status == 0
    program = host.run(("wireguard-go", "--version")).status == 0
    if host.mesh() is None:
        yield judge_encryption(kernel=kernel, program=program)
    elif kernel or program:
        yield ok("the mesh encrypts all networks between hosts")
    else:
        yield problem(
            "WireGuard is not installed: this host cannot reach the other hosts of its mesh",
            _INSTALL_WIREGUARD,
        )


def judge_encryption(*, kernel: bool, program: bool) -> Finding:
    """Warn unless the kernel has WireGuard or wireguard-go is installed."""
    if kernel:
        return ok("the kernel has WireGuard: networks can be encrypted")
    if program:
        return ok(
            "networks are encrypted with the slower wireguard-go: the kernel has no WireGuard"
        )
    return warning(
        "WireGuard is not installed: this host cannot use encrypted networks",
        _INSTALL_WIREGUARD,
    )
