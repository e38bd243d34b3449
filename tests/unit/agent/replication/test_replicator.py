"""A node's side of drop, promotion, fence, join and start, step by step."""

import asyncio
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from agent.replication.data_path import CHUNK, DataPathError
from agent.replication.peers import Confirm, Seal, Serve
from manager.orchestration.replication import rules
from shoal.model.errors import Conflict, PermissionDenied, Unavailable
from shoal.model.ids import NodeID
from shoal.model.replication.records import AssignedReplication
from shoal.model.replication.reports import Ask, CopyState
from tests.unit.agent.replication.pair import NEW, SIZE, UID, A, B, Pair, until, with_pair


def count_comparisons(pair: Pair) -> list[int]:
    """Return a list that grows whenever a node hashes its image."""
    calls: list[int] = []
    for node in pair.nodes.values():

        async def hashes(first, count, real=node.copy.hashes):
            calls.append(first)
            return await real(first, count)

        node.copy.hashes = hashes
    return calls


@with_pair
async def test_new_volume_opens_only_when_both_copies_exist(pair: Pair) -> None:
    pair.publish(NEW)
    await pair.asked(Ask.JOIN)
    assert not pair.a.volumes.is_open

    await pair.grant_join()
    await pair.a.commit(1, b"row")

    assert pair.b.files == {1: b"row"}
    assert not pair.b.volumes.is_open


@with_pair
async def test_write_waits_for_the_drop_and_the_copy_catches_up_unhashed(pair: Pair) -> None:
    await pair.create()
    comparisons = count_comparisons(pair)
    await pair.b.lose_power()

    write = pair.group.create_task(pair.a.commit(2, b"alone"))
    await asyncio.sleep(90)
    assert not write.done()
    assert pair.a.report.state is CopyState.STALLED
    await pair.grant_drop()
    await write
    await pair.b.start()
    pair.send()
    await pair.grant_join()

    assert pair.b.files == {1: b"first", 2: b"alone"}
    assert comparisons == []


@with_pair
async def test_drop_is_withdrawn_when_the_copy_answers_again(pair: Pair) -> None:
    await pair.create()
    pair.lan.unplugged.add(B)
    await pair.asked(Ask.DROP)

    pair.lan.unplugged.clear()

    await until(lambda: pair.a.report.request is None)


@with_pair
async def test_unanswered_join_bars_the_sink_across_an_agent_restart(pair: Pair) -> None:
    await pair.create()
    pair.publish(rules.dropped(pair.record, B))
    await pair.asked(Ask.JOIN)
    await pair.a.kill_agent()
    await pair.b.lose_power()
    await pair.a.start()

    write = pair.group.create_task(pair.a.commit(2, b"row"))
    await asyncio.sleep(90)
    assert not write.done()

    await pair.grant_drop()
    await write


@with_pair
async def test_silent_catch_up_is_given_up_without_the_leader(pair: Pair) -> None:
    await pair.create()
    pair.publish(rules.dropped(pair.record, B))
    await until(lambda: pair.a.copy.state.sink)
    await until(lambda: pair.a.copy.state.link)
    pair.lan.unplugged.add(B)

    async with asyncio.timeout(5):
        await pair.a.commit(2, b"row")

    assert not pair.b.report.is_complete
    assert pair.a.report.request is None


@with_pair
async def test_deposed_primary_acknowledges_nothing_and_is_fenced(pair: Pair) -> None:
    await pair.create()
    pair.publish(rules.promoted(pair.record, B), pair.b)
    await until(lambda: pair.b.volumes.is_open)

    asyncio.get_running_loop().call_later(90, pair.send)
    with pytest.raises(DataPathError):
        await pair.a.commit(2, b"lost")
    await pair.grant_join()

    assert pair.a.volumes.ended == [True]
    assert pair.a.files == pair.b.files == {1: b"first"}


@with_pair
async def test_deposed_primary_is_fenced_even_if_it_cannot_save_the_record(pair: Pair) -> None:
    await pair.create()
    pair.a.states.is_broken = True

    pair.publish(rules.promoted(pair.record, B))

    await until(lambda: pair.a.volumes.ended == [True])
    assert not pair.a.copy.state.engine


@with_pair
async def test_drop_takes_effect_only_once_it_is_saved(pair: Pair) -> None:
    await pair.create()
    await pair.b.lose_power()
    pair.a.states.is_broken = True
    await pair.grant_drop()

    await asyncio.sleep(60)
    assert not pair.a.copy.state.sink
    assert "cannot save" in pair.a.report.error

    pair.a.states.is_broken = False
    await until(lambda: pair.a.copy.state.sink)


