"""Answers `docker ps` and `docker inspect` from the state of the engine's parts."""

import functools
from collections.abc import Iterable, Iterator
from typing import Any

import msgspec

from agent.disk.tree_sizes import TreeSizes
from agent.engine.bundle_preparation import ROOT
from agent.engine.container import Container
from agent.engine.container_index import Registry
from agent.engine.execs import Execs
from agent.engine.networks import hosts_and_resolv_conf
from agent.engine.networks.links import Links
from agent.engine.networks.local_networks import HostNetworks
from agent.engine.networks.network_settings import INGRESS, KnownNetworks
from agent.engine.queries import container_list, container_responses
from agent.engine.queries.container_inspect import ContainerView
from agent.images.store import ImageStore
from agent.network.host_network import HostNetwork
from agent.runtime.oci import rootfs
from shoal.common.clock import Clock
from shoal.common.engine_http.query import Filters
from shoal.model.errors import ClusterError, NotFound


class ContainerQueries(msgspec.Struct, frozen=True, kw_only=True):
    """Read-only queries that list and inspect containers."""

    registry: Registry
    images: ImageStore
    networking: HostNetwork
    networks: HostNetworks
    links: Links
    execs: Execs
    sizes: TreeSizes
    cgroup_parent: str
    clock: Clock

    def _view(
        self, container: Container, aliases: tuple[str, ...] | None = None
    ) -> ContainerView:
        """Collect a container's API data into a view; `aliases` default to a lookup."""
        if aliases is None:
            aliases = self.links.link_names(container)
        return ContainerView(
            record=container.record,
            health=container.health,
            execs=self.execs.open_exec_ids(container),
            default_cgroup_parent=self.cgroup_parent,
            directory=str(container.directory),
            files=str(hosts_and_resolv_conf.directory(container)),
            networks=self._known_networks(container),
            links=self.links.api_links(container.record),
            aliases=aliases,
        )

    def _known_networks(self, container: Container) -> KnownNetworks:
        endpoint = container.record.endpoint
        ingress = self.networks.mesh.ingress
        ingress_ids = {INGRESS: ingress.id} if ingress is not None else {}
        return KnownNetworks(
            local={**self.networks.builtin, **ingress_ids},
            names=self.networking.network_names,
            published=endpoint is not None and self.networking.is_ingress_backend(endpoint),
        )

    async def inspect(self, text: str, *, size: bool = False) -> dict[str, Any]:
        container = self.registry.find(text)
        shape = await container_responses.inspect(self._view(container))
        if size:
            shape["SizeRw"], shape["SizeRootFs"] = await self.sizes_of(container)
        return shape

    async def list_containers(
        self,
        filters: Filters,
        *,
        include_stopped: bool = False,
        limit: int = 0,
        size: bool = False,
    ) -> Iterable[dict[str, Any]]:
        """Return the entries of `docker ps` as a lazy iterable."""
        running_only = container_list.running_only(
            filters, include_stopped=include_stopped, limit=limit
        )
        aliases = self.links.all_link_names()
        selected = await container_list.select(
            [
                self._view(container, aliases.get(container.id, ()))
                for container in self.registry
                if container.state.running or not running_only
            ],
            filters,
            limit=limit,
            find=lambda text: self._view(self.registry.find(text)),
            image_id=self._image_id,
            ancestors=self._image_ancestors,
        )
        now, image_id = self.clock.now(), functools.cache(self._image_id)
        rows = await container_responses.list_entries(selected, now, image_id)
        if not size:
            return rows
        measured = [(entry, self.registry.find(entry["Id"])) for entry in rows]
        for entry, container in measured:
            entry["SizeRw"], entry["SizeRootFs"] = await self.sizes_of(container)
        return [entry for entry, container in measured if not container.removed]

    def _image_id(self, text: str) -> str:
        try:
            return self.images.find(text).id
        except ClusterError:
            return text

    def _image_ancestors(self, image_id: str) -> Iterator[str]:
        """Yield the image's id, then the ids of its local parent images."""
        while image_id:
            yield image_id
            try:
                image_id = self.images.find(image_id).parent
            except NotFound:
                return

    async def sizes_of(self, container: Container) -> tuple[int, int]:
        written = await self.sizes.of(container.directory / ROOT / rootfs.UPPER)
        try:
            return written, written + self.images.find(container.record.image_id).size
        except NotFound:
            return written, written
