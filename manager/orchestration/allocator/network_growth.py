"""Sizes the automatic subnets of networks that need more than the default. Pure."""

from manager.orchestration.allocator.addresses import range_of_pool
from shoal.model.formats.addresses import network_of
from shoal.model.objects import Network

RESERVED = 3
"""Unassignable addresses per subnet: network, gateway and broadcast."""


def ipv4_capacity(network: Network) -> int:
    """Return how many IPv4 addresses the network's subnets have for tasks and virtual IPs."""
    pools = (pool for pool in network.pools if network_of(pool.subnet).version == 4)
    return sum(range_of_pool(network, pool).size for pool in pools)


def prefix_lengths(addresses: int, default: int) -> range:
    """Return the prefix lengths to try, from big enough for `addresses` to `default`.

    >>> list(prefix_lengths(2000, 24)), list(prefix_lengths(0, 24))
    ([21, 22, 23, 24], [24])
    """
    return range(
        min(max(32 - (addresses + RESERVED - 1).bit_length(), 8), default), default + 1
    )
