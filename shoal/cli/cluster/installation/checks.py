"""Decides from their facts whether hosts can become nodes. Nothing here does I/O."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from shlex import quote
from statistics import median
from typing import NamedTuple

from shoal.cli.cluster.installation.firewall_check import firewall_findings
from shoal.cli.cluster.installation.host_facts import HostFacts
from shoal.cli.doctor.finding import Finding, Level
from shoal.cli.doctor.limits import judge_memory
from shoal.common.host.config import HostConfig
from shoal.common.host.ports import AGENT_PORT, MANAGER_PORTS
from shoal.common.host.swarm_ports import beside_swarm
from shoal.model.api.packages import ARCHITECTURES
from shoal.model.api.self_test import MEMORY_REMEDY
from shoal.model.problems.wrong_clocks import MAX_SKEW, TOLERATED_SKEW

CHECKS = ("system", "disk", "clock", "ports", "firewall", "udp", "self-test")
"""The checks that `--skip-check` can turn into warnings."""

_OLDEST = {"debian": (12,), "ubuntu": (24, 4)}
_SYSTEMS = "Debian 12 or newer, or Ubuntu 24.04 or newer"
_NEEDED_BYTES = 1 << 30
_WEB_PORTS = (80, 443)
_OWNER = re.compile(r'users:\(\("([^"]*)",pid=(\d+)')


class Objection(NamedTuple):
    """A host's problem, with its remedy. `check` is empty if it cannot be skipped."""

    host: str
    check: str
    text: str
    is_warning: bool = False


class Applicant(NamedTuple):
    """A host that is in no cluster. `mesh_port` is None for a cluster without a mesh.

    Attributes:
        has_mesh_device: an interrupted command has left its device, which holds the port.
    """

    name: str
    facts: HostFacts
    mesh_port: int | None
    has_mesh_device: bool = False


def check_hosts(
    applicants: Sequence[Applicant],
    node_names: Sequence[str],
    cluster_clock: float | None,
    down_names: Sequence[str] = (),
) -> list[Objection]:
    """Check hosts that join nodes with these names and this `clock_ahead`, if there are any."""
    found = [*_duplicates(applicants, node_names, down_names)]
    found += _clocks(applicants, cluster_clock)
    for applicant in applicants:
        found += _system(applicant)
        found += _ports(applicant)
        findings = firewall_findings(applicant.facts.listings, applicant.mesh_port)
        found += objections_of(applicant.name, "firewall", findings)
    return found


def objections_of(host: str, check: str, findings: Iterable[Finding]) -> Iterator[Objection]:
    """Convert the warnings and problems of one of `shoal doctor`'s checks."""
    for finding in findings:
        if finding.level is not Level.OK:
            text = f"{finding.says}.\n  To fix it: {finding.helps}."
            yield Objection(host, check, text, finding.level is Level.WARNING)


def memory_warnings(name: str, facts: HostFacts, *, is_manager: bool) -> Iterator[Objection]:
    """Warn of a host that is too small for the role that it is about to get."""
    if facts.memory_bytes is not None:
        yield from objections_of(
            name, "", judge_memory(facts.memory_bytes, is_manager=is_manager)
        )


def same_machines(facts: Mapping[str, HostFacts]) -> Iterator[Objection]:
    """Object to each destination that leads to the same host as an earlier one."""
    first: dict[str, str] = {}
    for name, host in facts.items():
        if host.identity and first.setdefault(host.identity, name) != name:
            text = f"it is the same host as {first[host.identity]}.\n  Name each host once."
            yield Objection(name, "", text)


def _duplicates(
    applicants: Sequence[Applicant], nodes: Sequence[str], down: Sequence[str]
) -> Iterator[Objection]:
    owners = {node.lower(): f"node {node}" for node in nodes}
    for name, facts, *_ in applicants:
        if facts.hostname.lower() in map(str.lower, down):
            yield Objection(
                name,
                "",
                f"its hostname is that of node {facts.hostname}, which is down.\n  To take"
                " that node's place, with its role and labels, run `shoal node add --replace"
                f" {quote(name)}`. The cluster loses that node's volumes. If that node will"
                " return, rename this host with `hostnamectl set-hostname NAME`.",
            )
        elif (owner := owners.get(facts.hostname.lower())) is not None:
            yield Objection(
                name,
                "",
                f"its hostname {facts.hostname} is also that of {owner}.\n  Give it its own"
                " with `hostnamectl set-hostname NAME`"
                + (", then run `shoal restart` there." if facts.is_running else "."),
            )
        owners.setdefault(facts.hostname.lower(), name)


