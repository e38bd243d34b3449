"""Finds the assignable and the next free IP addresses of a network. Pure.

The search starts after the last assigned address, so that a released one is not reused
immediately. Never assigned: the network and broadcast addresses, the gateway, user-reserved
addresses, and services' fixed addresses.
"""

from collections.abc import Iterable, Sequence
from functools import lru_cache

import msgspec

from manager.orchestration.allocator.fixed_addresses import reserved_addresses
from manager.state.view import NetworkUse, View
from shoal.model.formats.addresses import address_to_int, int_to_address, network_of
from shoal.model.ids import NetworkID
from shoal.model.objects import Network, NetworkPool
from shoal.model.stored_causes import Why

# Services get addresses from the first part of the ingress network's pool, nodes from the rest.
INGRESS_SERVICE_BITS = 7
INGRESS_PREFIX = 24


class AddressRange(msgspec.Struct, frozen=True):
    """A pool's assignable IP addresses, as integers from `first` to `last`."""

    family: int
    prefix: int
    first: int
    last: int
    excluded: frozenset[int]

    @property
    def size(self) -> int:
        """The number of addresses."""
        return self.last - self.first + 1 - len(self.excluded)


@lru_cache(maxsize=4096)
def range_of(subnet: str, ip_range: str, excluded: frozenset[str]) -> AddressRange:
    """Return the assignable addresses of a subnet, or of an IP range in it."""
    pool = network_of(subnet)
    assignable = network_of(ip_range) if ip_range else pool
    first, last = int(assignable.network_address), int(assignable.broadcast_address)
    kept = {address_to_int(address) for address in excluded}
    kept.add(int(pool.network_address))
    if pool.version == 4:
        kept.add(int(pool.broadcast_address))
    held = frozenset(number for number in kept if first <= number <= last)
    return AddressRange(pool.version, pool.prefixlen, first, last, held)


def range_of_pool(network: Network, pool: NetworkPool) -> AddressRange:
    """Return the assignable addresses of a network's pool."""
    excluded = {address for address in (pool.gateway, *pool.reserved.values()) if address}
    assignable = pool.ip_range
    if network.spec.ingress:
        assignable = ingress_service_range(pool.subnet)
    return range_of(pool.subnet, assignable, frozenset(excluded))


def ingress_service_range(pool: str) -> str:
    """Return the first part of the ingress pool, where services get their addresses.

    >>> [ingress_service_range(pool) for pool in ("10.128.0.0/9", "10.9.0.0/20")]
    ['10.128.0.0/16', '10.9.0.0/24']
    """
    network = network_of(pool)
    prefix = max(
        network.prefixlen, min(network.prefixlen + INGRESS_SERVICE_BITS, INGRESS_PREFIX)
    )
    return f"{network.network_address}/{prefix}"


class AddressAllocator:
    """Allocates IP addresses for one decision, remembering its uncommitted allocations."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._assigned: dict[NetworkID, set[int]] = {}
        self._last: dict[tuple[NetworkID, int], int] = {}

    def allocate(self, network: Network, pools: Iterable[NetworkPool]) -> str | None:
        """Return a free address from the first pool that has one, or None."""
        found = (self._allocate_from(network, pool) for pool in pools)
        return next((address for address in found if address is not None), None)

    def _allocate_from(self, network: Network, pool: NetworkPool) -> str | None:
        use = self._view.network_use(network.id)
        if network.id not in self._assigned:
            self._assigned[network.id] = set(reserved_addresses(self._view, network))
        assigned = self._assigned[network.id]
        span = range_of_pool(network, pool)
        at = (network.id, span.family)
        number = _next_free(span, use, assigned, self._last.get(at))
        if number is None:
            return None
        assigned.add(number)
        self._last[at] = number
        return f"{int_to_address(number, span.family)}/{span.prefix}"


def _next_free(
    span: AddressRange, use: NetworkUse, assigned: set[int], last: int | None
) -> int | None:
    if last is None:
        last = use.last.get(span.family)
    start = span.first if last is None or not span.first <= last < span.last else last + 1
    for numbers in (range(start, span.last + 1), range(span.first, start)):
        for number in numbers:
            if (
                number not in use.taken
                and number not in assigned
                and number not in span.excluded
            ):
                return number
    return None


def pools_by_family(network: Network) -> list[tuple[NetworkPool, ...]]:
    """Return the network's pools, grouped into IPv4 and IPv6."""
    found: dict[int, tuple[NetworkPool, ...]] = {}
    for pool in network.pools:
        version = network_of(pool.subnet).version
        found[version] = (*found.get(version, ()), pool)
    return list(found.values())


def no_free_address(network: Network, pools: Sequence[NetworkPool]) -> str:
    """Return the message for a network without a free address in these pools."""
    size = sum(range_of_pool(network, pool).size for pool in pools)
    subnets = ", ".join(pool.ip_range or pool.subnet for pool in pools)
    return Why.NO_FREE_ADDRESS(network.name, f"({subnets}): all {size} are in use").text
