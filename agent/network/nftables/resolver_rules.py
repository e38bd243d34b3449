"""Rules that pass a container's queries for 127.0.0.11:53 to the agent's DNS server.

The server listens on `PORT`, because a socket on port 53 would keep the container's own DNS
server from binding 0.0.0.0:53. For UDP and for TCP:

    chain queries { type filter hook input priority 1000;
                    ip daddr 127.0.0.11 udp dport 53 udp dport set 293 }
    chain answers { type filter hook output priority -1000;
                    ip saddr 127.0.0.11 udp sport 293 udp sport set 53 }

The port changes right next to the server's socket, so conntrack and the container's firewall
see only port 53. Unlike NAT, this has no state that could outlive the rules or predate them.

The chains are in the table of `vip_rules`. `container_rules` sends the messages.
"""

import errno
import os
import socket
from contextlib import closing
from functools import cache

import msgspec

from agent.network.desired_state import RESOLVER
from agent.network.netlink.channel import NETLINK_NETFILTER, Channel, Request
from agent.network.nftables import expressions as expr
from agent.network.nftables import messages as nft
from agent.network.nftables.vip_rules import FAMILIES, TABLE, destination, source
from shoal.common.linux.netns import new_namespace

PORT = 293
"""Not assigned to any protocol, and below the ports that programs choose at random."""

ADDRESS, DNS_PORT = socket.inet_aton(RESOLVER), 53
"""Where containers send their queries."""


class Chain(msgspec.Struct, frozen=True):
    """A base chain and the expressions of its rules."""

    name: str
    kind: str
    hook: int
    priority: int
    rules: tuple[tuple[bytes, ...], ...]


def _rules(address: list[bytes], *rest: bytes) -> tuple[tuple[bytes, ...], ...]:
    """Return a rule for UDP and one for TCP, for packets where `address` is the resolver."""
    return tuple(
        (
            *address,
            expr.equals(ADDRESS),
            expr.load_protocol(),
            expr.equals(bytes([kind])),
            *rest,
        )
        for kind in (socket.IPPROTO_UDP, socket.IPPROTO_TCP)
    )


def _query_rules(*action: bytes) -> tuple[tuple[bytes, ...], ...]:
    is_query = (expr.load_port(), expr.equals(DNS_PORT.to_bytes(2)))
    return _rules(destination(FAMILIES[4]), *is_query, *action)


def _rewriting_chains() -> tuple[Chain, ...]:
    queries = _query_rules(
        expr.load_value(PORT.to_bytes(2)), expr.set_port(expr.DESTINATION_PORT)
    )
    answers = _rules(
        source(FAMILIES[4]),
        expr.load_port(field=expr.SOURCE_PORT),
        expr.equals(PORT.to_bytes(2)),
        expr.load_value(DNS_PORT.to_bytes(2)),
        expr.set_port(expr.SOURCE_PORT),
    )
    return (
        Chain("queries", "filter", nft.INPUT, 1000, queries),
        Chain("answers", "filter", nft.OUTPUT, -1000, answers),
    )


def nat_chains() -> tuple[Chain, ...]:
    """Return the chains for a kernel that does not let rules write to packets."""
    target = (expr.load_value(ADDRESS), expr.load_value(PORT.to_bytes(2), offset=4))
    queries = _query_rules(*target, expr.dnat(socket.AF_INET, port_offset=4))
    return (Chain("queries", "nat", nft.OUTPUT, 1000, queries),)


@cache
def supported_chains() -> tuple[Chain, ...]:
    """Return the chains for this host. In a user namespace, recent kernels allow only NAT."""
    chains = _rewriting_chains()
    with new_namespace() as descriptor:
        os.close(descriptor)
        channel = Channel(NETLINK_NETFILTER)
    with closing(channel):
        try:
            nft.transact(channel, [nft.add_table(TABLE), *chain_requests(chains)])
        except OSError as error:
            if error.errno not in (errno.EPERM, errno.EOPNOTSUPP, errno.EINVAL):
                raise
            return nat_chains()
    return chains


def uses_nat() -> bool:
    """Whether this host redirects the queries with NAT."""
    return any(chain.kind == "nat" for chain in supported_chains())


@cache
def chain_requests(chains: tuple[Chain, ...]) -> tuple[Request, ...]:
    """Return requests that add the chains to a table that lacks them."""
    return tuple(
        request
        for chain in chains
        for request in (
            nft.add_base_chain(TABLE, chain.name, chain.kind, chain.hook, chain.priority),
            *(nft.add_rule(TABLE, chain.name, rule) for rule in chain.rules),
        )
    )
