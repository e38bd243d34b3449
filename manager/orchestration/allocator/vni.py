"""VXLAN network identifiers (VNI). Pure.

The search for a free one starts at a hash of the network's ID, so that a removed network's VNI
is not reused soon: a partitioned host may still send packets with it.
"""

from collections.abc import Collection
from zlib import crc32

from shoal.model.ids import NetworkID

GATEWAY = 4095
"""The VNI of the routing mesh; agents use the same constant."""
FIRST = 4096
LAST = (1 << 24) - 1


def choose(network: NetworkID, taken: Collection[int]) -> int | None:
    """Return a free VNI; None if all are taken."""
    count = LAST - FIRST + 1
    start = crc32(network.encode()) % count
    for step in range(len(taken) + 1):
        found = FIRST + (start + step) % count
        if found not in taken:
            return found
    return None
