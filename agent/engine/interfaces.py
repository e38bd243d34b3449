"""Protocols for the parts of the cluster and the DNS server that the engine uses."""

from collections.abc import Mapping, Sequence
from typing import Protocol

import msgspec

from agent.network.dns.network_views import NetworkView


class ClusterEndpoint(msgspec.Struct, frozen=True, kw_only=True):
    """A standalone container's IP address on a cluster network, assigned by managers.

    Attributes:
        task: id of the task that represents the container; pass it to `detach`.
        network: id of the network.
        name: name of the network.
        addresses: with prefix length.
        internal: whether the network has no external connectivity.
    """

    task: str
    network: str
    name: str
    addresses: tuple[str, ...]
    mac: str
    internal: bool = False


class ClusterEndpoints(Protocol):
    """Requests and releases IP addresses on attachable networks from the managers."""

    async def attach(
        self,
        network: str,
        container: str,
        name: str,
        aliases: Sequence[str],
        addresses: Sequence[str],
    ) -> ClusterEndpoint:
        """Allocate an IP address for a container. Idempotent.

        On return, `agent.network` knows the network. `network` is a name or id. `addresses` are
        the requested ones, without prefix length.

        Raises:
            NotFound: the network does not exist, or this host is not in a cluster.
            PermissionDenied: the network is not attachable.
            Unavailable: no manager responded.
        """
        ...

    async def detach(self, task: str) -> None:
        """Release an address. Idempotent."""
        ...


class LocalDNS(Protocol):
    """The DNS server for containers on this host's own networks."""

    async def set_local_views(self, views: Mapping[str, NetworkView]) -> None:
        """Replace the DNS names of all local networks.

        Once this returns, containers can resolve the new names.
        """
        ...
