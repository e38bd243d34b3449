"""Finds host-level resources that a spec does not reveal: volumes, networks and ports."""

import asyncio
from collections.abc import Collection, Container, Iterable

import msgspec

from manager.access.control import AccessControl
from manager.agents.agent_http import get
from manager.agents.connector import AgentConnector
from manager.agents.node_queries import VolumeList
from manager.orchestration.scheduler.host_mounts import known_host_mounts
from manager.orchestration.scheduler.volume_claims import report_of
from manager.orchestration.scheduler.volume_nodes import details_of
from manager.state.app_policies.restarting_nodes import counts_as_ready
from shoal.common.aio.concurrent import run_all
from shoal.common.host.config import HostConfig
from shoal.common.host.ports import AGENT_PORT, MANAGER_PORTS, VXLAN_PORT
from shoal.model.access.privileges import is_host_volume, of_joined_network
from shoal.model.apps.versions import app_of
from shoal.model.errors import ClusterError, ErrorCode, Unavailable
from shoal.model.mesh import MeshMember
from shoal.model.objects import Node
from shoal.model.volumes.local_volumes import may_be_same
from shoal.model.volumes.locations import VolumeClaim

_ASK_SECONDS = 15.0
_MAX_BYTES = 16 << 20
BUILT_IN_NETWORKS = frozenset({"", "default", "bridge", "host", "none"})


class _Network(msgspec.Struct, frozen=True, rename="pascal"):
    id: str
    name: str
    driver: str = ""


class HostResources:
    """Finds the ports, volumes and networks whose use counts as a host privilege."""

    def __init__(
        self, access: AccessControl, agents: AgentConnector, config: HostConfig
    ) -> None:
        self._settings = access.settings
        self._agents = agents
        self._memory = access.operations.memory
        ports = (*MANAGER_PORTS, AGENT_PORT, VXLAN_PORT)
        self._ports: list[int] = [getattr(config, port.setting) for port in ports]

    def reserved_ports(self, published: Container[int]) -> list[str]:
        """List the published ports that are Shoal's own, such as the dashboard's."""
        mesh = sorted({member.port for member in self._memory.all_keyed(MeshMember)})
        reserved = (*self._ports, *mesh, self._settings.get().port)
        return [f"Shoal's port {port}" for port in reserved if port in published]

    async def host_volumes(self, names: Iterable[str]) -> list[str]:
        """List the named volumes that bind a host path or device on any node."""
        if not (wanted := list(filter(None, names))):
            return []
        if found := self.known_host_volumes(wanted):
            return found
        # Reports are up to a heartbeat old.
        self._check_absent_nodes(wanted)
        lists = await self._ask_hosts("volumes", VolumeList, "are host mounts")
        volumes = (volume for answer in lists for volume in answer.volumes or ())
        mounts = (v.name for v in volumes if is_host_volume(v.driver, v.options or {}))
        return _described(mounts, wanted)

    def known_host_volumes(self, names: Collection[str]) -> list[str]:
        """Like `host_volumes`, but without asking the nodes."""
        return _described(known_host_mounts(self._memory), names) if names else []

    async def volume_apps(self) -> list[tuple[str, str]]:
        """Return the name and the app of each volume on the ready nodes."""
        lists = await self._ask_hosts("volumes", VolumeList, "belong to other apps")
        return [
            (v.name, app_of(v.labels or {})) for answer in lists for v in answer.volumes or ()
        ]

    def cluster_host_networks(self, names: Container[str]) -> list[str]:
        """List the named cluster networks that use a host interface, like macvlan."""
        return [
            privilege
            for network in self._memory.networks()
            if network.id in names or network.name in names
            for privilege in of_joined_network(network.name, network.spec.driver)
        ]

    async def host_networks(self, names: Collection[str]) -> list[str]:
        """List a container's networks, local or cluster, that use a host interface."""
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

    def _check_absent_nodes(self, wanted: Collection[str]) -> None:
        """Fail if an offline node has one of these volumes, of unknown kind."""
        # COMPAT(stored 0.2): A node's last report from before 0.3 lacks the volumes' kinds.
        view = self._memory
        for node in view.nodes():
            if counts_as_ready(view, node) or details_of(view, node.id) is not None:
                continue
            claimed = (c.volume for c in view.all_keyed(VolumeClaim) if c.node_id == node.id)
            if unknown := _matching((*report_of(view, node.id).local, *claimed), wanted):
                raise Unavailable(
                    f"node {node.hostname} is not ready, so it is not known whether its"
                    f" volume {unknown[0]} is a host mount, which deployers may not use: ask"
                    " an admin"
                )

    async def _ask_hosts[Answer](
        self, objects: str, kind: type[Answer], concern: str
    ) -> list[Answer]:
        """Return each ready node's list of volumes or networks."""
        nodes = (node for node in self._memory.nodes() if counts_as_ready(self._memory, node))
        return await run_all(self._ask(node, objects, kind, concern) for node in nodes)

    async def _ask[Answer](
        self, node: Node, objects: str, kind: type[Answer], concern: str
    ) -> Answer:
        try:
            async with asyncio.timeout(_ASK_SECONDS):
                _, body = await get(self._agents, node.id, f"/{objects}", limit=_MAX_BYTES)
            return msgspec.json.decode(body, type=kind)
        except (ClusterError, TimeoutError, msgspec.DecodeError) as error:
            raise Unavailable(
                f"node {node.hostname} did not report which of its {objects} {concern},"
                " which deployers may not use: try again"
            ).with_code(ErrorCode.NODE_SILENT) from error


def _described(host_mounts: Iterable[str], wanted: Collection[str]) -> list[str]:
    names = _matching(host_mounts, wanted)
    return [f"the volume {name}, which is a host mount" for name in names]


def _matching(host_mounts: Iterable[str], wanted: Collection[str]) -> list[str]:
    return sorted({name for name in host_mounts if any(may_be_same(name, w) for w in wanted)})
