"""Sessions are balanced across the reachable managers, and then stay stable."""

import asyncio
from collections import Counter
from collections.abc import Collection
from itertools import cycle

import pytest
from msgspec.structs import replace

from manager.dispatcher.session_balancing import (
    MOST_ENDED_AT_ONCE,
    SessionBalancer,
    surplus_sessions,
)
from shoal.model.changes import Event
from shoal.model.ids import NodeID
from shoal.model.objects import ManagerInfo, Node
from shoal.model.spec.node import NodeSpec
from shoal.model.states import NodeState
from tests.controllers import run_controller
from tests.unit.manager.dispatcher.simulated_managers import CLOCK, Agent, World, until, world

M1, M2, M3 = NodeID("m1"), NodeID("m2"), NodeID("m3")


@pytest.mark.parametrize(
    ("held", "expected"),
    [
        ({M1: 5, M2: 0, M3: 0}, 1),
        ({M1: 2, M2: 1, M3: 2}, 0),
        ({M1: 1, M2: 3}, 0),
        ({M1: 90, M2: 60, M3: 0}, 30),
        ({M1: 5000, M2: 0}, MOST_ENDED_AT_ONCE),
        ({M1: 7}, 0),
        ({M1: 340, M2: 320, M3: 340}, 0),
    ],
)
def test_manager_with_more_sessions_closes_the_surplus(
    held: dict[NodeID, int], expected: int
) -> None:
    assert surplus_sessions(held, M1) == expected


class Cluster:
    """Three managers that balance sessions, and agents that connect again when one ends."""

    def __init__(self, made: World, silent: Collection[str] = ()) -> None:
        self._world = made
        self._silent = silent
        self.moves = 0
        self._others = cycle((M1, M2, M3))

    async def start(self, agents: int) -> None:
        for name in self._world.managers:
            node = self._world.memory.node(NodeID(name))
            assert node is not None
            info = ManagerInfo(addr=name)
            spec = NodeSpec(role="manager")
            ready = replace(node, manager=info, spec=spec, state=NodeState.READY)
            await self._world.commit(ready, new=False)
            self._world.group.create_task(self._balance(name), name="balancing")
        for number in range(agents):
            agent = Agent(f"n{number}")
            await self._world.add(agent, "m1")
            self._world.group.create_task(self._stay(agent), name="stay")

    async def _balance(self, name: str) -> None:
        manager = self._world.managers[name]
        balancer = SessionBalancer(
            manager.memory, manager.sessions, manager.node, self._listens
        )
        await run_controller(
            "session balancing", manager.kv, manager.memory, lambda _: balancer.reconcile
        )

    def held(self) -> list[int]:
        """How many sessions each manager has, sorted."""
        agents = self._world.agents.values()
        held = Counter(agent.manager.node for agent in agents if agent.manager is not None)
        return sorted(held[manager] for manager in map(NodeID, self._world.managers))

    async def _listens(self, address: str) -> bool:
        return address not in self._silent

    def choose(self, left: NodeID) -> NodeID:
        """Return the manager that an agent picks after leaving `left`."""
        return next(
            manager
            for manager in self._others
            if manager != left and manager not in self._silent
        )

    async def _stay(self, agent: Agent) -> None:
        while agent.manager is not None:
            left = agent.manager
            session = left.sessions.of(agent.node)
            assert session is not None
            await session.ended.wait()
            self.moves += 1
            agent.hang_up()
            await until(lambda left=left: left.sessions.of(agent.node) is None)  # type: ignore[misc]
            await asyncio.sleep(0.1)
            await self._world.connect(agent, self.choose(left.node))


def _without_session(event: Event) -> bool:
    node = event.after
    return isinstance(node, Node) and node.id.startswith("n") and node.session is None


@pytest.mark.slow
@pytest.mark.looptime
async def test_sessions_spread_from_one_manager_to_all() -> None:
    async with world(1, 3) as made:
        cluster = Cluster(made)
        await cluster.start(7)
        lost: list[Event] = []
        made.memory.listen(lambda events: lost.extend(filter(_without_session, events)))
        await asyncio.sleep(60)
        assert cluster.held() == [2, 2, 3]
        assert not lost, "tasks on their way to such a node would be moved"
        moves = cluster.moves
        await asyncio.sleep(600)
        assert cluster.moves == moves


@pytest.mark.looptime
async def test_unreachable_manager_gets_no_sessions() -> None:
    async with world(1, 3) as made:
        cluster = Cluster(made, silent=("m3",))
        await cluster.start(6)
        await asyncio.sleep(60)
        assert cluster.held() == [0, 3, 3]


@pytest.mark.looptime
async def test_agent_that_returns_is_not_moved_again(monkeypatch: pytest.MonkeyPatch) -> None:
    async with world(1, 2) as made:
        cluster = Cluster(made)
        monkeypatch.setattr(cluster, "choose", lambda left: left)  # it reaches no other manager
        await cluster.start(4)
        await asyncio.sleep(300)
        assert cluster.held() == [0, 4]
        assert cluster.moves == 4, "each once"


@pytest.mark.looptime
@pytest.mark.parametrize(("others", "too_many"), [(0, 1), (200, 3)])
async def test_balancing_waits_while_nodes_reconnect(others: int, too_many: int) -> None:
    async with world(1, 3) as made:
        lost = [
            Node(id=NodeID(f"lost{number}"), state=NodeState.READY, lost_since=CLOCK.now())
            for number in range(too_many)
        ]
        await made.commit(*lost)
        for number in range(others):
            await made.commit(Node(id=NodeID(f"down{number}"), state=NodeState.DOWN))
        cluster = Cluster(made)
        await cluster.start(6)
        await asyncio.sleep(20)
        assert cluster.moves == 0
        await made.commit(replace(made.memory.node(lost[0].id), lost_since=None), new=False)
        await asyncio.sleep(30)
        assert cluster.held() == [2, 2, 2]
