"""An agent with fake containers and real managers' dispatchers, over mutual TLS."""

import asyncio
import random
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import override

import pytest
from msgspec.structs import replace

from agent.cluster.running_node import RunningNode
from agent.cluster.session.manager_session import Description
from agent.cluster.session.status_report import Reports
from agent.cluster.tasks.task_journal import Journal
from agent.cluster.tasks.worker import Worker
from agent.loops import LoopRunner
from shoal.common.pki.certificates import Role
from shoal.common.pki.identity import CurrentIdentity
from shoal.model.assignment import (
    AssignedNetwork,
    AssignedTask,
    Assignments,
    IngressSet,
    ManagerAddress,
    MeshPart,
    Stamp,
)
from shoal.model.changes import Update
from shoal.model.container import Mount
from shoal.model.errors import Internal, PermissionDenied
from shoal.model.ids import NetworkID, NodeID, ServiceID, TaskID
from shoal.model.objects import NodeDescription, NodeReport
from shoal.model.spec.task import ContainerSpec
from shoal.model.states import TaskState
from tests.doubles.fake_controller import Behaviour, FakeController, FakeHost
from tests.doubles.node import node_links, worker_links
from tests.integration.agent.cluster import CLOCK, Lab
from tests.polling import until


class Network:
    """A fake network that records its configuration."""

    def __init__(self) -> None:
        self.mesh = MeshPart()
        self.broken = False
        self.failures = 0
        self.ingress = IngressSet()
        self.networks: Mapping[NetworkID, AssignedNetwork] = {}

    async def set_mesh(self, mesh: MeshPart, *, is_booting: bool = False) -> None:
        if self.broken:
            self.failures += 1
            raise Internal("the network is broken")
        self.mesh = mesh

    async def set_networks(self, told: Assignments) -> None:
        self.networks = told.networks

    async def set_ingress(self, ingress: IngressSet) -> None:
        self.ingress = ingress


class Host(FakeHost):
    """A fake host that raises an unexpected error for some tasks."""

    def __init__(self) -> None:
        super().__init__(CLOCK)
        self.poisoned: set[TaskID] = set()
        self.poisons = False

    @override
    def make(self, task: AssignedTask) -> FakeController:
        if self.poisons or task.id in self.poisoned:
            raise ZeroDivisionError("seven by nothing")
        return super().make(task)


class Payloads:
    def update(self, told: Assignments) -> None: ...


class Rig:
    """A host whose agent can be stopped and restarted."""

    def __init__(self, lab: Lab, state: Path) -> None:
        self.lab = lab
        self.node = NodeID(lab.ids.new())
        self.current = CurrentIdentity(lab.identity(self.node, Role.WORKER))
        self.host: FakeHost = Host()
        self.state = state
        self.network = Network()
        self.reports = Reports()
        self.hostname = "w1"
        self.own_manager = ""
        self.routes: dict[str, str] = {}
        self.seed = 5

    def report(self) -> NodeReport:
        return NodeReport(description=NodeDescription(hostname=self.hostname), addr="10.0.0.1")

    def make(self, managers: Sequence[ManagerAddress]) -> RunningNode:
        self.reports = Reports()
        run = LoopRunner(self.state).run
        driven = worker_links(Payloads(), self.network, run_loop=run)
        worker = Worker(
            Journal(self.state), self.host, driven, self.reports, CLOCK, random.Random(4)
        )
        links = node_links(
            describe=lambda: Description(self.report()),
            own_manager=self.own_manager,
            direct=lambda address: self.routes.get(address, address),
            run_loop=run,
        )
        return RunningNode(self.current, worker, managers, links, random.Random(self.seed))

    @asynccontextmanager
    async def running(self, *managers: ManagerAddress) -> AsyncIterator[RunningNode]:
        agent = self.make(managers)
        await agent.restore()
        async with asyncio.TaskGroup() as group:
            group.create_task(agent.run(), name="agent")
            yield agent
            group.cancel()


