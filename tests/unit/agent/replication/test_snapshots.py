"""A node whose disk returns to a snapshot: rule 9, as the two agents keep it."""

import asyncio

from msgspec.structs import replace

from manager.orchestration.replication import rules
from shoal.model.errors import NotFound, Unavailable
from shoal.model.replication.history import AssignedHistory
from shoal.model.replication.reports import Ask
from tests.unit.agent.replication.pair import UID, B, Node, Pair, until, with_pair
from tests.unit.agent.replication.test_replicator import count_comparisons

BOTH_FILES = {1: b"first", 2: b"today"}


async def write_and_checkpoint(pair: Pair) -> None:
    await pair.a.commit(2, b"today")
    await asyncio.sleep(30)


async def boot(*nodes: Node) -> None:
    for node in nodes:
        await node.lose_power()
    for node in nodes:
        await node.start()


class Intercepted:
    """The other node, as a primary sees it, with some calls replaced."""

    def __init__(self, pair: Pair, **calls) -> None:
        self._pair = pair
        self.__dict__.update(calls)
        pair.a.to = lambda *_: self

    def __getattr__(self, call: str):
        return getattr(Node.to(self._pair.a, B, B), call)


@with_pair
async def test_secondary_gets_the_writes_that_the_bitmap_has_forgotten(pair: Pair) -> None:
    await pair.create()
    go_back = pair.b.snapshot()
    await write_and_checkpoint(pair)

    await go_back()
    await pair.grant_drop()
    await pair.grant_join()

    assert pair.b.files == BOTH_FILES


@with_pair
async def test_secondary_from_before_a_clean_stop_is_not_resumed(pair: Pair) -> None:
    await pair.create()
    await asyncio.sleep(35)
    go_back = pair.b.snapshot()
    await pair.a.commit(2, b"today")
    await pair.a.agent.stop_cleanly()

    await go_back()
    await boot(pair.a)
    await pair.grant_drop()
    await pair.grant_join()

    assert pair.b.files == BOTH_FILES


@with_pair
async def test_primary_resigns_to_a_newer_copy_and_is_brought_up_to_date(pair: Pair) -> None:
    await pair.create()
    go_back = pair.a.snapshot()
    await write_and_checkpoint(pair)

    await go_back()
    await pair.asked(Ask.RESIGN)
    assert pair.a.history.missed == pair.b.history.generation
    pair.publish(rules.promoted(pair.record, B))
    await pair.grant_join()

    assert pair.a.files == pair.b.files == BOTH_FILES


@with_pair
async def test_primary_from_a_snapshot_taken_while_off_is_noticed_at_once(pair: Pair) -> None:
    await pair.create()
    await pair.a.agent.stop_cleanly()
    go_back = pair.a.snapshot()
    await boot(pair.a)
    await until(lambda: pair.a.copy.state.engine)

    await go_back()

    await pair.asked(Ask.RESIGN)


@with_pair
async def test_primary_from_a_time_with_one_copy_does_not_start(pair: Pair) -> None:
    await pair.create()
    pair.publish(rules.dropped(pair.record, B))
    await until(lambda: pair.a.copy.state.sink)
    go_back = pair.a.snapshot()
    await pair.grant_join()

    await go_back()
    await asyncio.sleep(60)

    assert not pair.a.copy.state.engine


@with_pair
async def test_restarted_primary_prefers_only_a_copy_that_has_run_throughout(
    pair: Pair,
) -> None:
    await pair.create()

    await boot(pair.a)
    await pair.asked(Ask.DROP)
    assert pair.a.history.prefers_other

    await boot(pair.a, pair.b)
    await pair.asked(Ask.DROP)
    assert (pair.a.history.prefers_other, pair.a.history.missed) == (False, None)


@with_pair
async def test_running_primary_stops_when_the_managers_know_a_later_state(pair: Pair) -> None:
    """So does one that has returned to a snapshot of its memory."""
    await pair.create()
    later = replace(pair.a.history.generation, number=99)

    pair.histories = (AssignedHistory(uid=UID, missed=later),)
    pair.send(pair.a)

    await until(lambda: pair.a.volumes.ended == [True])
    await pair.asked(Ask.RESIGN)


