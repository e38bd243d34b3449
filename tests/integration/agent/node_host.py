"""A host whose `NodeLifecycle` is real, for tests against a real dispatcher."""

import random
from pathlib import Path
from unittest.mock import Mock

from agent.cluster.current_node import CurrentNode
from agent.cluster.node_lifecycle import NodeLifecycle, Nodes
from agent.cluster.running_node import RunningNode
from agent.cluster.session.manager_session import Description
from agent.cluster.session.status_report import Reports
from agent.cluster.tasks.task_journal import Journal
from agent.cluster.tasks.worker import Worker
from agent.loops import LoopRunner, run_once
from agent.mesh.host_mesh import Mesh
from shoal.common.host.config import HostConfig
from shoal.common.pki.certificates import Role
from shoal.common.pki.identity import CurrentIdentity, IdentityStore
from shoal.model.assignment import ManagerAddress
from shoal.model.ids import NodeID
from shoal.model.objects import NodeReport
from tests.doubles.fake_controller import FakeHost
from tests.doubles.node import node_links, worker_links
from tests.integration.agent.cluster import CLOCK, Lab
from tests.integration.agent.test_running_node import Network as Wires
from tests.integration.agent.test_running_node import Payloads


class Host:
    """A cluster node with fake containers and a fake network."""

    def __init__(self, lab: Lab, state: Path) -> None:
        self.node = NodeID(lab.ids.new())
        self.current = CurrentIdentity(lab.identity(self.node, Role.WORKER))
        self.runs = FakeHost(CLOCK)
        self.state = state
        self.known: tuple[ManagerAddress, ...] = ()
        self.config = HostConfig(state=str(state), run=str(state), address="127.0.0.1")
        self.nodes = Mock(Nodes, make=self._make)
        self.run_loop = LoopRunner(state).run

    def cluster(self) -> NodeLifecycle:
        """Return the host's cluster state as after an agent start."""
        IdentityStore(self.state / "identity").save(self.current.get())
        node = CurrentNode()
        mesh = Mesh(self.config, run_once, node.description_changed)
        return NodeLifecycle(self.config, None, mesh, node, self.nodes, self.run_loop, CLOCK)

    def _make(self, host, current, managers, on_assignments, on_admission) -> RunningNode:
        driven = worker_links(Payloads(), Wires(), run_loop=self.run_loop)
        worker = Worker(
            Journal(self.state), self.runs, driven, Reports(), CLOCK, random.Random(4)
        )
        links = node_links(
            own_manager=host.manager_address,
            describe=lambda: Description(NodeReport(addr="127.0.0.1")),
            on_assignments=on_assignments,
            on_admission=on_admission,
            run_loop=self.run_loop,
        )
        return RunningNode(current, worker, self.known or managers, links, random.Random(5))
