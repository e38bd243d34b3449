"""Builds a `RunningNode` for `node_lifecycle` from this host's engine, images and network."""

import asyncio
import random
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from agent.cluster.boot.host_files import HostFiles
from agent.cluster.boot.starts import BootStarts
from agent.cluster.host_replication import HostReplication
from agent.cluster.lost_peers.lost_addresses import Backends, LostAddresses
from agent.cluster.lost_peers.watch import LostPeers, PeerLinks
from agent.cluster.machine.description import MachineDescriber
from agent.cluster.network import HostClusterNetwork
from agent.cluster.node_description import NodeDescriber
from agent.cluster.running_node import NodeLinks, RunningNode
from agent.cluster.session.manager_session import Description
from agent.cluster.session.status_report import Reports
from agent.cluster.session.stream import connect_to_manager
from agent.cluster.tasks.image_fetching import NodeImages
from agent.cluster.tasks.task_journal import Journal
from agent.cluster.tasks.worker import Worker, WorkerLinks
from agent.cluster.wake_calls import wake_service
from agent.config import AgentConfig
from agent.disk.secrets_and_configs import SecretsAndConfigs
from agent.disk.state_files import StateFiles
from agent.engine.engine import Engine
from agent.engine.tasks import task_volumes
from agent.engine.tasks.controller import Credentials, EngineControllers
from agent.floating_ip.state import FloatingHost
from agent.floating_ip.task_controller import KeepalivedControllers
from agent.images.image_maker import ImageMaker
from agent.images.store import ImageStore
from agent.ingress.path_checks import Ingress, PathChecks
from agent.ingress.proxy_tasks import ProxyTasks
from agent.ingress.requests.task_names import TaskNames
from agent.loops import RunLoop
from agent.mesh.host_mesh import Mesh
from agent.network.connections.lost_connections import end_connections
from agent.network.host_network import HostNetwork
from agent.network.silent_peers import SilentPeers
from agent.task.boot_gate import BootGate
from shoal.common.clock import Clock
from shoal.common.cluster.admitted_machine import is_admitted_in_this_boot
from shoal.common.cluster.advertise import mesh_address
from shoal.common.host.boots import host_boot_id
from shoal.common.host.config import HostConfig
from shoal.common.pki.identity import CurrentIdentity
from shoal.model.assignment import Assignments, ManagerAddress
from shoal.model.ids import NodeID
from shoal.model.mesh import MESH_MTU
from shoal.model.volumes.locations import HostVolumes


class InMemorySecrets:
    """Assigned data that the journal never has: credentials, secrets, configs."""

    def __init__(self, credentials: Credentials, dependencies: SecretsAndConfigs) -> None:
        self.credentials = credentials
        self.dependencies = dependencies

    def update(self, assignments: Assignments) -> None:
        """Replace the credentials, secrets and configs with the assigned ones."""
        self.credentials.update(assignments)
        self.dependencies.update(assignments)


class NodeHost(Struct, frozen=True):
    """The parts of this host that its node uses. `changed` wakes the node's session."""

    config: AgentConfig
    engine: Engine
    images: ImageStore
    network: HostNetwork
    mesh: Mesh
    files: StateFiles
    changed: Callable[[], None]
    run_loop: RunLoop
    clock: Clock


