"""A deploy's request for more addresses on a network. Pure."""

from shoal.model.objects import KeyedObject


class NetworkDemand(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Its name is the network's id. The allocator deletes it when it has acted on it.

    Attributes:
        addresses: how many IPv4 addresses the network should have in all.
        extends: the network has a subnet, and all nodes can handle a further one.
    """

    table = "network-demand"

    addresses: int
    extends: bool = False
