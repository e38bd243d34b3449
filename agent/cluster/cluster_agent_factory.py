"""Builds a `ClusterAgent` for `host_cluster` from this host's engine, images and network."""

import asyncio
import random
from collections.abc import Callable, Sequence
from functools import partial

from msgspec.structs import replace

from agent.cluster.cluster_agent import ClusterAgent
from agent.cluster.host_replication import HostReplication
from agent.cluster.image_fetching import NodeImages
from agent.cluster.journal import Journal
from agent.cluster.machine import MachineDescriber
from agent.cluster.network import HostClusterNetwork
from agent.cluster.node_description import NodeDescriber
from agent.cluster.session_stream import connect_to_manager
from agent.cluster.status_report import Reports
from agent.cluster.wake_calls import wake_service
from agent.cluster.worker import Worker
from agent.config import AgentConfig
from agent.disk.secrets_and_configs import SecretsAndConfigs
from agent.disk.state_files import StateFiles
from agent.engine import task_volumes
from agent.engine.controller import Credentials, EngineControllers
from agent.engine.engine import Engine
from agent.floating_ip.state import FloatingHost
from agent.floating_ip.task_controller import KeepalivedControllers
from agent.images.new_image import ImageMaker
from agent.images.store import ImageStore
from agent.ingress.proxy_tasks import ProxyTasks
from agent.network.host_network import HostNetwork
from shoal.common.clock import Clock
from shoal.common.cluster.advertise import mesh_address
from shoal.common.host.config import HostConfig
from shoal.common.pki.identity import CurrentIdentity
from shoal.model.assignment import Assignments, ManagerAddress
from shoal.model.ids import NodeID
from shoal.model.mesh import MESH_MTU
from shoal.model.volumes.locations import HostVolumes


class InMemorySecrets:
    """Assigned data that must never be written to disk: credentials, secrets, configs."""

    def __init__(self, credentials: Credentials, dependencies: SecretsAndConfigs) -> None:
        self.credentials = credentials
        self.dependencies = dependencies

    def update(self, assignments: Assignments) -> None:
        """Replace the credentials, secrets and configs with the assigned ones."""
        self.credentials.update(assignments)
        self.dependencies.update(assignments)


class ClusterAgentFactory:
    """Makes a `ClusterAgent` each time this host joins a cluster."""

    def __init__(
        self,
        config: AgentConfig,
        engine: Engine,
        images: ImageStore,
        network: HostNetwork,
        files: StateFiles,
        clock: Clock,
    ) -> None:
        self._files = files
        self.floating = FloatingHost(config.run, config.host.link_prefix)
        self.replication = HostReplication(config, engine.replicated)
        self.machine = MachineDescriber(config.run)
        self._config = config
        self._engine = engine
        self._images = images
        self._network = network
        self._clock = clock
        self.rng = random.Random()  # noqa: S311 - spreads delays, guards nothing

    def make(
        self,
        host: HostConfig,
        current: CurrentIdentity,
        managers: Sequence[ManagerAddress],
        on_assignments: Callable[[Assignments], None],
    ) -> ClusterAgent:
        """Return the agent for the cluster that the identity belongs to."""
        in_memory_secrets = InMemorySecrets(
            Credentials(), SecretsAndConfigs(self._config.run / "payloads")
        )
        images = NodeImages(
            self._images,
            current,
            lambda: agent.manager_addresses(),
            lambda: [manager.node_id for manager in agent.state().managers],
        )
        credentials, files = in_memory_secrets.credentials, in_memory_secrets.dependencies
        controllers = EngineControllers(
            self._engine, images, credentials, files, lambda: worker.assignments
        )
        proxies = ProxyTasks(
            controllers,
            ImageMaker(self._images, self._clock),
            files,
            self._network,
            lambda service: wake_service(agent, current, service),
        )
        worker: Worker = Worker(
            Journal(self._config.state, self._files),
            self._with_keepalived(proxies, controllers, lambda: agent),
            in_memory_secrets,
            self._cluster_network(host, current.get().node_id),
            Reports(),
            self._clock,
            self.rng,
        )
        worker.proxies = proxies
        worker.assign_volumes = partial(task_volumes.assign, self._engine)
        agent = ClusterAgent(
            current,
            worker,
            connect_to_manager,
            managers,
            NodeDescriber(host, self._network, current, self._engine.plugins).report,
            self.rng,
            on_assignments,
        )
        agent.direct = host.direct
        agent.images = images
        agent.on_denial = self.floating.withdraw
        worker.assign_replication = self.replication.assign
        self.replication.join(host, current, agent.description_changed)
        self._connect_reports(agent)
        return agent

    def _connect_reports(self, agent: ClusterAgent) -> None:
        """Give the agent the host's reports, and wake it when one changes."""
        agent.volumes = self._volumes
        agent.machine = self.machine.report
        agent.routes = lambda: self._network.routes
        self._network.report_changed = agent.description_changed
        self._engine.plugins.changed = agent.description_changed
        self._engine.volumes.created = partial(
            asyncio.get_running_loop().call_soon_threadsafe, agent.description_changed
        )

    def _with_keepalived(
        self,
        proxies: ProxyTasks,
        controllers: EngineControllers,
        agent: Callable[[], ClusterAgent],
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
        )

    def _volumes(self) -> HostVolumes:
        return replace(task_volumes.report(self._engine), replication=self.replication.report())

    def _cluster_network(self, host: HostConfig, node: NodeID) -> HostClusterNetwork:
        mtu = MESH_MTU if mesh_address(host) else 0
        return HostClusterNetwork(self._network, host.direct(host.data_path), node, mtu)