async def promote_older_secondary_unnoticed(pair: Pair) -> None:
    await pair.create()
    go_back = pair.b.snapshot()
    await write_and_checkpoint(pair)
    await pair.a.lose_power()
    await go_back()
    pair.publish(rules.promoted(pair.record, B), pair.b)
    await until(lambda: pair.b.volumes.is_open)
    await pair.a.start()
    pair.send()


@with_pair
async def test_newer_stale_copy_is_overwritten_only_after_a_persons_choice(pair: Pair) -> None:
    await promote_older_secondary_unnoticed(pair)

    await asyncio.sleep(90)
    assert (pair.a.files, pair.a.report.is_complete) == (BOTH_FILES, True)
    assert pair.b.history.missed
    assert not pair.b.volumes.is_open

    pair.promote_by_hand(pair.b)
    await pair.grant_join()
    assert pair.a.files == {1: b"first"}


@with_pair
async def test_snapshot_taken_with_an_unanswered_mark_gets_later_writes(pair: Pair) -> None:
    async def lose_answer(request):
        await Node.to(pair.a, B, B).confirm(request)
        raise Unavailable("the connection broke")

    await pair.create()
    Intercepted(pair, confirm=lose_answer)
    await pair.a.commit(3, b"row")
    await asyncio.sleep(30)
    go_back = pair.b.snapshot()
    del pair.a.to
    await write_and_checkpoint(pair)

    await go_back()
    await pair.grant_drop()
    await pair.grant_join()

    assert pair.b.files == pair.a.files


@with_pair
async def test_power_cut_with_an_unanswered_mark_needs_no_comparison(pair: Pair) -> None:
    await pair.create()
    comparisons = count_comparisons(pair)
    await pair.b.kill_agent()
    await write_and_checkpoint(pair)
    assert pair.a.states.saved[UID].next_mark

    await boot(pair.b)
    await pair.grant_drop()
    await pair.grant_join()

    assert (pair.b.files, comparisons) == (BOTH_FILES, [])


@with_pair
async def test_secondary_that_falls_back_under_a_running_link_is_dropped(pair: Pair) -> None:
    await pair.create()
    earlier = pair.b.states.saved[UID]
    await write_and_checkpoint(pair)
    await pair.b.kill_agent()
    pair.b.states.saved[UID] = earlier
    await pair.b.start()

    await pair.a.commit(3, b"row")

    await pair.asked(Ask.DROP)


@with_pair
async def test_marks_of_an_earlier_version_get_a_generation_without_a_drop(pair: Pair) -> None:
    await pair.create()
    await asyncio.sleep(30)
    for node in pair.nodes.values():
        await node.kill_agent()
        node.states.saved[UID] = replace(node.states.saved[UID], mark="plain")
    for node in pair.nodes.values():
        await node.start()

    await until(lambda: pair.a.history.generation and pair.b.history.generation)

    assert (pair.a.report.request, pair.a.volumes.ended) == (None, [])


@with_pair
async def test_primary_starts_beside_an_agent_that_cannot_be_inspected(pair: Pair) -> None:
    async def unknown_route(_request):
        raise NotFound("page not found")

    await pair.create()
    await pair.a.agent.stop_cleanly()
    Intercepted(pair, inspect=unknown_route)

    await boot(pair.a)

    await until(lambda: pair.a.volumes.is_open)


@with_pair
async def test_generation_rises_once_per_checkpoint_and_only_after_writes(pair: Pair) -> None:
    await pair.create()
    await asyncio.sleep(30)
    before = pair.a.history
    await asyncio.sleep(60)
    assert pair.a.history == before

    for _ in range(60):
        await pair.a.commit(2, b"row")
        await asyncio.sleep(1)

    assert 5 <= pair.a.history.generation.number - before.generation.number <= 7
