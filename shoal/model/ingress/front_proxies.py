"""The load balancers, CDNs and tunnels in front of the ingress, and Traefik's flags. Pure."""

import re
from collections.abc import Iterable, Sequence
from ipaddress import IPv6Address, ip_address, ip_interface, ip_network

from shoal.model.assignment import HIDDEN_CLIENTS
from shoal.model.errors import InvalidArgument
from shoal.model.formats.addresses import AnyNetwork, is_ip_address, network_of
from shoal.model.formats.numbers import parse_bool
from shoal.model.ingress.routes import HTTP, HTTPS
from shoal.model.objects import KeyedObject

TRUSTED_PROXY, PROXY_PROTOCOL = "--trusted-proxy", "--proxy-protocol"
HEADERS, PROTOCOL = "forwardedheaders", "proxyprotocol"
"""Traefik's groups of options for the two flags."""
MAX_RANGES = 256
_SHORTEST_PREFIX = {4: 8, 6: 16}
"""No provider's proxies need a wider range, and it would contain visitors."""
_EVERYONE = ("0.0.0.0/0", "::/0")
_IPV4_MAPPED = ip_network("::ffff:0:0/96")


class FrontProxies(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The IP ranges whose word on a visitor's address counts; kept while the ingress is off.

    Attributes:
        trusted: HTTP proxies, which send `X-Forwarded-*` headers.
        proxy_protocol: TCP load balancers, which send a PROXY protocol header.
    """

    table = "front-proxies"

    trusted: tuple[str, ...] = ()
    proxy_protocol: tuple[str, ...] = ()


def parse_ranges(flag: str, texts: Sequence[str]) -> tuple[str, ...]:
    """Return IP addresses and ranges in CIDR notation, each once.

    >>> parse_ranges(TRUSTED_PROXY, ["10.0.0.5", "2001:DB8::/32", "10.0.0.5/32"])
    ('10.0.0.5/32', '2001:db8::/32')
    """
    if len(texts) > MAX_RANGES:
        raise InvalidArgument(f"{flag} may have {MAX_RANGES} ranges, not {len(texts)}")
    return tuple(dict.fromkeys(str(_parse_range(flag, text)) for text in texts))


def _parse_range(flag: str, text: str) -> AnyNetwork:
    try:
        given = ip_interface(text) if re.fullmatch(r"[0-9a-fA-F:./]{1,60}", text) else None
    except ValueError:
        given = None
    if given is None:
        raise InvalidArgument(
            f"{flag} {text[:100]!r}: give the IP address from which the proxy connects, or a"
            " range such as 10.0.0.0/24"
        )
    network = given.network
    if given.ip != network.network_address:
        raise InvalidArgument(
            f"{flag} {text}: give {given.ip} for one proxy, or {network} for the whole range"
        )
    if isinstance(given.ip, IPv6Address) and given.ip.ipv4_mapped:
        raise InvalidArgument(f"{flag} {text}: write IPv4 addresses as {given.ip.ipv4_mapped}")
    if network.is_loopback:
        raise InvalidArgument(
            f"{flag} {text}: the ingress never sees a loopback address. Let a proxy that runs"
            " on a node connect to that node's own IP address, and give that address"
        )
    if given.ip.is_unspecified and network.num_addresses == 1:
        raise InvalidArgument(
            f"{flag} {text}: give the IP address from which the proxy connects"
        )
    return network


def forgery_risk(text: str, forwarders: Iterable[str]) -> str:
    """Say why trusting a range lets visitors forge their address; "" if it does not.

    `forwarders` are the ranges from which nodes pass visitors' connections on to each other.
    """
    network = ip_network(text, strict=False)
    if network.prefixlen < _SHORTEST_PREFIX[network.version] or _overlap(network, _IPV4_MAPPED):
        return "the range is so wide that it contains visitors"
    for hidden in HIDDEN_CLIENTS:
        if _overlap(network, ip_network(hidden)):
            return f"it overlaps {hidden}, from which nodes pass on visitors' connections"
    for own in forwarders:
        if _overlap(network, ip_network(own)):
            return (
                f"it overlaps the cluster's ingress network {own}, from which a drained node"
                " passes on the connections of all visitors"
            )
    return ""


def _overlap(one: AnyNetwork, other: AnyNetwork) -> bool:
    return one.network_address in other or other.network_address in one


def is_within(address: str, ranges: Iterable[str]) -> bool:
    """Whether one of the ranges contains a valid IP address."""
    parsed = ip_address(address)
    return any(parsed in network_of(text) for text in ranges)


def visitor_in(forwarded_for: str, trusted: Sequence[str]) -> str | None:
    """Return the visitor's IP address from the `X-Forwarded-For` that Traefik sends.

    Traefik appends its client's address. It keeps earlier entries only if it trusts that
    client, which wrote the last of them. One before that counts if a trusted proxy wrote it.

    >>> visitor_in("1.1.1.1, 192.0.2.7, 10.0.0.6, 10.0.0.5", ["10.0.0.0/24"])
    '192.0.2.7'
    """
    *earlier, client = (entry.strip() for entry in forwarded_for.split(","))
    visitor = client if is_ip_address(client) else None
    for entry in reversed(earlier):
        if not is_ip_address(entry):
            break
        visitor = entry
        if not is_within(entry, trusted):
            break
    return visitor


def any_overlap(some: Iterable[str], others: Iterable[str]) -> bool:
    networks = [ip_network(text) for text in others]
    return any(_overlap(ip_network(text), other) for text in some for other in networks)


def with_proxy_flags(arguments: Sequence[str], proxies: FrontProxies | None) -> tuple[str, ...]:
    """Add the proxies to the user's Traefik flags. Ranges that those name stay trusted."""
    found = list(arguments)
    groups = {HEADERS: proxies.trusted, PROTOCOL: proxies.proxy_protocol} if proxies else {}
    for group, ranges in groups.items():
        for entry_point in (HTTP, HTTPS) if ranges else ():
            name = f"--entrypoints.{entry_point}.{group}.trustedips"
            merged = dict.fromkeys((*_values(found, name), *ranges))
            found = [flag for flag in found if flag.partition("=")[0].lower() != name]
            found.append(f"{name}={','.join(merged)}")
    return tuple(found)


def trusted_by(arguments: Sequence[str], entry_point: str, group: str) -> list[str]:
    """Return the ranges that Traefik's flags trust on an entry point, as they are written."""
    prefix = f"--entrypoints.{entry_point}.{group}"
    if any(map(parse_bool, _values(arguments, f"{prefix}.insecure"))):
        return list(_EVERYONE)
    return _values(arguments, f"{prefix}.trustedips")


def _values(arguments: Sequence[str], name: str) -> list[str]:
    flags = (argument.partition("=") for argument in arguments)
    texts = (value if sign else "true" for flag, sign, value in flags if flag.lower() == name)
    return [item.strip() for text in texts for item in text.split(",") if item.strip()]
