"""A simulated host: its containers, its disk, and the real agent on a simulated network."""

import asyncio
import random
from collections.abc import Callable, Container
from pathlib import Path
from typing import Protocol, override

from msgspec import json
from msgspec.structs import replace

from agent.cluster.boot.starts import BootStarts
from agent.cluster.running_node import RunningNode
from agent.cluster.session.assignments import NOTHING
from agent.cluster.session.manager_session import Description
from agent.cluster.session.status_report import Reports
from agent.cluster.tasks.task_journal import Entry, Journal
from agent.cluster.tasks.worker import Worker
from agent.task.boot_gate import BootGate
from shoal.common.pki.certificates import Role
from shoal.common.pki.identity import CurrentIdentity, Identity
from shoal.common.this_release import OWN_RELEASE
from shoal.model.assignment import (
    AssignedTask,
    AssignedVolumes,
    Assignments,
    IngressSet,
    ManagerAddress,
    MeshPart,
    NetworkEndpoint,
    Stamp,
)
from shoal.model.errors import PermissionDenied
from shoal.model.ids import ClusterID, NetworkID, NodeID, TaskID
from shoal.model.objects import EPOCH, EngineDescription, NodeDescription, NodeReport, TakenPort
from shoal.model.replication.records import AssignedReplication
from shoal.model.shutdowns import MachineReport
from shoal.model.spec.task import Platform, Resources
from shoal.model.volumes.locations import HostVolumes
from tests.doubles.fake_controller import Behaviour, ContainerEvent, FakeHost
from tests.doubles.node import node_links, worker_links
from tests.simulation.network import Network
from tests.simulation.subnets import routes_of
from tests.simulation.virtual_time import VirtualClock

CLUSTER = ClusterID("cluster")
NO_STAMP = Entry().stamp
_ENGINE = EngineDescription(plugins=(OWN_RELEASE,))


class _MemoryJournal(Journal):
    """A journal in memory. It survives the agent, like a file."""

    def __init__(self, saved: Callable[[Stamp, Stamp], None]) -> None:
        super().__init__(Path("/nonexistent"))
        self._kept = b""
        self._saved = saved
        self._stamp = NO_STAMP

    @override
    def load(self) -> Entry:
        return json.decode(self._kept, type=Entry) if self._kept else Entry()

    @override
    def save(self, entry: Entry) -> None:
        self._kept = json.encode(entry)
        before, self._stamp = self._stamp, entry.stamp
        self._saved(before, entry.stamp)

    @override
    def remove(self) -> None:
        self._kept = b""
        self._stamp = NO_STAMP


class _SecretsAndConfigs:
    """Secrets and configs, which an agent never writes to disk."""

    def __init__(self, witness: Callable[[Assignments], None]) -> None:
        self._witness = witness

    def update(self, assignments: Assignments) -> None:
        self._witness(assignments)


class _HostNetwork:
    """The host's network as its kernel has it. Each change takes a moment."""

    def __init__(self, node: NodeID, containers: FakeHost, rng: random.Random) -> None:
        self._node = node
        self._containers = containers
        self._rng = rng
        self.subnet = ""
        self.ingress = IngressSet()
        self.networks = NOTHING

    async def set_mesh(self, mesh: MeshPart, *, is_booting: bool = False) -> None:
        self.subnet = mesh.subnet
        if mesh.subnet:
            self._containers.subnet = mesh.subnet

    async def set_networks(self, assignments: Assignments) -> None:
        await self._moment()
        self.networks = assignments

    async def set_ingress(self, ingress: IngressSet) -> None:
        await self._moment()
        self.ingress = ingress

    def lose_power(self) -> None:
        """Drop all network state, as a reboot does."""
        self.subnet, self.ingress, self.networks = "", IngressSet(), NOTHING

    async def _moment(self) -> None:
        await asyncio.sleep(self._rng.choice((0.001, 0.01, 0.2)))

    @property
    def is_empty(self) -> bool:
        """Whether the host has no cluster network state left."""
        assignments = self.networks
        left = (
            assignments.networks,
            assignments.endpoints,
            assignments.services,
            self.ingress.ports,
            self.subnet,
        )
        return not any(left)

    def sends_requests_to(self, task: TaskID, address: str, located: Container[TaskID]) -> bool:
        """Whether requests from this host can reach a task: by name, virtual IP or port."""
        for port in self.ingress.ports:
            if any(backend.address == address for backend in port.backends):
                return True
        for endpoint in self.networks.endpoints.values():
            if endpoint.task_id == task and endpoint.serving:
                others = self._here(endpoint.network_id, task)
                if any(other.task_id in located for other in others):
                    return True
        return False

    def _here(self, network: NetworkID, but: TaskID) -> list[NetworkEndpoint]:
        """Return the other running containers on this host that could send requests."""
        running = self._containers.running()
        return [
            endpoint
            for endpoint in self.networks.endpoints.values()
            if endpoint.network_id == network
            and endpoint.task_id in running
            and endpoint.task_id != but
        ]


class HostWitness(Protocol):
    """Receives the events of hosts. It must not raise."""

    def container_event(self, node: NodeID, task: TaskID, event: ContainerEvent) -> None:
        """Something happened to a container."""
        ...

    def received(self, node: NodeID, assignments: Assignments) -> None:
        """The agent applies these assignments."""
        ...

    def applied(self, node: NodeID, before: Stamp, after: Stamp) -> None:
        """The journal had the stamp `before` and now has `after`."""
        ...


