"""Protocols for the engine's dependencies on other packages.

`agent.images.store.ImageStore` implements `Images`, `agent.network.host_network.HostNetwork`
implements `Networking`. `agent.__main__` connects them.
"""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Protocol

import msgspec

from agent.images.image import Image
from agent.network.desired_state import Attachment, Endpoint, PortBinding
from agent.network.dns.network_views import NetworkView
from agent.network.host_routes import HostRoutes
from agent.network.local_networks import LocalNetwork


class Images(Protocol):
    """Finds images, and protects those used by containers from removal."""

    def find(self, text: str) -> Image:
        """Return the image with this name, id or id prefix.

        Raises:
            NotFound: this host has no such image.
        """
        ...

    def acquire(
        self, image_id: str, owner: str, running: Callable[[], bool] = lambda: True
    ) -> None:
        """Keep an image for `owner` until `release`.

        Called again after a restart of the agent.
        """
        ...

    async def release(self, owner: str) -> None:
        """Release the images acquired by `owner`. Idempotent."""
        ...

    async def layers(self, image_id: str) -> tuple[Path, ...]:
        """Return the image's directories for an overlay mount, topmost first."""
        ...


class Networking(Protocol):
    """Connects containers to networks."""

    @property
    def network_names(self) -> Mapping[str, str]:
        """Names of the cluster's networks that this host knows, by id."""
        ...

    def is_ingress_backend(self, endpoint: Endpoint) -> bool:
        """Whether the routing mesh forwards published ports to this endpoint."""
        ...

    async def attach(
        self,
        container: str,
        attachments: Sequence[Attachment],
        ports: Sequence[PortBinding] = (),
        name_servers: Sequence[str] = (),
    ) -> Endpoint: ...

    async def connect(self, container: str, netns: str, attachment: Attachment) -> Endpoint: ...

    async def publish(self, container: str, ports: Sequence[PortBinding]) -> Endpoint: ...

    async def disconnect(self, container: str, netns: str, network: str) -> Endpoint: ...

    async def set_local_networks(self, networks: Sequence[LocalNetwork]) -> None: ...

    async def probe(self, network: LocalNetwork) -> None: ...

    async def host_routes(self) -> HostRoutes: ...

    async def release_netns(self, container: str) -> None: ...

    async def detach(self, container: str) -> None: ...

    async def adopt(self, endpoints: Sequence[Endpoint]) -> None: ...

    async def resume_dns(self, container: str, netns: str) -> None: ...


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
        """Get an address for a container. A second call returns the same one.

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

    def held(self) -> Mapping[str, str]:
        """Return the containers of this host with such an address, by task id."""
        ...


class LocalDNS(Protocol):
    """The DNS server for containers on this host's own networks."""

    async def set_local_views(self, views: Mapping[str, NetworkView]) -> None:
        """Replace the DNS names of all local networks.

        Containers can resolve them on return.
        """
        ...
