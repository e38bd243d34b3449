"""Check what replicated volumes need. It is only a fault if this host holds a copy."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from shoal.cli.doctor.finding import CheckedHost, Finding, ok, problem, warning
from shoal.common.host.firewall_rules import accepts, dropping_chains
from shoal.common.host.ports import REPLICATION_PORTS
from shoal.common.host.programs.replication_support import check_requirements
from shoal.model.errors import FailedPrecondition


def replication(host: CheckedHost) -> Iterable[Finding]:
    has_copies = any((host.config.replicated_volumes / "images").glob("*"))
    try:
        programs = check_requirements()
    except FailedPrecondition as error:
        if has_copies:
            yield problem("this host cannot use its copies of replicated volumes", str(error))
        else:
            yield ok(f"this host holds no replicated volume, and could not: {error}")
        return
    yield ok(f"{programs.storage_daemon} is {programs.version}, safe for replicated volumes")
    if has_copies and not host.mesh() and (objects := host.nftables()) is not None:
        yield from judge_ports(objects, host.config.link_prefix)


def judge_ports(objects: Sequence[Mapping[str, Any]], instance: str) -> Iterator[Finding]:
    """Warn about nftables tables that drop input with no rule for the copies' ports."""
    first, last = REPLICATION_PORTS[0], REPLICATION_PORTS[-1]
    rules = [entry["rule"] for entry in objects if "rule" in entry]
    for chain in dropping_chains(objects, f"shoal_{instance}"):
        of_table = [rule for rule in rules if rule["table"] == chain.table]
        if chain.hook == "input" and not accepts(of_table, first):
            yield warning(
                f"the nftables chain `{chain.path}` drops incoming packets, and no rule names"
                f" TCP ports {first}-{last}: this host's copies of volumes may stay stale",
                f"`ufw allow proto tcp from NETWORK to any port {first}:{last}`"
                if accepts(of_table, "ufw")
                else f"`nft insert rule {chain.path} tcp dport {first}-{last} accept`, and add"
                " the rule to the configuration that creates this table",
            )