@pytest.fixture
async def lab() -> AsyncIterator[Lab]:
    lab, ready = Lab(), asyncio.Event()
    # Fixture setup and teardown run in different tasks, which TaskGroup forbids.
    feeding = asyncio.get_running_loop().create_task(lab.feed(ready))
    await ready.wait()
    await lab.begin()
    yield lab
    feeding.cancel()
    await asyncio.wait([feeding])


@pytest.fixture
async def rig(lab: Lab, tmp_path: Path) -> Rig:
    rig = Rig(lab, tmp_path)
    await lab.add_node(rig.node)
    return rig


async def test_a_task_runs_is_reported_and_is_shut_down(lab: Lab, rig: Rig) -> None:
    async with lab.manager() as (manager, _), rig.running(manager) as agent:
        task = await lab.add_task(rig.node)
        await until(lambda: lab.status(task).state is TaskState.RUNNING)
        status = lab.status(task)
        assert status.container is not None
        assert status.container.container_id == f"container-{task}"
        assert status.addresses
        assert rig.network.mesh.subnet == "10.128.1.0/24"
        assert agent.state().local_state == "active"
        assert agent.state().manager == manager.address
        node = lab.memory.node(rig.node)
        assert node is not None
        assert node.description is not None
        assert node.description.hostname == "w1"

        await lab.desire(task, TaskState.SHUTDOWN)
        await until(lambda: lab.status(task).state is TaskState.SHUTDOWN)
        assert rig.host.running() == ()
        assert task in rig.host.containers
        await until(lambda: rig.reports.all_acknowledged)

        await lab.delete(task)
        await until(lambda: task not in rig.host.containers)
        await until(lambda: not agent.worker.statuses())


async def test_agent_acknowledges_assignments_once_network_is_applied(
    lab: Lab, rig: Rig
) -> None:
    async with lab.manager() as (manager, sessions), rig.running(manager):
        await until(lambda: sessions.of(rig.node) is not None)
        session = sessions.of(rig.node)
        assert session is not None

        def has_applied_all() -> bool:
            later = lab.memory.revision + 1
            return session.progress.reached(later, current=True) == later

        await until(has_applied_all)
        rig.network.broken = True
        task = await lab.add_task(rig.node)  # a task does not depend on the network update
        await until(lambda: lab.status(task).state is TaskState.RUNNING)
        await until(has_applied_all)
        cluster = lab.memory.cluster()
        assert cluster is not None
        await lab.commit(Update(replace(cluster, data_path_port=4790)))
        await until(lambda: rig.network.failures > 0)
        assert not has_applied_all()
        rig.network.broken = False
        await until(has_applied_all)


async def test_removed_task_is_stopped_reported_and_deleted(lab: Lab, rig: Rig) -> None:
    async with lab.manager() as (manager, _), rig.running(manager):
        task = await lab.add_task(rig.node)
        await until(lambda: lab.status(task).state is TaskState.RUNNING)
        await lab.desire(task, TaskState.REMOVE)
        await until(lambda: lab.status(task).state is TaskState.SHUTDOWN)
        await until(lambda: task not in rig.host.containers)


async def test_failed_task_reports_error_and_exit_code(lab: Lab, rig: Rig) -> None:
    rig.host = FakeHost(CLOCK, lambda _: Behaviour(runs=0.05, exit_code=3))
    async with lab.manager() as (manager, _), rig.running(manager):
        task = await lab.add_task(rig.node)
        await until(lambda: lab.status(task).state is TaskState.FAILED)
        status = lab.status(task)
        assert status.err == "task: non-zero exit (3)"
        assert status.container is not None
        assert status.container.exit_code == 3


async def test_unexpected_error_in_one_task_does_not_block_others(lab: Lab, rig: Rig) -> None:
    async with lab.manager() as (manager, _), rig.running(manager):
        first = await lab.add_task(rig.node)
        await until(lambda: lab.status(first).state is TaskState.RUNNING)
        host = rig.host
        assert isinstance(host, Host)
        host.poisons = True
        bad = await lab.add_task(rig.node)
        await until(lambda: lab.status(bad).message != "")
        host.poisons, host.poisoned = False, {bad}
        good = await lab.add_task(rig.node)
        await until(lambda: lab.status(good).state is TaskState.RUNNING)
        assert lab.status(bad).message == (
            "will be tried again: internal error: ZeroDivisionError('seven by nothing')"
        )
        assert lab.status(first).state is TaskState.RUNNING
        host.poisoned = set()
        await until(lambda: lab.status(bad).state is TaskState.RUNNING)


