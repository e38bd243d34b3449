"""Docker's iptables rules for 127.0.0.11, for containers whose programs edit them.

The nodes of kind and k3d read these rules with `iptables-save`, and move them to their
gateway's IP address, because their pods cannot reach 127.0.0.11. For UDP and for TCP:

    -A OUTPUT -d 127.0.0.11 -j DOCKER_OUTPUT
    -A POSTROUTING -d 127.0.0.11 -j DOCKER_POSTROUTING
    -A DOCKER_OUTPUT -d 127.0.0.11 -p udp --dport 53 -j DNAT --to-destination 127.0.0.11:53
    -A DOCKER_POSTROUTING -s 127.0.0.11 -p udp --sport 293 -j SNAT --to-source :53

Unedited, the rules change no query: `resolver_rules` does the work. They belong to the
container, so the agent never repairs them. iptables rejects a table with nftables' own NAT, so
the rules use its matches and targets, which needs `nft_compat` but no program on the host.
"""

import socket
import struct
from collections.abc import Iterator
from contextlib import suppress

from agent.network.netlink.channel import Request
from agent.network.nftables import expressions as expr
from agent.network.nftables import messages as nft
from agent.network.nftables.resolver_rules import ADDRESS, DNS_PORT, PORT, uses_nat

_TABLE = "nat"
_MAP_ADDRESS, _MAP_PORT = 1, 2
_ALL_PORTS = (0, 0xFFFF)


def add_docker_dns_chains(netns: int) -> None:
    """Append the rules to a namespace's table `nat`, unless it has Docker's chains.

    Raises `OSError` on failure.
    """
    requests = [nft.for_ipv4(request) for request in _requests()]
    with suppress(FileExistsError):
        nft.transact_in(netns, requests)


def _requests() -> Iterator[Request]:
    yield nft.add_table(_TABLE)
    for chain, hook, priority in (
        ("OUTPUT", nft.OUTPUT, -100),
        ("POSTROUTING", nft.POSTROUTING, 100),
    ):
        yield nft.add_base_chain(_TABLE, chain, "nat", hook, priority)
        yield nft.add_chain(_TABLE, f"DOCKER_{chain}", must_be_new=True)
        jump = (*_is_resolver(expr.IPV4_DESTINATION), expr.jump_to_chain(f"DOCKER_{chain}"))
        yield nft.add_rule(_TABLE, chain, jump)
    # A connection is translated only once, so this rule hides a NAT chain of `resolver_rules`.
    target = PORT if uses_nat() else DNS_PORT
    for name, protocol in (("tcp", socket.IPPROTO_TCP), ("udp", socket.IPPROTO_UDP)):
        has_protocol = (
            expr.load_payload(expr.IPV4_PROTOCOL, 1),
            expr.equals(bytes([protocol])),
        )
        to_dns = _match_ports(name, _ALL_PORTS, (DNS_PORT, DNS_PORT))
        query = (*has_protocol, *_is_resolver(expr.IPV4_DESTINATION), to_dns, _dnat(target))
        yield nft.add_rule(_TABLE, "DOCKER_OUTPUT", query, xtables_protocol=protocol)
        from_server = _match_ports(name, (PORT, PORT), _ALL_PORTS)
        answer = (*has_protocol, *_is_resolver(expr.IPV4_SOURCE), from_server, _snat(DNS_PORT))
        yield nft.add_rule(_TABLE, "DOCKER_POSTROUTING", answer, xtables_protocol=protocol)


def _is_resolver(field: int) -> tuple[bytes, bytes]:
    return expr.load_payload(field, len(ADDRESS)), expr.equals(ADDRESS)


def _match_ports(protocol: str, source: tuple[int, int], destination: tuple[int, int]) -> bytes:
    """`struct xt_tcp` and `struct xt_udp` begin with two ranges; their other fields are 0."""
    return expr.xtables_match(protocol, struct.pack("=4H8x", *source, *destination))


def _dnat(port: int) -> bytes:
    """Revision 2, which iptables uses, takes a `struct nf_nat_range2`."""
    flags = struct.pack("=I", _MAP_ADDRESS | _MAP_PORT)
    ranges = struct.pack(">16s16s2H8x", ADDRESS, ADDRESS, port, port)
    return expr.xtables_target("DNAT", 2, flags + ranges)


def _snat(port: int) -> bytes:
    """Revision 0 takes a `struct nf_nat_ipv4_multi_range_compat` with one range."""
    head = struct.pack("=2I", 1, _MAP_PORT)
    return expr.xtables_target("SNAT", 0, head + struct.pack(">8x2H4x", port, port))