@with_pair
async def test_older_and_missing_records_change_nothing(pair: Pair) -> None:
    await pair.create()
    before = pair.a.copy.state

    for records in ((replace(rules.promoted(pair.record, B), epoch=1),), ()):
        for node in pair.nodes.values():
            node.agent.assign(AssignedReplication(records=records, histories=pair.histories))
        await asyncio.sleep(60)

    assert pair.a.copy.state == before
    assert pair.a.report.record == pair.b.report.record == pair.record


@with_pair
async def test_restarted_agents_adopt_the_running_volume(pair: Pair) -> None:
    await pair.create()
    before = [node.copy.state for node in pair.nodes.values()]

    for node in pair.nodes.values():
        await node.kill_agent()
        await node.start()
    await asyncio.sleep(60)

    assert [node.copy.state for node in pair.nodes.values()] == before
    assert pair.a.volumes.is_open
    assert (pair.a.volumes.ended, pair.a.report.request) == ([], None)


@with_pair
async def test_clean_stop_keeps_both_copies_current_without_a_leader(pair: Pair) -> None:
    await pair.create()
    await pair.a.agent.stop_cleanly()

    for node in pair.nodes.values():
        await node.lose_power()
        await node.start()
    await until(lambda: pair.a.volumes.is_open)
    await pair.a.commit(2, b"row")

    assert pair.b.files == {1: b"first", 2: b"row"}
    assert pair.a.volumes.ended == [False]


@with_pair
async def test_crashed_engine_restarts_after_a_drop_and_the_copies_are_compared(
    pair: Pair,
) -> None:
    await pair.create()
    pair.b.copy.image.write(7, b"a write that reached only this copy")
    pair.a.copy.crash_engine()

    await pair.asked(Ask.DROP)
    await asyncio.sleep(60)
    assert (pair.a.volumes.ended, pair.a.copy.state.engine) == ([True], "")
    await pair.grant_drop()
    await pair.grant_join()

    assert pair.b.files == {1: b"first"}


@with_pair
async def test_hand_over_swaps_the_roles_with_both_copies_current(pair: Pair) -> None:
    await pair.create()
    comparisons = count_comparisons(pair)
    pair.publish(pair.record, successor=B)
    await asyncio.sleep(5)
    assert pair.a.copy.state.mounted
    pair.a.volumes.has_user = False

    await pair.asked(Ask.HAND_OVER)
    pair.publish(rules.handed_over(pair.record, B))
    await until(lambda: pair.b.volumes.is_open)
    await pair.b.commit(2, b"row")

    assert pair.a.files == {1: b"first", 2: b"row"}
    assert (pair.a.volumes.ended, comparisons) == ([], [])


@with_pair
async def test_primary_with_a_failing_disk_resigns_instead_of_dropping(pair: Pair) -> None:
    await pair.create()
    pair.a.data_path.disk.is_broken = True

    with pytest.raises(DataPathError):
        await pair.a.commit(2, b"row")

    await pair.asked(Ask.RESIGN)


@with_pair
async def test_copy_with_a_failing_disk_is_left_alone_for_a_while(pair: Pair) -> None:
    await pair.create()
    pair.b.data_path.disk.is_broken = True
    with pytest.raises(DataPathError):
        await pair.a.commit(2, b"row")
    pair.b.data_path.disk.is_broken = False
    await pair.grant_drop()

    await asyncio.sleep(20)
    assert pair.a.volumes.is_open
    assert pair.a.copy.state.sink
    assert "the other copy's disk" in pair.a.report.error

    await pair.grant_join()


@with_pair
async def test_lost_image_is_reported_and_never_mounted_empty(pair: Pair) -> None:
    await pair.create()
    await pair.a.lose_power()
    pair.a.data_path.disk.images.clear()

    await pair.a.start()
    assert not pair.a.report.is_complete
    await asyncio.sleep(90)

    assert (pair.a.copy.image, pair.a.report.request) == (None, None)


@with_pair
async def test_blank_replacement_of_a_lost_copy_is_compared(pair: Pair) -> None:
    await pair.create()
    await asyncio.sleep(60)  # the bitmap forgets the file
    await pair.b.lose_power()
    pair.b.data_path.disk.images.clear()
    await pair.b.start()

    await pair.grant_drop()
    await pair.grant_join()

    assert pair.b.files == {1: b"first"}


@with_pair
async def test_removed_node_kills_its_stalled_volume(pair: Pair) -> None:
    await pair.create()
    pair.publish(rules.promoted(pair.record, B), pair.b)

    pair.a.agent.set_node(A, is_removed=True)

    await until(lambda: pair.a.volumes.ended == [True])