async def test_agent_fails_over_to_another_manager(lab: Lab, rig: Rig) -> None:
    async with AsyncExitStack() as stack:
        second, _ = await stack.enter_async_context(lab.manager())
        ending = AsyncExitStack()
        first, _ = await ending.enter_async_context(lab.manager())
        agent = await stack.enter_async_context(rig.running(first))
        await until(lambda: len(agent.state().managers) == 2)
        task = await lab.add_task(rig.node)
        await until(lambda: lab.status(task).state is TaskState.RUNNING)
        await ending.aclose()
        await until(lambda: agent.state().manager == second.address)
        assert rig.host.running() == (task,)


async def test_calls_go_first_to_the_manager_of_the_session(lab: Lab, rig: Rig) -> None:
    async with lab.manager() as (one, _), lab.manager() as (two, _):
        other, own = sorted((one, two), key=lambda manager: manager.address)
        async with rig.running(own) as agent:
            await until(lambda: len(agent.manager_addresses()) == 2)
            assert agent.manager_addresses() == (own.address, other.address)


@pytest.mark.seeds(4)
async def test_agent_leaves_a_hanging_manager_for_another(
    lab: Lab, rig: Rig, seed: int
) -> None:
    """A manager that just lost its store blocks agents beyond the node timeout."""
    rig.seed = seed
    async with lab.manager() as (hanging, _), lab.manager() as (other, _):
        lab.stores[hanging.address].reachable = False
        async with rig.running(hanging, other) as agent:
            await until(lambda: agent.state().manager == other.address)
        lab.stores[hanging.address].reachable = True


async def test_a_killed_session_is_opened_again(lab: Lab, rig: Rig) -> None:
    async with lab.manager() as (manager, sessions), rig.running(manager) as agent:
        await until(lambda: sessions.of(rig.node) is not None)
        first = sessions.of(rig.node)
        assert first is not None
        first.end()
        await until(lambda: sessions.of(rig.node) not in (None, first))
        task = await lab.add_task(rig.node)
        await until(lambda: lab.status(task).state is TaskState.RUNNING)
        assert agent.state().error == ""


async def test_tasks_keep_running_and_are_adopted_without_a_manager(lab: Lab, rig: Rig) -> None:
    async with lab.manager() as (manager, _):
        async with rig.running(manager):
            task = await lab.add_task(rig.node)
            await until(lambda: lab.status(task).state is TaskState.RUNNING)
        assert rig.host.running() == (task,)
        pid = rig.host.containers[task].state.pid
    rig.network = Network()
    async with rig.running() as agent:
        assert agent.worker.statuses()[task].state is TaskState.RUNNING
        assert rig.network.mesh.subnet == "10.128.1.0/24"
        assert agent.state().local_state == "active"
        assert [m.address for m in agent.state().managers] == [manager.address]
        assert rig.host.containers[task].state.pid == pid
        rig.host.containers[task].end(7)  # exits while no manager is reachable
        await until(lambda: agent.worker.statuses()[task].state is TaskState.FAILED)
    async with lab.manager() as (other, _):
        stored = Journal(rig.state).load()
        assert stored.statuses[task].state is TaskState.FAILED
        agent = rig.make([other])
        await agent.restore()
        agent.set_managers([other])
        async with asyncio.TaskGroup() as group:
            group.create_task(agent.run(), name="agent")
            await until(lambda: lab.status(task).state is TaskState.FAILED)
            group.cancel()


async def test_agent_switches_managers_only_for_a_later_incarnation(lab: Lab, rig: Rig) -> None:
    restored = ManagerAddress(node_id=NodeID("restored"), address="127.0.0.1:1")
    async with lab.manager() as (manager, _), asyncio.TaskGroup() as group:
        agent = rig.make([manager])
        group.create_task(agent.run(), name="agent")
        await until(lambda: agent.worker.network_applied)
        await agent.follow([restored], 7)
        await until(lambda: not agent.state().manager)
        await agent.follow([manager], 1)
        assert agent.state().managers == (restored,)
        assert agent.manager_addresses() == (restored.address,)
        assert Journal(rig.state).load().stamp.incarnation == 7
        group.cancel()


