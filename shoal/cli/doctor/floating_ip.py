"""Check what a floating IP needs. It is only a fault if this host takes part in one."""

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from shoal.cli.doctor.finding import CheckedHost, Finding, Level, warning
from shoal.cli.doctor.programs import Program, judge
from shoal.common.host.firewall_rules import accepts, dropping_chains, drops
from shoal.common.host.programs.keepalived import STATE_FILE, files_directory, find_keepalived
from shoal.model.ingress.floating_ip import INSTALL_COMMAND

_KEEPALIVED = Program("keepalived", ("--version",), (2, 2, 7), "keepalived")
_VRRP = re.compile(r'"(protocol|l4proto)"\}\}, "right": (\{"set": \[[^\]]*)?(112\b|"vrrp")')


def floating_ip(host: CheckedHost) -> Iterable[Finding]:
    program = find_keepalived()
    version = host.run((str(program), "--version")).output if program else ""
    yield judge_keepalived(program, version)
    is_used = (files_directory(Path(host.config.run)) / STATE_FILE).exists()
    if is_used and not host.mesh() and (objects := host.nftables()) is not None:
        yield from judge_vrrp(objects, host.config.link_prefix)


def judge_keepalived(program: Path | None, version: str) -> Finding:
    """Judge the output of `--version`. The self-test starts the program."""
    if program is None:
        return warning(
            "keepalived is not installed on this host: a floating IP needs it",
            f"`{INSTALL_COMMAND}`",
        )
    finding = judge(_KEEPALIVED, str(program), version)
    if finding.level is Level.OK:
        return finding
    return warning(f"{finding.says}: a floating IP needs it", finding.helps)


def judge_vrrp(objects: Sequence[Mapping[str, Any]], instance: str) -> Iterator[Finding]:
    """Warn about nftables tables that drop input with no rule for VRRP."""
    rules = [entry["rule"] for entry in objects if "rule" in entry]
    for chain in dropping_chains(objects, f"shoal_{instance}"):
        of_table = [rule for rule in rules if rule["table"] == chain.table]
        is_open = any(
            _VRRP.search(json.dumps(rule["expr"])) and not any(map(drops, rule["expr"]))
            for rule in of_table
        )
        if chain.hook == "input" and not is_open:
            yield warning(
                f"the nftables chain `{chain.path}` drops incoming packets, and no rule names"
                " VRRP (IP protocol 112): this host may not hear who holds the floating IP",
                "`ufw allow from NODE` for each other node"
                if accepts(of_table, "ufw")
                else f"`nft insert rule {chain.path} ip protocol 112 accept`, and add the rule"
                " to the configuration that creates this table",
            )
