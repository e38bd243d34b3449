"""Avoid subnets that the hosts already have routes to. Pure.

A route shows where other machines may be, and narrower routes are more reliable: a LAN's route
covers just its machines, but a VPN's often covers all private addresses. So Shoal picks subnets
that overlap no route if possible, and otherwise only the widest routes.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Mapping
from ipaddress import IPv4Network, IPv6Network, collapse_addresses
from itertools import accumulate

from shoal.model.formats.addresses import AnyNetwork, network_of

APP_POOLS = ("10.24.0.0/14", "10.248.0.0/14")
"""The rarely used ranges that `shoal cluster create` takes for overlay networks (ADR 14)."""
APP_SUBNET_SIZE = 24
MAX_ROUTES = 128
"""A host reports at most this many subnets per IP version, merging them if it has more."""
_STEP = 4
_PRIVATE: tuple[AnyNetwork, ...] = (
    IPv4Network("10.0.0.0/8"),
    IPv4Network("172.16.0.0/12"),
    IPv4Network("192.168.0.0/16"),
    IPv6Network("fd00::/8"),
)
_NEVER_A_LAN: tuple[AnyNetwork, ...] = (
    IPv4Network("0.0.0.0/8"),
    IPv4Network("127.0.0.0/8"),
    IPv4Network("169.254.0.0/16"),
    IPv4Network("224.0.0.0/3"),
    IPv6Network("::/96"),
    IPv6Network("fe80::/10"),
    IPv6Network("ff00::/8"),
)


def contains_subnet(outer: AnyNetwork, inner: AnyNetwork) -> bool:
    """Whether one subnet contains all of another."""
    return outer.version == inner.version and (
        outer.prefixlen <= inner.prefixlen and outer.overlaps(inner)
    )


def specific_routes(found: Iterable[AnyNetwork]) -> tuple[str, ...]:
    """Return the routes that indicate other machines, merged to at most `MAX_ROUTES`.

    Default routes, routes to all private addresses, loopback, link-local and multicast are left
    out.
    """
    known = [
        route
        for route in set(found)
        if not any(contains_subnet(route, private) for private in _PRIVATE)
        and not any(route.version == o.version and route.overlaps(o) for o in _NEVER_A_LAN)
    ]
    four = _collapsed([route for route in known if isinstance(route, IPv4Network)], 32)
    six = _collapsed([route for route in known if isinstance(route, IPv6Network)], 128)
    return (*map(str, four), *map(str, six))


def _collapsed[N: (IPv4Network, IPv6Network)](routes: Iterable[N], length: int) -> list[N]:
    """Merge routes until there are at most `MAX_ROUTES`, by widening the narrowest."""
    found = list(collapse_addresses(routes))
    while len(found) > MAX_ROUTES:
        length -= _STEP
        wider = (e.supernet(new_prefix=min(length, e.prefixlen)) for e in found)
        found = list(collapse_addresses(wider))
    return found


def find_avoiding_routes[T](
    routes: Iterable[AnyNetwork], find: Callable[[list[AnyNetwork]], T | None]
) -> T | None:
    """Call `find` with the routes to avoid, dropping the widest until it succeeds."""
    left = sorted(routes, key=lambda each: each.prefixlen)
    while (found := find(left)) is None and left:
        widest = left[0].prefixlen
        left = [route for route in left if route.prefixlen > widest]
    return found


class RouteConflicts:
    """Finds routes of hosts that overlap with subnets of the cluster.

    `subnets` maps each subnet to its owner, such as "network back".
    """

    def __init__(self, subnets: Mapping[str, str]) -> None:
        known = [(network_of(subnet), holder) for subnet, holder in subnets.items()]
        self._known = sorted(known, key=lambda each: int(each[0].network_address))
        self._first = [int(subnet.network_address) for subnet, _ in self._known]
        last = (int(subnet.broadcast_address) for subnet, _ in self._known)
        self._furthest = list(accumulate(last, max))

    def of(self, routes: Iterable[str], host: str = "this host") -> list[str]:
        """Return a warning for each route of a host that overlaps with a subnet."""
        return [
            sentence
            for route in routes
            if (sentence := self._sentence(network_of(route), host))
        ]

    def _sentence(self, route: AnyNetwork, host: str) -> str:
        position = bisect_right(self._first, int(route.broadcast_address)) - 1
        overlaps = []
        while position >= 0 and self._furthest[position] >= int(route.network_address):
            subnet, holder = self._known[position]
            if subnet.version == route.version and subnet.overlaps(route):
                overlaps.append(f"{subnet} of {holder}")
            position -= 1
        if not overlaps:
            return ""
        more = f" and {len(overlaps) - 1} more" if len(overlaps) > 1 else ""
        return (
            f"{route}, which {host} has a route to, overlaps {overlaps[-1]}{more}:"
            " containers there cannot reach machines in that subnet"
        )