class RunningNodeFactory:
    """Makes a `RunningNode` each time this host joins a cluster. Implements `Nodes`."""

    def __init__(self, host: NodeHost) -> None:
        config = self._config = host.config
        self.floating = FloatingHost(config.run, config.host.link_prefix)
        self.replication = HostReplication(config, host.engine.replicated, host.changed)
        self.machine = MachineDescriber(config.run)
        self._engine, self._images, self._network = host.engine, host.images, host.network
        self._mesh, self._files = host.mesh, host.files
        self._run_loop, self._clock = host.run_loop, host.clock
        self._proxies: ProxyTasks | None = None
        self.task_names = TaskNames(host.clock)
        self.path_checks = PathChecks(self._ingress, host.clock)
        self._node: RunningNode | None = None
        self.lost_peers = LostPeers(
            host.network.peer_probe,
            PeerLinks(
                backends=self._backends,
                heartbeat=lambda: self._node.heartbeat if self._node is not None else 0.0,
                avoid=self._avoid,
                end_connections=self._end_connections,
            ),
        )
        self._rng = random.Random()  # noqa: S311 - spreads delays, guards nothing

    def make(
        self,
        host: HostConfig,
        current: CurrentIdentity,
        managers: Sequence[ManagerAddress],
        on_assignments: Callable[[Assignments], None],
        on_admission: Callable[[bool], None],
    ) -> RunningNode:
        in_memory_secrets = InMemorySecrets(
            Credentials(), SecretsAndConfigs(self._config.run / "payloads")
        )
        images = self._node_images(current, lambda: agent)
        credentials, files = in_memory_secrets.credentials, in_memory_secrets.dependencies
        controllers = EngineControllers(
            self._engine,
            images,
            credentials,
            files,
            lambda: worker.assignments,
            lambda: worker.reports.has_session,
        )
        proxies = self._proxies = ProxyTasks(
            controllers,
            ImageMaker(self._images, self._clock),
            files,
            self._network,
            lambda service: wake_service(agent, current, service),
            self.task_names.update,
        )
        gate = BootGate(is_closed=not is_admitted_in_this_boot(host))
        driven = WorkerLinks(
            payloads=in_memory_secrets,
            network=self._cluster_network(host, current.get().node_id),
            proxies=proxies,
            assign_volumes=partial(task_volumes.assign, self._engine),
            assign_replication=self.replication.assign,
            run_loop=self._run_loop,
            boot_gate=gate,
            boot_id=host_boot_id(Path(host.run)),
        )
        journal = Journal(self._config.state, self._files)
        tasks = self._with_keepalived(proxies, controllers, lambda: agent)
        worker: Worker = Worker(journal, tasks, driven, Reports(), self._clock, self._rng)
        describer = NodeDescriber(host, self._network, current, self._engine.plugins)
        links = NodeLinks(
            connect=connect_to_manager,
            direct=host.direct,
            own_manager=host.manager_address,
            describe=partial(self._describe, describer),
            on_assignments=on_assignments,
            on_admission=on_admission,
            images=images,
            run_loop=self._run_loop,
            boot=BootStarts(HostFiles(host), gate, worker, self._clock),
        )
        agent: RunningNode = RunningNode(current, worker, managers, links, self._rng)
        self._node = agent
        self.replication.join(host, current)
        return agent

    def routes(self) -> Sequence[str]:
        return self._network.routes

    def set_removed(self, is_removed: bool) -> None:
        self.replication.set_removed(is_removed)

    def withdraw(self) -> None:
        self.floating.withdraw()

    async def keep_volumes(self) -> None:
        await asyncio.to_thread(self._engine.volumes.keep_adopted)

    async def stop_volumes(self) -> None:
        await self.replication.leave()

    async def remove_task_containers(self) -> None:
        await self._engine.remove_task_containers()

    def _node_images(
        self, current: CurrentIdentity, agent: Callable[[], RunningNode]
    ) -> NodeImages:
        return NodeImages(
            self._images,
            current,
            lambda: agent().manager_addresses(),
            lambda: [manager.node_id for manager in agent().state().managers],
        )

    def _describe(self, describer: NodeDescriber) -> Description:
        report, mesh, machine = describer.report, self._mesh.report, self.machine.report
        return Description(report(), self.routes(), self._volumes(), mesh(), machine())

    def _ingress(self) -> Ingress | None:
        return self._proxies.ingress() if self._proxies is not None else None

    def _backends(self) -> Backends:
        if self._node is None or self._proxies is None:
            return Backends(Assignments(), None)
        return Backends(self._node.worker.assignments, self._proxies.routing)

    async def _avoid(self, silent: SilentPeers) -> None:
        if self._proxies is not None:
            self._proxies.avoid(silent)
        await self._network.avoid(silent)

    async def _end_connections(self, lost: LostAddresses, silent_since: float) -> int:
        pids = [c.state.pid for c in self._engine.registry if c.state.running]
        return await asyncio.to_thread(end_connections, pids, lost.includes, silent_since)

    def _with_keepalived(
        self,
        proxies: ProxyTasks,
        controllers: EngineControllers,
        agent: Callable[[], RunningNode],
    ) -> KeepalivedControllers:
        return KeepalivedControllers(
            host=self.floating,
            others=proxies,
            controllers=controllers,
            images=ImageMaker(self._images, self._clock),
            assignments=lambda: agent().worker.assignments,
            statuses=lambda: agent().worker.statuses(),
            is_shutting_down=lambda: self.machine.report().is_shutting_down,
            is_current=lambda: agent().is_current,
            run_loop=self._run_loop,
        )

    def _volumes(self) -> HostVolumes:
        return replace(
            task_volumes.report(self._engine),
            replication=self.replication.report(),
            histories=self.replication.histories(),
        )

    def _cluster_network(self, host: HostConfig, node: NodeID) -> HostClusterNetwork:
        mtu = MESH_MTU if mesh_address(host) else 0
        underlay = host.direct(host.data_path)
        return HostClusterNetwork(self._network, underlay, node, mtu)
