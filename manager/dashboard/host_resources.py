"""What belongs to the hosts though no spec shows it: certain volumes, networks and ports."""

import asyncio
from collections.abc import Collection, Container, Iterable, Iterator, Mapping
from typing import TypeVar

import msgspec

from manager.api.agent_http import get
from manager.api.backend import Backend
from shoal.common.config import HostConfig
from shoal.common.ports import AGENT_PORT, MANAGER_PORTS, VXLAN_PORT
from shoal.model.access.privileges import is_host_volume, of_joined_network
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.objects import Node
from shoal.model.states import NodeState

_ASK_SECONDS = 15.0
_MAX_BYTES = 16 << 20
BUILT_IN_NETWORKS = frozenset({"", "default", "bridge", "host", "none"})

Answer = TypeVar("Answer")


class _Network(msgspec.Struct, frozen=True, rename="pascal"):
    id: str
    name: str
    driver: str = ""


class _Volume(msgspec.Struct, frozen=True, rename="pascal"):
    name: str
    driver: str = ""
    options: Mapping[str, str] | None = None


class _VolumeList(msgspec.Struct, frozen=True, rename="pascal"):
    volumes: tuple[_Volume, ...] | None


class HostResources:
    """Describes them in the words of `shoal.model.access.privileges`."""

    def __init__(self, backend: Backend, config: HostConfig) -> None:
        self._backend = backend
        self._memory = backend.operations.memory
        ports = (*MANAGER_PORTS, AGENT_PORT, VXLAN_PORT)
        self._ports: list[int] = [getattr(config, port.setting) for port in ports]

    def reserved_ports(self, published: Container[int]) -> list[str]:
        """A service on the dashboard's port would have its origin, and so its sessions."""
        reserved = (*self._ports, self._backend.access.settings.get().port)
        return [f"Shoal's port {port}" for port in reserved if port in published]

    async def host_volumes(self, names: Iterable[str]) -> list[str]:
        """Find the names that stand for a directory or a device on any host."""
        if not (wanted := list(filter(None, names))):
            return []
        lists = await self._ask_hosts("volumes", _VolumeList, "are host mounts")
        volumes = (volume for answer in lists for volume in answer.volumes or ())
        return [
            f"the volume {one.name}, which is a host mount"
            for one in (*self._declared(), *volumes)
            if is_host_volume(one.driver, one.options or {})
            and any(_may_be_same(name, one.name) for name in wanted)
        ]

    def cluster_host_networks(self, names: Container[str]) -> list[str]:
        """Find the cluster's networks, by id or name, that are on the hosts' own links."""
        return [
            privilege
            for network in self._memory.networks()
            if network.id in names or network.name in names
            for privilege in of_joined_network(network.name, network.spec.driver)
        ]

    async def host_networks(self, names: Collection[str]) -> list[str]:
        """The same for a container, which may also name a local network, or a short id."""
        if not (wanted := tuple(set(names) - BUILT_IN_NETWORKS)):
            return []
        known = [_Network(n.id, n.name, n.spec.driver) for n in self._memory.networks()]
        if not {network.id for network in known}.issuperset(wanted):
            lists = await self._ask_hosts("networks", list[_Network], "are on its own link")
            known += [network for answer in lists for network in answer]
        by_name = {network.name for network in known}
        prefixes = tuple(name for name in wanted if name not in by_name)
        return [
            privilege
            for network in known
            if network.name in wanted or network.id.startswith(prefixes)
            for privilege in of_joined_network(network.name, network.driver)
        ]

    def _declared(self) -> Iterator[_Volume]:
        """Yield the volumes that services will create wherever their tasks start."""
        for service in self._memory.services():
            container = service.spec.task_template.container_spec
            for mount in container.mounts if container is not None else ():
                if driver := mount.volume_options and mount.volume_options.driver_config:
                    yield _Volume(mount.source, driver.name, driver.options)

    async def _ask_hosts(self, objects: str, kind: type[Answer], concern: str) -> list[Answer]:
        """Return each ready host's list of volumes or networks."""
        try:
            async with asyncio.TaskGroup() as group:
                nodes = (node for node in self._memory.nodes() if node.state is NodeState.READY)
                asked = [
                    group.create_task(self._ask(node, objects, kind, concern)) for node in nodes
                ]
        except ExceptionGroup as failed:
            raise failed.exceptions[0] from None
        return [task.result() for task in asked]

    async def _ask(self, node: Node, objects: str, kind: type[Answer], concern: str) -> Answer:
        try:
            async with asyncio.timeout(_ASK_SECONDS):
                _, body = await get(
                    self._backend.agents, node.id, f"/{objects}", limit=_MAX_BYTES
                )
            return msgspec.json.decode(body, type=kind)
        except (ClusterError, TimeoutError, msgspec.DecodeError) as error:
            raise Unavailable(
                f"host {node.hostname} does not say which of its {objects} {concern}, which"
                " deployers may not use: try again"
            ) from error


def _may_be_same(one: str, other: str) -> bool:
    """Whether two names can be equal, whatever their placeholders stand for."""
    if not other or "{{" not in one + other:
        return one == other
    starts = zip(*(name.partition("{{")[0] for name in (one, other)), strict=False)
    ends = zip(*(reversed(name.rpartition("}}")[2]) for name in (one, other)), strict=False)
    return all(x == y for x, y in (*starts, *ends))
