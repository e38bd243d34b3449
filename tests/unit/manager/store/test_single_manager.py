"""Only a sole manager may read its memory without querying the store."""

import asyncio

import pytest

from manager.store.memory import Memory
from manager.store.read_barrier import ReadBarrier
from manager.store.single_manager import SingleManager
from shoal.common.clock import SystemClock
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from shoal.model.objects import ManagerInfo, Node
from shoal.model.spec.node import NodeSpec
from shoal.model.states import NodeRole
from tests.doubles.simulated_store import SimulatedKV

ME, OTHER = NodeID("m1"), NodeID("n2")


def node(identity: NodeID, wanted: str, role: NodeRole, *, listed: bool) -> Node:
    now = SystemClock().now()
    return Node(
        id=identity,
        created_at=now,
        spec=NodeSpec(role=wanted),
        role=role,
        manager=ManagerInfo(addr="10.0.0.1:2377") if listed else None,
    )


@pytest.mark.parametrize(
    ("wanted", "role", "listed", "alone"),
    [
        ("worker", NodeRole.WORKER, False, True),
        ("manager", NodeRole.WORKER, False, False),  # promoted a moment ago
        ("manager", NodeRole.MANAGER, True, False),
        ("worker", NodeRole.MANAGER, True, False),  # demoted, still a member
        ("worker", NodeRole.WORKER, True, False),
    ],
)
def test_manager_is_sole_writer_only_if_no_other_node_may_write(
    wanted: str, role: NodeRole, listed: bool, alone: bool
) -> None:
    memory = Memory()
    is_sole = SingleManager(memory, ME)
    assert not is_sole()
    memory.put(node(ME, "manager", NodeRole.MANAGER, listed=True))
    assert is_sole()
    memory.put(node(OTHER, wanted, role, listed=listed))
    assert is_sole() is alone
    memory.drop(OTHER)
    assert is_sole()


class Unasked(SimulatedKV):
    """A store that fails the test if it is queried."""

    def __init__(self) -> None:
        return


async def test_sole_writer_waits_for_memory_to_reach_required_revision() -> None:
    memory = Memory()
    barrier = ReadBarrier(Unasked(), memory.wait_for, timeout=0.05, is_sole_writer=lambda: True)
    assert await barrier.wait() == 0
    barrier.require(7)
    with pytest.raises(Unavailable):
        await barrier.wait()
    async with asyncio.TaskGroup() as group:
        waiting = group.create_task(barrier.wait())
        await asyncio.sleep(0)
        memory.advance(7)
    assert waiting.result() == 7