@with_pair
async def test_secondary_rejects_strangers_and_late_calls(pair: Pair) -> None:
    await pair.create()
    saved, server = pair.b.states.saved[UID], pair.b.copy.state.server
    late = Serve(uid=UID, attempt=saved.attempt, mark=saved.mark, size=SIZE)
    new = replace(late, attempt=replace(saved.attempt, epoch=pair.record.epoch))
    earlier = replace(saved.attempt, number=saved.attempt.number - 1)
    secondary = pair.b.agent.peer(A, UID)

    with pytest.raises(PermissionDenied):
        await pair.b.agent.peer(NodeID("c"), UID).serve(new)
    with pytest.raises(Unavailable):
        await secondary.serve(late)
    with pytest.raises(Conflict):
        await secondary.confirm(Confirm(uid=UID, attempt=earlier, mark="other", size=SIZE))
    with pytest.raises(Conflict):
        await secondary.seal(Seal(uid=UID, attempt=earlier))

    assert (pair.b.states.saved[UID], pair.b.copy.state.server) == (saved, server)


@with_pair
async def test_steady_writes_change_no_report(pair: Pair) -> None:
    await pair.create()
    await asyncio.sleep(30)
    before = [node.agent.report() for node in pair.nodes.values()]

    for second in range(60):
        await pair.a.commit(1 + second % 2, b"%d" % second)
        await asyncio.sleep(1)
        assert [node.agent.report() for node in pair.nodes.values()] == before


@with_pair
async def test_interrupted_copy_goes_on_with_the_chunks_that_still_differ(pair: Pair) -> None:
    await pair.create()
    await pair.b.lose_power()
    await pair.grant_drop()
    for chunk in range(1, 91):
        await pair.a.commit(chunk, b"new")
    pair.lan.delay = lambda *_: 0.1
    await pair.b.start()
    pair.send()
    await until(lambda: len(pair.b.files) > 70)

    pair.b.copy.crash_server()
    await until(lambda: pair.a.copy.state.progress is None)
    await until(lambda: pair.a.copy.state.progress)

    assert pair.a.copy.state.progress[1] <= 25 * CHUNK
    await pair.grant_join()
    assert pair.b.files == pair.a.files


@with_pair
async def test_only_copy_is_mounted_after_the_loss_of_its_saved_state(pair: Pair) -> None:
    await pair.create()
    await pair.b.lose_power()
    await pair.grant_drop()
    await pair.a.commit(2, b"alone")
    await pair.a.lose_power()
    pair.a.states.saved.clear()

    await pair.a.start()
    pair.send(pair.a)
    await pair.grant_drop()  # it may have asked for a join

    await until(lambda: pair.a.volumes.is_open)
    assert pair.a.files == {1: b"first", 2: b"alone"}


@with_pair
async def test_repeated_serve_call_does_not_spoil_a_joining_copy(pair: Pair) -> None:
    pair.publish(NEW)
    await pair.asked(Ask.JOIN)
    saved = pair.b.states.saved[UID]
    repeated = Serve(uid=UID, attempt=saved.attempt, mark=saved.mark, size=SIZE)

    with pytest.raises(Conflict):
        await pair.b.agent.peer(A, UID).serve(repeated)

    assert pair.b.states.saved[UID].is_complete


@with_pair
async def test_copy_that_went_on_alone_is_compared_with_a_promoted_stale_one(
    pair: Pair,
) -> None:
    await pair.create()
    await pair.a.agent.stop_cleanly()  # both images have the same mark, and keep it
    for node in pair.nodes.values():
        await node.lose_power()
    await pair.a.start()
    await pair.grant_drop()
    await until(lambda: pair.a.volumes.is_open)
    await pair.a.commit(2, b"given up by the person who promotes")

    await pair.b.start()
    pair.promote_by_hand(pair.b)
    await pair.grant_join()

    assert pair.a.files == pair.b.files == {1: b"first"}


@with_pair
async def test_call_to_a_dead_node_does_not_delay_the_catch_up_at_its_return(
    pair: Pair,
) -> None:
    await pair.create()
    pair.a.to = lambda *_: SimpleNamespace(serve=lambda _: asyncio.Event().wait())
    pair.publish(rules.dropped(pair.record, B))
    await until(lambda: pair.a.report.state is CopyState.SYNCING)
    await asyncio.sleep(1)
    pair.a.agent.assign(AssignedReplication(down=(B,)))
    await asyncio.sleep(1)

    del pair.a.to
    pair.send()

    async with asyncio.timeout(5):
        await pair.grant_join()
