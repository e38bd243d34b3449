"""Keeps a visitor whom another node forwards from passing as a private client. Pure.

A node without a running Traefik forwards connections, so the visitor's address is unknown.
Traefik sees one of `HIDDEN_CLIENTS`, or that node's IP address on the gateway network if the
client is on that node. Allow lists and `ClientIP()` therefore lose these ranges. No real client
has such an address. This node's own subnet stays for its programs and containers.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from ipaddress import IPv4Network, collapse_addresses, ip_network, summarize_address_range

from agent.network.link_plan import ipv6_subnet_of
from shoal.model.assignment import HIDDEN_CLIENTS, MeshPart
from shoal.model.formats.addresses import AnyNetwork
from shoal.model.ingress.rule_parts import with_client_ips
from shoal.model.ingress.traefik_options import ALLOW_LISTS, NOBODY, Options

_IPV6_BITS = 128


def forwarding_ranges(mesh: MeshPart) -> tuple[str, ...]:
    """Return the IPv4 and IPv6 ranges from which other nodes forward connections."""
    return _merged(tuple(peer.subnet for peer in mesh.peers if peer.subnet), mesh.prefix6)


@lru_cache(maxsize=1)  # each assignment repeats all peers
def _merged(subnets: tuple[str, ...], prefix6: str) -> tuple[str, ...]:
    ipv4 = [str(network) for network in collapse_addresses(map(IPv4Network, subnets))]
    ipv6 = [ipv6_subnet_of(prefix6, subnet) for subnet in ipv4 if prefix6]
    return (*ipv4, *ipv6, *HIDDEN_CLIENTS)


def router_without(forwarders: Sequence[str], router: Options) -> Options:
    """Return a router whose `ClientIP()` matchers match no forwarded connection."""
    if "ClientIP(" not in router.get("rule", ""):
        return router
    networks = [ip_network(text) for text in forwarders]

    def narrowed(text: str) -> list[str]:
        try:
            return _remaining([text], networks)
        except ValueError:  # Traefik reports the invalid range, and drops the router
            return [text]

    return router | {"rule": with_client_ips(router["rule"], narrowed)}


def middleware_without(forwarders: Sequence[str], middleware: Options) -> Options:
    """Return a middleware whose allow list, if it is one, admits no forwarded connection."""
    for kind in ALLOW_LISTS:
        if (options := middleware.get(kind)) is None:
            continue
        strategy = options.get("ipStrategy", {})
        if strategy.get("depth", 0) > 0 or strategy.get("excludedIPs"):
            continue  # it reads `X-Forwarded-For`, which Traefik accepts from no node
        networks = [_as_compared(ip_network(text), strategy) for text in forwarders]
        return {kind: options | {"sourceRange": _remaining(options["sourceRange"], networks)}}
    return middleware


def _as_compared(network: AnyNetwork, strategy: Options) -> AnyNetwork:
    """With `ipv6Subnet`, Traefik compares the first address of the client's subnet."""
    length = strategy.get("ipv6Subnet", _IPV6_BITS)
    if network.version == 6 and 0 <= length < network.prefixlen:
        return network.supernet(new_prefix=length)
    return network


def _remaining(allowed: Iterable[str], forwarders: Sequence[AnyNetwork]) -> list[str]:
    """Return the ranges without the forwarders. Traefik refuses an empty list."""
    return [part for text in allowed for part in _parts(text, forwarders)] or [NOBODY]


def _parts(text: str, forwarders: Sequence[AnyNetwork]) -> Iterator[str]:
    network = ip_network(text, strict=False)
    holes = sorted(
        (int(other.network_address), int(other.broadcast_address))
        for other in forwarders
        if other.network_address in network or network.network_address in other
    )
    if not holes or network.prefixlen == 0:  # a range of all addresses has the visitor's too
        yield text
        return
    address = type(network.network_address)
    start, end = int(network.network_address), int(network.broadcast_address)
    for first, last in (*holes, (end + 1, end + 1)):
        if start < first:
            yield from map(str, summarize_address_range(address(start), address(first - 1)))
        start = max(start, last + 1)
