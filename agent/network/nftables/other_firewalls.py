"""Allows Shoal's traffic through the host's other firewalls: Docker's and firewalld.

If another table drops a packet, an accept in ours cannot override that. So if Docker's chain
`DOCKER-USER` exists, marked rules are added after the user's own. They accept all traffic from
and to our bridges, leaving the decision to our table; Docker still decides on traffic to its
bridges. With firewalld, our bridges join the zone `trusted`, at run time only. All of it is
checked at each repair and removed with the instance. `shoal doctor` reports any other firewall
that drops our traffic.

Only firewalls of this network namespace are changed: iptables works on that of the calling
thread, and firewalld must run in the same one.
"""

import os
import re
import shutil
from collections.abc import Callable, Collection, Iterator, Sequence
from pathlib import Path

import structlog

from agent.network.link_plan import KernelNames
from shoal.common.linux.programs import ProgramResult, run_program

_log = structlog.get_logger(__name__)
_CHAIN = "DOCKER-USER"
_PROGRAMS = ("iptables", "ip6tables")
_DOCKER_BRIDGES = re.compile(r"docker0|docker_gwbridge|br-[0-9a-f]{12}")


Run = Callable[[Sequence[str], str], ProgramResult]
"""Runs a program with this input; the status of a missing program is 127."""


def wanted_rules(
    names: KernelNames, links: Collection[str], custom_bridges: Collection[str] = ()
) -> list[str]:
    """Return our rules for `DOCKER-USER`; `links` are all links of the host.

    `custom_bridges` are our bridges with user-defined names.
    """
    mark = f"-m comment --comment {names.table} -j"
    docker_bridges = sorted(
        link for link in links if _DOCKER_BRIDGES.fullmatch(link) and link not in custom_bridges
    )
    return [
        rule
        for ours in _bridges(names, custom_bridges)
        for rule in (
            *(f"-A {_CHAIN} -i {ours} -o {bridge} {mark} RETURN" for bridge in docker_bridges),
            f"-A {_CHAIN} -i {ours} {mark} ACCEPT",
            f"-A {_CHAIN} -o {ours} {mark} ACCEPT",
        )
    ]


def _bridges(names: KernelNames, custom_bridges: Collection[str]) -> tuple[str, ...]:
    """Return patterns for all our bridges, as iptables and firewalld match them."""
    return (f"{names.prefix}-+", *sorted(custom_bridges))


def chain_changes(listing: str, wanted: Sequence[str], mark: str) -> list[str]:
    """Return lines for `iptables-restore` that correct our rules; empty if they are correct.

    They go after all other rules, but before an unconditional RETURN.
    """
    rules = [line for line in listing.splitlines() if line.startswith("-A ")]
    ours = [rule for rule in rules if f"--comment {mark} " in rule]
    others = [rule for rule in rules if rule not in ours]
    ends = [number for number, rule in enumerate(others) if rule == f"-A {_CHAIN} -j RETURN"]
    position = ends[0] if ends else len(others)
    if rules == [*others[:position], *wanted, *others[position:]]:
        return []
    return [
        *(rule.replace("-A ", "-D ", 1) for rule in ours),
        *(
            rule.replace(f"-A {_CHAIN}", f"-I {_CHAIN} {position + number}", 1)
            for number, rule in enumerate(wanted, 1)
        ),
    ]


class OtherFirewalls:
    """Manages the exceptions for Shoal's traffic in Docker's iptables rules and firewalld."""

    def __init__(
        self,
        names: KernelNames,
        run: Run | None = None,
        guards_this_namespace: Callable[[], bool] | None = None,
    ) -> None:
        self._names = names
        self._run = run or run_program
        self._guards_this_namespace = guards_this_namespace or firewalld_guards_this_namespace
        self._failed: set[str] = set()
        self._trusted = False
        self._bridges = _bridges(names, ())

    def apply(
        self, links: Collection[str], *, changed: bool, custom_bridges: Collection[str] = ()
    ) -> None:
        """Add or repair our exceptions; `changed` forces a recheck of firewalld."""
        for program in _PROGRAMS:
            self._set_rules(program, wanted_rules(self._names, links, custom_bridges))
        bridges = _bridges(self._names, custom_bridges)
        if changed or not self._trusted or bridges != self._bridges:
            for gone in {*self._bridges} - {*bridges}:
                self._set_trusted("remove", gone)
            self._bridges = bridges
            self._trusted = not [
                bridge for bridge in bridges if not self._set_trusted("add", bridge)
            ]

    def remove(self) -> None:
        """Remove our iptables rules and firewalld zone entries."""
        for program in _PROGRAMS:
            self._set_rules(program, [])
        for bridge in self._bridges:
            self._set_trusted("remove", bridge)
        self._trusted = False

    def _set_rules(self, program: str, wanted: Sequence[str]) -> None:
        listed = self._run((program, "-w", "-S", _CHAIN), "")
        if listed.status != 0:
            return  # iptables or Docker's chain is missing
        changes = chain_changes(listed.output, wanted, self._names.table)
        if changes:
            text = "\n".join(("*filter", *changes, "COMMIT", ""))
            done = self._run((f"{program}-restore", "-w", "--noflush"), text)
            self._log_result(program, done)

    def _set_trusted(self, verb: str, bridges: str) -> bool:
        """Add or remove a bridge in firewalld's zone `trusted`; return whether it worked."""
        if not self._guards_this_namespace():
            return True
        zone = ("firewall-cmd", "--zone=trusted")
        there = self._run((*zone, f"--query-interface={bridges}"), "").status == 0
        if verb == "add" and there:
            return True
        done = self._run((*zone, f"--{verb}-interface={bridges}"), "")
        self._log_result("firewalld", done)
        return done.status == 0

    def _log_result(self, what: str, done: ProgramResult) -> None:
        """Log the result; a failure is logged only once until the next success."""
        if done.status == 0:
            self._failed.discard(what)
            _log.info("other firewall changed to allow our traffic", firewall=what)
        elif what not in self._failed:
            self._failed.add(what)
            _log.warning(
                "other firewall may drop our traffic", firewall=what, reason=done.output
            )


def firewalld_guards_this_namespace() -> bool:
    """Whether firewalld runs in the network namespace of the calling thread."""
    if shutil.which("firewall-cmd") is None:
        return False
    own = os.stat("/proc/thread-self/ns/net").st_ino
    return any(namespace == own for namespace in _namespaces_of("firewalld"))


def _namespaces_of(name: str) -> Iterator[int]:
    for process in Path("/proc").iterdir():
        if process.name.isdigit():
            try:
                if (process / "comm").read_text().strip() == name:
                    yield (process / "ns/net").stat().st_ino
            except OSError:
                continue  # the process has exited
