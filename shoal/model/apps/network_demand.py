"""A deploy's request for more addresses on a network. Pure."""

from shoal.model.objects import KeyedObject


class NetworkDemand(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A request for more addresses, keyed by network id. The allocator deletes it when done.

    Attributes:
        addresses: the total number of IPv4 addresses that the network should have.
        extends: the network already has a subnet, and all nodes support an additional one.
    """

    table = "network-demand"

    addresses: int
    extends: bool = False