class Host:
    """A host and, while it runs, its agent."""

    def __init__(
        self,
        node: NodeID,
        size: Resources,
        network: Network,
        plan: Callable[[AssignedTask], Behaviour],
        witness: HostWitness,
        rng: random.Random,
        group: asyncio.TaskGroup,
        worker: type[Worker] = Worker,
        containers: FakeHost | None = None,
        engine: EngineDescription = _ENGINE,
    ) -> None:
        self.node = node
        self._worker = worker
        self._network = network
        self._rng = rng
        self._group = group
        self._clock = VirtualClock()
        self._disk = _MemoryJournal(lambda before, after: self._on_saved(before, after))
        self.containers = containers or FakeHost(
            self._clock, plan, lambda task, event: witness.container_event(node, task, event)
        )
        self.containers.assignments = lambda: self.assignments
        self._witness = witness
        self.host_network = _HostNetwork(node, self.containers, rng)
        self._report = NodeReport(
            description=NodeDescription(
                hostname=node,
                platform=Platform(architecture="x86_64", os="linux"),
                resources=size,
                engine=engine,
            ),
            addr=node,
        )
        self._identity = CurrentIdentity(
            Identity(
                node_id=node,
                role=Role.WORKER,
                cluster_id=CLUSTER,
                key_pem=b"",
                certificate_pem=b"",
                roots_pem=b"",
                not_before=EPOCH,
                not_after=EPOCH,
            )
        )
        self._running: asyncio.Task[None] | None = None
        self._known: tuple[ManagerAddress, ...] = ()
        self.agent: RunningNode | None = None
        self.member = True
        self.on_role: Callable[[str], None] = lambda role: None
        self.powered = True
        self.boots = 1
        self.is_shutting_down = False

    def _machine(self) -> MachineReport:
        return MachineReport(boot_id=str(self.boots), is_shutting_down=self.is_shutting_down)

    async def wait_for_moves(self) -> None:
        """Begin to shut down, and wait as the agent does. Its end cancels the shutdown."""
        if self.agent is not None:
            self.is_shutting_down = True
            await self.agent.wait_for_moves()

    def _on_told(self, assignments: Assignments) -> None:
        self._witness.received(self.node, assignments)

    def _on_saved(self, before: Stamp, after: Stamp) -> None:
        self._witness.applied(self.node, before, after)

    def begin(self, managers: tuple[ManagerAddress, ...] = ()) -> None:
        """Start the agent. The manager addresses from the join are kept on its disk."""
        self._known = managers or self._known
        if self._running is None and self.member:
            self._network.gain_power(self.node)
            self._running = self._group.create_task(
                self._run(self._known), name=f"agent {self.node}"
            )

    def kill(self) -> None:
        """Kill the agent. Its containers keep running."""
        if self._running is not None:
            self._running.cancel()
        self._running, self.agent, self.is_shutting_down = None, None, False

    def lose_power(self) -> None:
        """Stop everything. Only the disk is kept."""
        self.powered = False
        self.boots += 1
        self.kill()
        self.containers.lose_power()
        self.host_network.lose_power()
        self._network.lose_power(self.node)

    @property
    def assignments(self) -> Assignments:
        return self.agent.worker.assignments if self.agent is not None else NOTHING

    async def _run(self, managers: tuple[ManagerAddress, ...]) -> None:
        driven = worker_links(
            _SecretsAndConfigs(lambda assignments: self._on_told(assignments)),
            self.host_network,
            assign_volumes=self._assign_volumes,
            assign_replication=self._assign_replication,
            boot_gate=self._new_gate(),
        )
        worker = self._worker(
            self._disk, self.containers, driven, Reports(), self._clock, self._rng
        )
        links = node_links(
            connect=lambda to, _, patience: self._network.connect(self.node, to, patience),
            describe=self._describe,
            on_assignments=self._on_assignments,
            boot=self._new_boot_starts(driven.boot_gate, worker),
        )
        agent = RunningNode(self._identity, worker, managers, links, self._rng)
        await self._run_agent(agent)

    def _on_assignments(self, assignments: Assignments) -> None:
        self.on_role(assignments.role)

    def _new_gate(self) -> BootGate:
        return BootGate()

    def _new_boot_starts(self, gate: BootGate, worker: Worker) -> BootStarts | None:
        """After a boot, this host starts nothing until a manager answers."""
        return None

    def add_plugin(self, kind: str, name: str) -> None:
        described = self._report.description
        engine = replace(described.engine, plugins=(*described.engine.plugins, (kind, name)))
        self._report = replace(self._report, description=replace(described, engine=engine))

    def take_port(self, port: TakenPort) -> None:
        self._report = replace(self._report, taken_ports=(port,))

    def _describe(self) -> Description:
        routes = routes_of(self.node, asyncio.get_running_loop().time())
        return Description(self._report, routes, self._volumes(), machine=self._machine())

    def _volumes(self) -> HostVolumes | None:
        return None

    async def _assign_volumes(self, assigned: AssignedVolumes) -> None:
        """This host has no volumes."""

    def _assign_replication(self, assigned: AssignedReplication) -> None:
        """This host has no copies of volumes."""

    async def _run_agent(self, agent: RunningNode) -> None:
        await agent.restore()
        self.agent = agent
        try:
            await agent.run()
        except PermissionDenied:
            await agent.leave()
            self.member = False