async def test_promoted_node_finds_its_own_manager_after_the_others_are_lost(
    lab: Lab, rig: Rig
) -> None:
    """No assignment has named it: the node had no session since its promotion."""
    async with AsyncExitStack() as stack, AsyncExitStack() as ending:
        lost, _ = await ending.enter_async_context(lab.manager())
        rig.own_manager = "192.0.2.1:2377"
        agent = await stack.enter_async_context(rig.running(lost))
        await until(lambda: agent.worker.network_applied)
        await ending.aclose()
        async with lab.manager() as (own, _):
            rig.routes[rig.own_manager] = own.address
            assert agent.manager_addresses() == (lost.address,)
            rig.current.replace(lab.identity(rig.node, Role.MANAGER))
            await until(lambda: agent.state().manager == rig.own_manager)


async def test_removed_node_gets_permission_denied(lab: Lab, rig: Rig) -> None:
    stranger = Rig(lab, rig.state / "stranger")
    async with lab.manager() as (manager, _):
        agent = stranger.make([manager])
        await agent.restore()
        with pytest.raises(PermissionDenied, match="not a member"):
            await agent.run()
        assert agent.state().local_state == "error"


async def test_applied_stamp_is_saved_in_the_journal(lab: Lab, rig: Rig) -> None:
    async with lab.manager() as (manager, sessions), rig.running(manager) as agent:
        task = await lab.add_task(rig.node)
        await until(lambda: lab.status(task).state is TaskState.RUNNING)
        applied = agent.worker.stamp
        assert applied.revision > 0
        assert sessions.of(rig.node) is not None
        assert Journal(rig.state).load().stamp == applied


async def test_agent_reconnects_after_certificate_renewal(lab: Lab, rig: Rig) -> None:
    async with lab.manager() as (manager, sessions), rig.running(manager):
        await until(lambda: sessions.of(rig.node) is not None)
        first = sessions.of(rig.node)
        rig.current.replace(lab.identity(rig.node, Role.WORKER))
        await until(lambda: sessions.of(rig.node) not in (None, first))


async def test_changed_node_description_is_reported(lab: Lab, rig: Rig) -> None:
    async with lab.manager() as (manager, sessions), rig.running(manager) as agent:
        await until(lambda: sessions.of(rig.node) is not None)
        rig.hostname = "renamed"
        agent.description_changed()

        def known() -> bool:
            node = lab.memory.node(rig.node)
            told = node.description if node is not None else None
            return told is not None and told.hostname == "renamed"

        await until(known)


async def test_leaving_removes_everything(lab: Lab, rig: Rig) -> None:
    async with lab.manager() as (manager, _):
        async with rig.running(manager) as agent:
            task = await lab.add_task(rig.node)
            await until(lambda: lab.status(task).state is TaskState.RUNNING)
        await agent.leave()
    assert not rig.host.containers
    assert rig.network.mesh.subnet == ""
    assert not list(rig.state.iterdir())


async def test_task_waits_for_unassigned_task_that_still_writes_its_volume(rig: Rig) -> None:
    rig.host = FakeHost(CLOCK, lambda _: Behaviour(stop=0.3))
    container = ContainerSpec(mounts=(Mount(type="volume", source="data", target="/data"),))
    worker = rig.make(()).worker

    async def run_only(key: TaskID, incarnation: int) -> None:
        task = AssignedTask(
            id=key, service_id=ServiceID(key), service_name="db", name=key, container=container
        )
        stamp = Stamp(incarnation=incarnation, epoch=1, revision=1)
        await worker.apply(stamp, Assignments(tasks={key: task}))
        await until(lambda: worker.statuses()[key].state is TaskState.RUNNING)

    async with asyncio.TaskGroup() as group:
        group.create_task(worker.run(), name="worker")
        await run_only(TaskID("recent"), 1)
        await run_only(TaskID("restored"), 2)
        assert len(rig.host.running()) == 1
        group.cancel()
