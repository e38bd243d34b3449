"""Chains that pick a published port's backend, one for each number of backends. Pure.

    chain pick4_3 {
        meta l4proto tcp ct timeout set "tcp_timeouts4"
        dnat ip to numgen random mod 3 . meta l4proto . th dport map @targets4
    }

The backend is random, because a counter would reset on every change. Unanswered connections
expire before the client retries, so the retry picks a backend again; by default the kernel
keeps them for two minutes, even if the host is down. Reset connections also expire early, or a
new connection from the same client port would reach the same backend for ten seconds.

The chains are netlink messages, since nftables before 1.1 has no syntax for such a map key.
`port_publisher` sends them once the table's sets exist, before any element references them.
"""

import socket
from collections.abc import Iterable, Iterator

from agent.network.netlink.channel import Request
from agent.network.nftables import expressions as expr
from agent.network.nftables import messages as nft

HALF_CLOSED_SECONDS = 3600
_FAMILIES = {4: (socket.AF_INET, 4), 6: (socket.AF_INET6, 16)}


def chain_name(family: int, size: int) -> str:
    """Return the name of the chain for that many backends."""
    return f"pick{family}_{size}"


def timeout_name(family: int) -> str:
    """Return the name of the timeout object for backends of an address family.

    The kernel cannot change such an object, so other timeouts need another name.
    """
    return f"tcp_timeouts{family}"


def declare_timeouts(table: str) -> str:
    """Return text that creates the 1 s timeouts for unanswered and reset connections."""
    words = ((4, "ip"), (6, "ip6"))
    policy = f"syn_sent : 1, close : 1, close_wait : {HALF_CLOSED_SECONDS}"
    declared = (
        f"ct timeout {timeout_name(family)}"
        f" {{ protocol tcp; l3proto {word}; policy = {{ {policy} }}; }}"
        for family, word in words
    )
    return "\n".join((f"table inet {table} {{", *declared, "}")) + "\n"


def pick_chains(
    table: str, picks: Iterable[tuple[int, int]], timeouts: bool
) -> Iterator[Request]:
    """Yield requests that create or refill the chains that pick a port's backend.

    `timeouts` says whether the table has the conntrack timeout objects.
    """
    for family, size in sorted(picks):
        chain = chain_name(family, size)
        number, length = _FAMILIES[family]
        yield nft.add_chain(table, chain)
        yield nft.flush_chain(table, chain)
        if timeouts:
            is_tcp = (expr.load_protocol(), expr.equals(bytes([socket.IPPROTO_TCP])))
            yield nft.add_rule(
                table, chain, (*is_tcp, expr.set_ct_timeout(timeout_name(family)))
            )
        yield nft.add_rule(
            table,
            chain,
            (
                expr.random_number(size, 0),
                expr.load_protocol(offset=4),
                expr.load_port(offset=8),
                expr.look_up(f"targets{family}"),
                expr.dnat(number, port_offset=length),
            ),
        )