def _clocks(applicants: Sequence[Applicant], cluster: float | None) -> Iterator[Objection]:
    """Only the hosts must agree. This machine's clock decides between two of them."""
    clocks = [applicant.facts.clock_ahead for applicant in applicants]
    if cluster is None:
        cluster = median(clocks if len(clocks) % 2 else [*clocks, 0])
    for name, facts, *_ in applicants:
        ahead = facts.clock_ahead - cluster
        if abs(ahead) > TOLERATED_SKEW.total_seconds():
            yield Objection(
                name,
                "clock",
                f"its clock is {abs(ahead):.0f} s {'ahead of' if ahead > 0 else 'behind'} the"
                " other hosts' clocks, and certificates depend on them.\n  Turn on NTP:"
                " `timedatectl set-ntp true`, or install chrony.",
                is_warning=abs(ahead) <= MAX_SKEW.total_seconds(),
            )


def _system(applicant: Applicant) -> Iterator[Objection]:
    name, facts = applicant.name, applicant.facts
    if facts.kernel != "Linux":
        yield Objection(name, "", f"it runs {facts.kernel}.\n  Nodes need {_SYSTEMS}.")
        return
    if facts.lacks_memory_controller:
        text = (
            "its kernel has no memory controller, so memory limits do not work there.\n "
            f" To fix it: {MEMORY_REMEDY}."
        )
        yield Objection(name, "system", text, is_warning=True)
    if not facts.is_running:
        yield from system_objections(name, facts)


def system_objections(name: str, facts: HostFacts) -> Iterator[Objection]:
    """Yield the reasons why the package cannot be installed on a Linux host."""
    if facts.architecture not in ARCHITECTURES:
        yield Objection(
            name,
            "",
            f"its system is for {facts.architecture}.\n  Install a 64-bit system for"
            f" {' or '.join(ARCHITECTURES)}.",
        )
    release = tuple(map(int, re.findall(r"\d{1,4}", facts.os_version)))
    if not facts.has_apt or (release and release < _OLDEST.get(facts.os_id, ())):
        text = f"it runs {facts.os_name or 'an unknown Linux'}.\n  Install {_SYSTEMS}."
        yield Objection(name, "system", text)
    elif not facts.has_systemd:
        yield Objection(
            name,
            "system",
            "systemd is not running, so nothing would start Shoal.\n  Use a virtual machine or"
            " a server, not a container.",
        )
    if facts.free_bytes is not None and facts.free_bytes < _NEEDED_BYTES:
        yield Objection(
            name,
            "disk",
            f"/var/lib has {facts.free_bytes >> 20} MB free.\n  Free at least"
            f" {_NEEDED_BYTES >> 20} MB.",
        )


def _ports(applicant: Applicant) -> Iterator[Objection]:
    name, facts, mesh_port, has_mesh_device = applicant
    owners = port_owners(facts.listings.get("listeners", ""))
    if mesh_port and not has_mesh_device and (owner := owners.get(("udp", mesh_port))):
        yield Objection(
            name,
            "ports",
            f"UDP port {mesh_port} is used by {owner}.\n  Choose another port with --mesh-port"
            f" {name}=PORT.",
        )
    config = beside_swarm(HostConfig()) if facts.is_in_docker_swarm else HostConfig()
    for port in (*MANAGER_PORTS, AGENT_PORT):
        number = getattr(config, port.setting)
        owner = owners.get(("tcp", number))
        if owner and not owner.startswith("shoal") and port.setting not in facts.settings:
            yield Objection(
                name,
                "ports",
                f"TCP port {number} ({port.purpose}) is used by {owner}.\n  Stop that process,"
                f" or set `{port.setting}` in /etc/shoal/host.toml.",
            )
    if taken := [number for number in _WEB_PORTS if ("tcp", number) in owners]:
        yield Objection(
            name,
            "ports",
            f"TCP port {taken[0]} is used by {owners['tcp', taken[0]]}.\n  Stop it before you"
            " deploy an app with a domain: the ingress needs ports 80 and 443.",
            is_warning=True,
        )


def port_owners(listing: str) -> dict[tuple[str, int], str]:
    """Return the owner of each protocol and port in the output of `ss -Hlntup`."""
    owners = {}
    for row in listing.splitlines():
        words = row.split()
        if len(words) > 4 and (port := words[4].rpartition(":")[2]).isdecimal():
            found = _OWNER.search(row)
            owner = f"{found[1]} (pid {found[2]})" if found else "the kernel"
            owners[words[0], int(port)] = owner
    return owners
