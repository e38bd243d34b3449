"""A manager whose store has returned to a snapshot refuses the nodes that have newer state."""

import asyncio
from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.nodes.membership.force_new_cluster import new_incarnation
from manager.store.codec import encode
from manager.store.commit import Commit
from manager.store.election import Candidate
from manager.store.keys import LEADER_KEY, session_key
from manager.store.kv import DeleteRange, Put
from shoal.model.assignment import Stamp
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from shoal.model.objects import ManagerInfo, Node, NodeReport
from shoal.model.problems.earlier_state import FORCE_COMMAND, NodeAhead
from shoal.model.stored_causes import Why, parse_cause
from tests.unit.manager.dispatcher.simulated_managers import CLOCK, Agent, World, until, world

pytestmark = pytest.mark.looptime

W1 = NodeID("w1")


async def write(made: World, op: Put | DeleteRange) -> int:
    revision = (await made.kv.txn((), (op,))).revision
    await made.memory.wait_for(revision)
    return revision


async def elect(made: World) -> int:
    await write(made, DeleteRange(LEADER_KEY))
    return await write(made, Put(LEADER_KEY, encode(Candidate("m1", ""))))


async def work(made: World, writes: int = 20) -> int:
    return max([await write(made, Put(b"other", b"")) for _ in range(writes)])


async def register(made: World, applied: Stamp, manager: str = "m1") -> None:
    if made.memory.node(W1) is None:
        await made.commit(Node(id=W1))
    async with asyncio.timeout(5):
        await made.managers[manager].sessions.register(W1, NodeReport(), applied)


async def refusal(made: World, applied: Stamp, manager: str = "m1") -> NodeAhead | None:
    with pytest.raises(Unavailable, match=FORCE_COMMAND) as raised:
        await register(made, applied, manager)
    assert parse_cause(str(raised.value)).kind is Why.EARLIER_STATE
    await work(made, 1)
    return made.memory.keyed(NodeAhead, W1)


async def force(made: World) -> None:
    group = new_incarnation(made.memory, NodeID("m1"), ManagerInfo(), CLOCK.now())
    await Commit(made.kv, made.memory, made.ids).commit([group])
    await work(made, 1)


async def test_node_stays_refused_after_the_revision_catches_up_until_a_forced_cluster():
    async with world(1, 1) as made:
        epoch = await elect(made)
        applied = Stamp(incarnation=1, epoch=epoch, revision=epoch + 10)
        first = await refusal(made, applied)
        assert first.managers == ("m1",)
        assert await work(made) > applied.revision
        assert (await refusal(made, applied)).guard == first.guard, "a retry writes nothing"
        await force(made)
        await register(made, applied)
        await work(made, 1)
        assert made.memory.keyed(NodeAhead, W1) is None


@pytest.mark.parametrize("lost_election", [False, True])
@pytest.mark.parametrize("later", ["nothing", "restart", "compaction"])
async def test_node_that_first_calls_after_the_store_has_caught_up_is_refused(
    lost_election, later
):
    async with world(1, 1) as made:
        before_snapshot = await elect(made)
        start = await elect(made)
        epoch = start + 5 if lost_election else before_snapshot
        revision = await work(made)
        if later == "restart":
            await elect(made)
        elif later == "compaction":
            await made.kv.compact(revision)
        assert await refusal(made, Stamp(incarnation=1, epoch=epoch, revision=start + 10))


@pytest.mark.parametrize("is_compacted", [False, True])
async def test_nodes_from_any_point_of_the_same_history_are_admitted(is_compacted):
    async with world(1, 1) as made:
        first = await elect(made)
        in_first = await work(made)
        without_leader = await write(made, DeleteRange(LEADER_KEY))
        second = await elect(made)
        in_second = await work(made)
        if is_compacted:
            await made.kv.compact(in_second)
        for epoch, revision in (
            (first, 0),  # from the spare of a damaged journal
            (first, first),
            (first, in_first),
            (first, without_leader),
            (0, without_leader),
            (second, second),
            (second, in_second),
        ):
            await register(made, Stamp(incarnation=1, epoch=epoch, revision=revision))


async def test_node_that_returns_to_its_snapshot_too_is_admitted():
    async with world(1, 1) as made:
        epoch = await elect(made)
        applied = Stamp(incarnation=1, epoch=epoch, revision=10**6)
        await refusal(made, applied)
        await register(made, replace(applied, revision=epoch))


async def test_one_forced_cluster_outranks_a_restore_that_the_snapshot_lacks():
    async with world(1, 1) as made:
        applied = Stamp(incarnation=7, epoch=3, revision=4)
        await refusal(made, applied)
        await force(made)
        assert made.memory.cluster().incarnation == 8
        await register(made, applied)


async def test_refusal_by_one_manager_does_not_bind_another():
    """Only the first manager's copy of the store may be damaged."""
    async with world(1, 2) as made:
        epoch = await elect(made)
        applied = Stamp(incarnation=1, epoch=epoch, revision=epoch + 10)
        await refusal(made, applied)
        await work(made)
        await register(made, applied, "m2")


async def lose(made: World) -> None:
    if made.memory.node(W1) is None:
        await made.commit(Node(id=W1))
    await made.commit(replace(made.memory.node(W1), lost_since=CLOCK.now()), new=False)


async def test_node_that_was_lost_at_its_revision_is_refused_although_the_epochs_are_equal():
    """A manager that starts twice from one snapshot is elected at the same revision."""
    async with world(1, 1) as made:
        epoch = await elect(made)
        await lose(made)
        applied = Stamp(incarnation=1, epoch=epoch, revision=await work(made))
        await work(made)
        assert await refusal(made, applied)


async def test_lost_node_is_admitted_again_after_a_session_that_no_leader_has_seen():
    async with world(1, 1) as made:
        await elect(made)
        await lose(made)
        agent = made.agents[W1] = Agent(W1)
        await made.connect(agent, "m1")
        await until(lambda: bool(agent.stamps))
        agent.hang_up()
        await until(lambda: made.memory.node(W1).session is None)
        await register(made, agent.stamps[-1])


async def test_stamp_of_an_older_manager_from_just_before_a_session_is_admitted():
    async with world(1, 1) as made:
        epoch = await elect(made)
        await lose(made)
        applied = Stamp(incarnation=1, epoch=epoch, revision=made.memory.revision)
        later = replace(made.memory.node(W1), lost_since=CLOCK.now() + timedelta(days=1))
        await made.commit(later, new=False)
        await register(made, applied)


async def test_session_whose_key_is_gone_ends_before_it_gets_a_later_stamp():
    async with world(1, 1) as made:
        await made.add(agent := Agent(W1), "m1")
        await until(lambda: bool(agent.stamps))
        gone_at = await write(made, DeleteRange(session_key(W1).encode()))
        await made.task("t1", W1)
        await until(lambda: made.managers["m1"].sessions.of(W1) is None)
        assert agent.stamps[-1].revision < gone_at
