"""The rolling reboot in a whole cluster, with a leader that is killed at each step."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import override

import pytest
from msgspec.structs import replace

from manager.orchestration.control_loop.table import TABLE
from manager.reboots import orders, requests
from manager.state.keyed_changes import put
from manager.state.view import is_shutting_down
from manager.store import keys
from manager.store.kv import Put
from shoal.model.api.reboots import RebootRequest
from shoal.model.changes import Group
from shoal.model.errors import FailedPrecondition, Unavailable
from shoal.model.ids import NodeID
from shoal.model.nodes.reboots import QUEUE, QueueState, RebootPhase, RollingReboot, Selection
from shoal.model.objects import KeyedObject
from shoal.model.shutdowns import MachineReport, NodeShutdown
from shoal.model.spec.service import UpdateConfig
from tests.builders import make_resources, make_spec
from tests.simulation.components import REAL
from tests.simulation.hosts import Host
from tests.simulation.scripted import running, start_service, until
from tests.simulation.users import plan
from tests.simulation.virtual_time import VirtualClock
from tests.simulation.world import World, run_world

THREE_MANAGERS, ONE_MANAGER = 13, 2
"""Seeds whose worlds have these managers, and a worker."""
OFF_SECONDS = 20.0
WEB = make_spec(image="web", replicas=1, update=UpdateConfig(order="start-first"))


class Machine(Host):
    boots = 0
    needed = ""

    @override
    def _machine(self) -> MachineReport:
        return MachineReport(boot_id=f"boot {self.boots}", reboot_needed=self.needed)


class Lab(World):
    """Hosts that obey the leader's orders, as the agent's handler does."""

    hosts: dict[NodeID, Machine]
    script: Callable[[Lab], Awaitable[None]]
    off_seconds = OFF_SECONDS
    refusal: Exception | None = None
    obstacle = ""
    loses_answers = False

    @override
    def _prepare(self) -> None:
        super()._prepare()
        self.rebooted: list[NodeID] = []
        self.away: set[NodeID] = set()

    @override
    def _new_host(self, name: NodeID) -> Host:
        arguments = (self.network, plan, self, self._new_rng(), self._group)
        return Machine(name, make_resources(), *arguments)

    @override
    async def _turmoil(self) -> None:
        async with asyncio.timeout(3 * 3600):
            await self.script(self)

    async def check(self, _agents: object, node: NodeID) -> str:
        if not self.hosts[node].powered:
            raise Unavailable("the agent does not respond")
        return self.obstacle

    async def order(self, _agents: object, node: NodeID, boot_id: str) -> None:
        await asyncio.sleep(0.1)
        if self.refusal is not None or not self.hosts[node].powered:
            raise self.refusal or Unavailable("the agent does not respond")
        if boot_id == f"boot {self.hosts[node].boots}" and node not in self.away:
            self.away.add(node)
            self._group.create_task(self._reboot(node))
        await asyncio.sleep(0.1)
        if self.loses_answers:
            raise Unavailable("the connection broke")

    async def _reboot(self, node: NodeID) -> None:
        others = [n for n in self.hosts if n != node]
        if self.away != {node} or not all(self.hosts[n].powered for n in others):
            self.truth.report(f"{node} reboots while another host is off")
        self.rebooted.append(node)
        await asyncio.sleep(0.5)
        self.lose_power(node)
        await asyncio.sleep(self.off_seconds)
        self.hosts[node].boots += 1
        self.hosts[node].needed = ""
        self.away.remove(node)
        self.power_on(node)

    @property
    def queue(self) -> RollingReboot:
        return self.truth.view.keyed(RollingReboot, QUEUE)

    @property
    def workers(self) -> list[NodeID]:
        return [node for node in self.hosts if node not in self.manager_nodes]

    async def write(self, make: Callable[..., KeyedObject]) -> None:
        manager = next(iter(self.managers.values()))
        view, now = manager.memory, VirtualClock().now()
        await manager.operations.writer.write(lambda: (Group((put(view, make(view, now)),)), 0))

    async def begin(self, selection: Selection, *names: str) -> None:
        def make(view, now):
            nodes = requests.chosen_nodes(view, selection, names, view.leader)
            return requests.new_queue(view, selection, nodes, str(now), now)

        await self.write(make)

    async def cancel(self) -> None:
        await self.write(
            lambda _, now: requests.ended(self.queue, QueueState.CANCELLED, "", now)
        )

    async def reaches(self, phase: RebootPhase) -> None:
        await until(lambda: self.queue.current.phase is phase)

    async def end(self) -> QueueState:
        await until(lambda: not self.queue.is_running)
        return self.queue.state


Play = Callable[..., None]


@pytest.fixture
def play(monkeypatch: pytest.MonkeyPatch) -> Play:
    def run(script: Callable[[Lab], Awaitable[None]], seed: int = THREE_MANAGERS) -> None:
        def build(group: asyncio.TaskGroup) -> Lab:
            lab = Lab(seed, TABLE, REAL, group)
            assert lab.workers
            assert len(lab.manager_nodes) == (1 if seed == ONE_MANAGER else 3)
            lab.script = script
            monkeypatch.setattr(orders, "send_order", lab.order)
            monkeypatch.setattr(orders, "ask_obstacle", lab.check)
            return lab

        lab = run_world(build)
        assert not lab.truth.violations, "\n".join([*lab.trace[-60:], *lab.truth.violations])

    return run


@pytest.mark.parametrize("seed", [THREE_MANAGERS, ONE_MANAGER])
@pytest.mark.slow
def test_all_nodes_reboot_once_with_workers_first_and_no_gap_in_a_service(
    play: Play, seed: int
) -> None:
    async def script(lab: Lab) -> None:
        web, leader = await start_service(lab, WEB, tasks=1), lab.truth.leader
        specs = {node.id: node.spec for node in lab.truth.view.nodes()}
        await lab.begin(Selection.ALL)
        await until(lambda: not (running(lab, web) and lab.queue.is_running))
        assert lab.queue.state is QueueState.FINISHED
        assert sorted(lab.rebooted) == list(lab.hosts)
        assert (lab.rebooted[: len(lab.workers)], lab.rebooted[-1]) == (lab.workers, leader)
        assert {node.id: node.spec for node in lab.truth.view.nodes()} == specs
        assert not lab.truth.view.all_keyed(NodeShutdown)

    play(script, seed)


@pytest.mark.parametrize(
    "delay", [0.15, *(pytest.param(d, marks=pytest.mark.slow) for d in (0.0, 1.0))]
)
def test_each_node_reboots_once_and_alone_if_the_leader_is_killed_at_every_step(
    play: Play, delay: float
) -> None:
    """After 0.15 s in the phase REBOOTING, the order has arrived but is not confirmed."""

    async def script(lab: Lab) -> None:
        await start_service(lab, WEB, tasks=1)
        await lab.begin(Selection.ALL)
        seen = set()
        while lab.queue.is_running:
            await asyncio.sleep(0.01)
            if lab.queue.current in seen or not (leader := lab.truth.leader):
                continue
            seen.add(lab.queue.current)
            await asyncio.sleep(delay)
            lab.kill_manager(leader)
            await asyncio.sleep(2)
            lab.start_manager(leader)
        assert lab.queue.state is QueueState.FINISHED
        assert len(seen) >= 3 * len(lab.hosts)
        assert Counter(lab.rebooted) == Counter(list(lab.hosts))

    play(script)


@pytest.mark.slow
def test_order_whose_answer_is_lost_reboots_the_node_once(play: Play) -> None:
    async def script(lab: Lab) -> None:
        lab.loses_answers = True
        await lab.begin(Selection.NAMED, lab.workers[0])
        assert (await lab.end(), lab.rebooted) == (QueueState.FINISHED, lab.workers[:1])

    play(script)


@pytest.mark.slow
def test_node_that_does_not_return_stops_the_queue_for_good(play: Play) -> None:
    async def script(lab: Lab) -> None:
        lab.off_seconds = 16 * 60
        await lab.begin(Selection.ALL)
        assert await lab.end() is QueueState.STOPPED
        assert f"15 minutes for {lab.workers[0]} to boot again" in lab.queue.message
        await asyncio.sleep(120)
        assert (lab.rebooted, lab.away) == (lab.workers[:1], set())

    play(script, ONE_MANAGER)


@pytest.mark.slow
def test_queue_waits_for_a_manager_that_is_down_or_does_not_serve(play: Play) -> None:
    async def script(lab: Lab) -> None:
        target, other = (node for node in lab.manager_nodes if node != lab.truth.leader)
        lab.lose_power(other)
        await asyncio.sleep(10)
        await lab.begin(Selection.NAMED, target)
        await until(lambda: lab.queue.message.startswith(f"node {other}, which is down"))
        lab.power_on(other)
        lab.kill_manager(other)
        await until(lambda: lab.queue.message.startswith(f"the manager on {other}"))
        await asyncio.sleep(10)
        assert not lab.rebooted
        lab.start_manager(other)
        assert await lab.end() is QueueState.FINISHED

    play(script)


@pytest.mark.slow
def test_manager_waits_for_the_restart_lock_and_holds_it_until_it_is_back(play: Play) -> None:
    async def script(lab: Lab) -> None:
        kv = lab.etcd.client_of("restart")
        lease = await kv.lease_grant(30)
        await kv.txn((), (Put(keys.RESTARTING_KEY, b"other", lease.id),))
        lab.off_seconds = 150
        await lab.begin(Selection.NAMED, lab.truth.leader)
        await until(lambda: lab.queue.message == "manager other, which is restarting")
        await until(lambda: bool(lab.rebooted))
        await asyncio.sleep(140)
        assert (await kv.range(keys.RESTARTING_KEY)).kvs[0].value.endswith(b"(rolling reboot)")
        await lab.end()
        assert not (await kv.range(keys.RESTARTING_KEY)).kvs

    play(script)


def test_cancel_before_the_order_returns_the_node_to_service(play: Play) -> None:
    async def script(lab: Lab) -> None:
        await lab.begin(Selection.ALL)
        await lab.reaches(RebootPhase.MOVING)
        await lab.cancel()
        await asyncio.sleep(10)
        assert not lab.rebooted
        assert not lab.truth.view.all_keyed(NodeShutdown)

    play(script)


@pytest.mark.slow
def test_queue_after_a_cancel_waits_for_the_node_that_has_its_order(play: Play) -> None:
    async def script(lab: Lab) -> None:
        await lab.begin(Selection.NAMED, lab.workers[0])
        await until(lambda: bool(lab.rebooted))
        await lab.cancel()
        await lab.begin(Selection.NAMED, lab.manager_nodes[0])
        assert await lab.end() is QueueState.FINISHED

    play(script)


def test_node_that_refuses_stops_the_queue_and_returns_to_service(play: Play) -> None:
    async def script(lab: Lab) -> None:
        lab.refusal = FailedPrecondition("it has no systemd")
        await lab.begin(Selection.ALL)
        assert await lab.end() is QueueState.STOPPED
        assert lab.queue.message == f"{lab.workers[0]} cannot reboot: it has no systemd"
        await asyncio.sleep(1)
        assert not is_shutting_down(lab.truth.view, lab.workers[0])

    play(script)


@pytest.mark.slow
def test_tasks_stay_while_dpkg_runs_and_the_order_waits_for_a_later_one(play: Play) -> None:
    async def script(lab: Lab) -> None:
        node, lab.obstacle = lab.workers[0], "dpkg"
        await lab.begin(Selection.NAMED, node)
        await asyncio.sleep(30)
        assert lab.queue.message == f"a program on {node}: dpkg"
        assert not is_shutting_down(lab.truth.view, node)
        lab.obstacle = ""
        await lab.reaches(RebootPhase.MOVING)
        lab.obstacle = "apt"
        await asyncio.sleep(30)
        assert (lab.queue.message, lab.rebooted) == (f"a program on {node}: apt", [])
        lab.obstacle = ""
        assert (await lab.end(), lab.rebooted) == (QueueState.FINISHED, [node])

    play(script, ONE_MANAGER)


@pytest.mark.slow
def test_order_that_is_taken_late_leaves_the_full_time_for_the_boot(play: Play) -> None:
    async def script(lab: Lab) -> None:
        lab.refusal, lab.off_seconds = Unavailable("systemd refuses"), 120
        await lab.begin(Selection.NAMED, lab.workers[0])
        await asyncio.sleep(14 * 60)
        assert "has not taken the order: systemd refuses" in lab.queue.message
        lab.refusal = None
        assert await lab.end() is QueueState.FINISHED

    play(script, ONE_MANAGER)


@pytest.mark.slow
def test_refusal_until_the_deadline_stops_the_queue_and_frees_the_node(play: Play) -> None:
    async def script(lab: Lab) -> None:
        lab.refusal = Unavailable("systemd refuses")
        await lab.begin(Selection.ALL)
        assert await lab.end() is QueueState.STOPPED
        assert "15 minutes" in lab.queue.message
        assert "systemd refuses" in lab.queue.message
        await asyncio.sleep(70)
        assert not lab.truth.view.all_keyed(NodeShutdown)

    play(script, ONE_MANAGER)


@pytest.mark.slow
def test_refused_order_is_not_repeated_while_another_node_is_down(play: Play) -> None:
    async def script(lab: Lab) -> None:
        target, other = (node for node in lab.manager_nodes if node != lab.truth.leader)
        lab.refusal = Unavailable("systemd refuses")
        await lab.begin(Selection.NAMED, target)
        await lab.reaches(RebootPhase.REBOOTING)
        lab.lose_power(other)
        await asyncio.sleep(1)
        lab.refusal = None
        await asyncio.sleep(60)
        assert f"node {other}, which is down" in lab.queue.message
        assert not lab.rebooted
        lab.power_on(other)
        assert await lab.end() is QueueState.FINISHED

    play(script)


@pytest.mark.slow
def test_schedule_reboots_the_nodes_that_need_it_at_its_time(play: Play) -> None:
    async def script(lab: Lab) -> None:
        lab.hosts[lab.workers[0]].needed = "a new kernel"
        request = RebootRequest(needed=True, cron="*/2 * * * *")
        await lab.write(lambda view, now: requests.new_schedule(view, request, now))
        await asyncio.sleep(5)
        assert lab.queue is None
        await asyncio.sleep(300)
        assert lab.rebooted == lab.workers[:1]
        assert (lab.queue.state, lab.queue.is_scheduled) == (QueueState.FINISHED, True)

    play(script, ONE_MANAGER)


def test_queue_of_an_earlier_incarnation_is_not_resumed(play: Play) -> None:
    async def script(lab: Lab) -> None:
        def restored(view, now):
            queue = requests.new_queue(view, Selection.ALL, list(view.nodes()), "q", now)
            return replace(queue, incarnation=queue.incarnation - 1)

        await lab.write(restored)
        assert (await lab.end(), lab.rebooted) == (QueueState.CANCELLED, [])

    play(script)
