"""Chooses a new cluster's managers and the order of joining, by who reaches whom. No I/O."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import combinations
from typing import NamedTuple

from shoal.cli.cluster.installation.checks import Objection
from shoal.model.api.mesh import MeshHostOptions
from shoal.model.errors import InvalidArgument
from shoal.model.formats.addresses import is_ip_address
from shoal.model.formats.wording import counted
from shoal.model.nodes.public_addresses import is_private

Senders = Mapping[str, set[str]]
"""For each host, in the user's order, the hosts whose UDP packets it receives."""

_USUAL_MANAGERS = 3


class Exposure(NamedTuple):
    """A host's own IP addresses, the one that ssh used, and the user's options."""

    addresses: Sequence[str]
    ssh_address: str
    options: MeshHostOptions

    @property
    def is_public(self) -> bool:
        """Whether ssh reached it at a public IP address of its own."""
        return self.ssh_address in self.addresses and not is_private(self.ssh_address)


def estimate_senders(hosts: Mapping[str, Exposure]) -> Senders:
    """Guess from addresses what could not be probed."""
    is_open = {
        name: is_ip_address(host.ssh_address) and not is_private(host.ssh_address)
        for name, host in hosts.items()
    }
    if not any(is_open.values()):
        is_open = {name: host.ssh_address in host.addresses for name, host in hosts.items()}
    return {name: set(hosts) - {name} if is_open[name] else set() for name in hosts}


def manager_count(hosts: int, wanted: int | None, named: int) -> int:
    """Return the number for `--managers`, which `--manager` or the number of hosts implies."""
    if wanted is None:
        return named or (_USUAL_MANAGERS if hosts >= _USUAL_MANAGERS else 1)
    if not max(named, 1) <= wanted <= hosts:
        raise InvalidArgument(
            f"--managers must be from {max(named, 1)} to {hosts}, the number of hosts"
        )
    return wanted


def ranked(senders: Senders) -> list[str]:
    """Return the hosts, those that most others reach first."""
    return sorted(senders, key=lambda name: -len(senders[name]))


def choose_managers(senders: Senders, count: int, required: Sequence[str]) -> list[str]:
    """Return the managers, the most reachable one first."""
    order = ranked(senders)
    others = [name for name in order if name not in required]
    chosen = {*required, *others[: max(count - len(set(required)), 0)]}
    return [name for name in order if name in chosen]


def join_waves(senders: Senders, joined: Sequence[str]) -> list[list[str]]:
    """Group the other hosts so that each has a direct path to a host of an earlier group."""
    waves, inside = [], list(joined)
    while left := [name for name in ranked(senders) if name not in inside]:
        waves.append([n for n in left if any(_meet(senders, n, o) for o in inside)] or left)
        inside += waves[-1]
    return waves


def check_paths(senders: Senders, hosts: Mapping[str, Exposure]) -> Iterator[Objection]:
    """Object to probed hosts that would have no path, or depend on one reachable host."""
    names = list(senders)
    relays = [name for name in names if hosts[name].options.allows_relay]
    apart = [
        pair
        for pair in combinations(names, 2)
        if not _meet(senders, *pair)
        and not any(all(_meet(senders, relay, end) for end in pair) for relay in relays)
    ]
    if apart:
        yield from _without_path(senders, hosts, apart)
        return
    for name, host in hosts.items():
        if host.is_public and not senders[name]:
            text = f"no packet arrived at its UDP port {host.options.port}.\n  {_open(host)}."
            yield Objection(name, "udp", text, is_warning=True)
    reachable = [name for name in names if len(senders[name]) == len(names) - 1]
    if len(reachable) == 1:
        yield Objection(
            reachable[0],
            "udp",
            "it is the only host that all others can reach. While it is down, they may be cut"
            " off from each other.\n  Add a second host with an open UDP port.",
            is_warning=True,
        )


def even_managers_warning(count: int) -> str:
    """Return a warning, or nothing for an odd number."""
    if count % 2:
        return ""
    return (
        f"warning: {count} managers tolerate no more failures than"
        f" {counted(count - 1, 'manager')}; use an odd number"
    )


def _without_path(
    senders: Senders, hosts: Mapping[str, Exposure], apart: list[tuple[str, str]]
) -> Iterator[Objection]:
    """Blame as few hosts as possible."""
    while apart:
        name = max(reversed(list(hosts)), key=lambda n: sum(n in pair for pair in apart))
        others = [end for pair in apart if name in pair for end in pair if end != name]
        apart = [pair for pair in apart if name not in pair]
        shared = [n for n in hosts if _meet(senders, n, name) and _meet(senders, n, others[0])]
        if shared:
            remedy = f"Leave out --no-relay for {shared[0]}. Or: {_open(hosts[name])}"
        elif any(senders[other] for other in others):
            remedy = (
                "Its network blocks outgoing UDP, or has no route to them. Allow UDP to port"
                f" {hosts[others[0]].options.port}: the mesh cannot use TCP"
            )
        else:
            remedy = f"At least one host must be reachable. {_open(hosts[others[0]])}"
        text = f"no UDP packet passes between it and {', '.join(others)}.\n  {remedy}."
        yield Objection(name, "udp", text)


def _open(host: Exposure) -> str:
    return (
        f"Open UDP port {host.options.port} in the firewall of the host and of its provider, or"
        " forward it on the router and give --endpoint"
    )


def _meet(senders: Senders, one: str, other: str) -> bool:
    return one in senders[other] or other in senders[one]
