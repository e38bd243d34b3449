"""Check for other firewalls that drop packets, IP forwarding, and encryption."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from shoal.cli.doctor.finding import CheckedHost, Finding, ok, problem, warning
from shoal.common.host.config import HostConfig
from shoal.common.host.firewall_rules import accepts, dropping_chains, firewall_findings
from shoal.common.host.new_host import is_new_host
from shoal.model.api.node_checks.ingress_checks import FirewallFinding

_INSTALL_WIREGUARD = "`apt-get install wireguard-go`, or a kernel with CONFIG_WIREGUARD"


def firewalls(host: CheckedHost, *, opened_by_agent: bool = False) -> Iterable[Finding]:
    """Check whether other firewalls drop container traffic."""
    vxlan_port = None if host.mesh() else host.config.vxlan_port
    found = firewall_findings(
        host.run, host.config.link_prefix, vxlan_port, opened_by_agent=opened_by_agent
    )
    return [*map(as_finding, found)] or [ok("no other firewall drops packets of containers")]


def as_finding(found: FirewallFinding) -> Finding:
    return (problem if found.is_certain else warning)(found.says, found.helps)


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
