"""Lists the endpoints at which a peer may be reached, best first. Pure."""

from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum
from functools import lru_cache
from ipaddress import ip_address, ip_network

from shoal.model.errors import InvalidArgument
from shoal.model.formats.addresses import host_and_port
from shoal.model.mesh import MeshPeer, relay_port
from shoal.model.validate.mesh import canonical_endpoint, is_in_mesh

_PRIVATE = tuple(
    map(
        ip_network,
        ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7"),
    )
)
_SITE_BYTES = {4: 2, 6: 6}  # addresses in one /16 or /48 may be on one LAN
_RELAYS_AT_ONCE = 2
_RELAY_TURN_SECONDS = 10


class Rank(IntEnum):
    """The kinds of path, best first."""

    LAN = 0
    IPV6 = 1
    IPV4 = 2
    RELAYED = 3


def host_of(endpoint: str) -> str:
    """Return an endpoint without its port.

    >>> host_of("[2001:db8::1]:51822"), host_of("home.example.com:51822")
    ('2001:db8::1', 'home.example.com')
    """
    return endpoint.rpartition(":")[0].strip("[]")


def is_address(host: str) -> bool:
    """Whether a host is an IP address, and not a name."""
    return _site(host) is not None


def is_usable(endpoint: str) -> bool:
    """Whether a text is an IP address with a port, as WireGuard accepts it.

    >>> is_usable("192.0.2.1:4500"), is_usable("192.0.2.1"), is_usable("example.com:4500")
    (True, False, False)
    """
    try:
        return canonical_endpoint(endpoint) == endpoint and is_address(host_of(endpoint))
    except InvalidArgument:
        return False


def relay_of(endpoint: str, subnet: str) -> str:
    """Return the mesh address of an endpoint's relay; "" for a direct endpoint."""
    host = host_of(endpoint)
    return host if is_in_mesh(host, subnet) else ""


def rank_of(endpoint: str, subnet: str, own_addresses: Iterable[str]) -> Rank:
    """Classify an endpoint. `LAN` is a guess: two homes often use the same addresses."""
    if relay_of(endpoint, subnet):
        return Rank.RELAYED
    host = host_of(endpoint)
    if (site := _site(host)) and any(site == _site(own) for own in own_addresses):
        return Rank.LAN
    return Rank.IPV6 if ":" in host and not site else Rank.IPV4


def is_behind_nat(peer: MeshPeer) -> bool:
    """Whether other hosts see this one at an address that it does not have itself."""
    return any(host_of(seen) not in peer.own_addresses for seen in peer.seen_endpoints)


def direct_endpoints(
    peer: MeshPeer,
    subnet: str,
    own_addresses: Sequence[str],
    resolved: Mapping[str, Sequence[str]],
) -> tuple[str, ...]:
    """Return a peer's direct endpoints; `resolved` has the IP addresses of names."""
    given = [
        host_and_port(address, int(endpoint.rpartition(":")[2]))
        for endpoint in peer.given_endpoints
        for address in resolved.get(host_of(endpoint), (host_of(endpoint),))
    ]
    own = [host_and_port(address, peer.port) for address in peer.own_addresses]
    # A symmetric NAT shows each host another port, so one for each address is enough.
    seen = {host_of(endpoint): endpoint for endpoint in reversed(peer.seen_endpoints)}
    forwarded = [host_and_port(host, peer.port) for host in seen]
    has_ipv6 = {":" in address for address in own_addresses}
    guessed = [
        endpoint
        for endpoint in (*own, *seen.values(), *forwarded)
        if endpoint.startswith("[") in has_ipv6
    ]

    def order(endpoint: str) -> tuple[bool, Rank]:
        rank = rank_of(endpoint, subnet, own_addresses)
        is_other_site = rank is not Rank.LAN and bool(_site(host_of(endpoint)))
        is_unlikely = is_other_site and endpoint not in given
        return is_unlikely or endpoint.startswith("[") not in has_ipv6, rank

    usable = (
        endpoint
        for endpoint in dict.fromkeys((*given, *guessed))
        if is_address(host := host_of(endpoint))
        and host not in own_addresses
        and not relay_of(endpoint, subnet)
    )
    return tuple(sorted(usable, key=order))


def relay_endpoints(
    peer: MeshPeer, subnet: str, reached: Iterable[MeshPeer], wall: float
) -> tuple[list[str], list[str]]:
    """Return endpoints on relays that are known to reach the peer, and on others.

    `reached` are the hosts to which this one has a working direct path. Both ends of a path
    sort them in the same way, and take the next few by the clock.
    """
    known: list[str] = []
    others: list[str] = []
    port = relay_port(subnet, peer.address)
    for relay in sorted(reached, key=lambda r: (is_behind_nat(r), not r.is_manager, r.address)):
        if relay.allows_relay and relay.address != peer.address:
            is_known = relay.has_direct_path(peer)
            (known if is_known else others).append(host_and_port(relay.address, port))
    return _turn(known, wall), _turn(others, wall)


def _turn(relays: list[str], wall: float) -> list[str]:
    """Return the best relay, and those of the others whose turn it is."""
    best, others = relays[:1], relays[1:]
    if len(others) > _RELAYS_AT_ONCE:
        first = int(wall / _RELAY_TURN_SECONDS) * _RELAYS_AT_ONCE % len(others)
        others = (others + others)[first : first + _RELAYS_AT_ONCE]
    return best + others


@lru_cache(maxsize=4096)
def _site(host: str) -> bytes | None:
    """Return the site prefix of a private address; empty for a public one, None for a name."""
    try:
        address = ip_address(host)
    except ValueError:
        return None
    is_private = any(address in network for network in _PRIVATE)
    return address.packed[: _SITE_BYTES[address.version]] if is_private else b""
