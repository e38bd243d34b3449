"""Check that other firewalls accept the mesh: its UDP port, and everything on its device."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from shoal.cli.doctor.finding import CheckedHost, Finding, Level, problem, warning
from shoal.cli.doctor.mesh import own_port
from shoal.common.host.config import HostConfig
from shoal.common.host.firewall_rules import BaseChain, accepts, dropping_chains, drops
from shoal.common.host.mesh_file import mesh_device
from shoal.model.formats.addresses import without_prefix
from shoal.model.nodes.public_addresses import public_addresses

_UDP_PORTS = [{"payload": {"protocol": name, "field": "dport"}} for name in ("udp", "th")]


def firewalls(host: CheckedHost) -> Iterable[Finding]:
    """Check the input chains of a host in a mesh; `network.firewalls` does the rest."""
    if (mesh := host.mesh()) is None:
        return
    if (objects := host.nftables()) is not None:
        is_behind_nat = not public_addresses(mesh.topology.peers).get(mesh.address)
        for found in judge_input(objects, host.config, own_port(mesh), mesh.topology.subnet):
            if found.level is Level.PROBLEM or not is_behind_nat:  # it needs no open port
                yield found


def judge_input(
    objects: Sequence[Mapping[str, Any]], config: HostConfig, port: int, subnet: str
) -> Iterator[Finding]:
    """Report input chains that drop by default and have no rules for the mesh.

    `subnet` is empty if the mesh has none yet.
    """
    device = mesh_device(config)
    inside = [device, f"{config.link_prefix}-*"] + ([without_prefix(subnet)] if subnet else [])
    sets = {f"@{s['name']}": s.get("elem", []) for e in objects if (s := e.get("set"))}
    for chain in dropping_chains(objects, f"shoal_{config.link_prefix}"):
        if chain.hook != "input":
            continue
        rules = [
            rule
            for entry in objects
            if (rule := entry.get("rule"))
            if (rule["family"], rule["table"]) == (chain.family, chain.table)
        ]
        open_port, open_device = _commands(chain, port, device, is_ufw=accepts(rules, "ufw"))
        says = f"the nftables chain `{chain.path}` drops incoming packets, and no rule names"
        if chain.family != "ip6" and not any(accepts(rules, name) for name in inside):
            yield problem(
                f"{says} the interface {device}: other nodes cannot reach this host's agent,"
                " manager or containers",
                open_device,
            )
        if not _accepts_udp(rules, port, sets):
            yield warning(
                f"{says} UDP port {port}: other hosts cannot open a path to this one, and it"
                " cannot be a relay",
                f"{open_port}. The mesh needs no other port",
            )


def _accepts_udp(
    rules: Iterable[Mapping[str, Any]], port: int, sets: Mapping[str, Any]
) -> bool:
    """Whether a non-dropping rule matches this UDP port. A rule for TCP does not count."""
    return any(
        _includes(match["right"], port, sets)
        for rule in rules
        if not any(map(drops, rule["expr"]))
        for step in rule["expr"]
        if (match := step.get("match")) and match["op"] == "==" and match["left"] in _UDP_PORTS
    )


def _includes(ports: Any, port: int, sets: Mapping[str, Any]) -> bool:
    match ports:
        case {"range": [int(first), int(last)]}:
            return first <= port <= last
        case {"set": members} | [*members]:
            return any(_includes(member, port, sets) for member in members)
        case str():
            return _includes(sets.get(ports), port, sets)
        case _:
            return bool(ports == port)


def ufw_commands(port: int, device: str) -> tuple[str, str]:
    """Return the commands that make ufw accept the mesh's port, and its device."""
    return f"ufw allow {port}/udp", f"ufw allow in on {device}"


def _commands(chain: BaseChain, port: int, device: str, *, is_ufw: bool) -> tuple[str, str]:
    """Return how to accept the port, and how to accept the device."""
    if is_ufw:
        open_port, open_device = ufw_commands(port, device)
        return f"`{open_port}`", f"`{open_device}`"
    if chain.table == "firewalld":
        change = "`firewall-cmd --permanent {} && firewall-cmd --reload`"
        return (
            change.format(f"--add-port={port}/udp"),
            change.format(f"--zone=trusted --add-interface={device}"),
        )
    keep = "and add the rule to the configuration that creates this table"
    return (
        f"`nft insert rule {chain.path} udp dport {port} accept`, {keep}",
        f"`nft insert rule {chain.path} iifname {device} accept`, {keep}",
    )
