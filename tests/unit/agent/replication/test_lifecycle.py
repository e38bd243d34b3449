"""Conversion, growth and deletion of a replicated volume on its nodes."""

import asyncio

import pytest
from msgspec.structs import replace

from agent.replication.data_path import CHUNK, MAX_SIZE, DataPathError, Observation, Usage
from agent.replication.sizes import is_nearly_full, next_sizes, size_for_files
from shoal.model.errors import ResourceExhausted
from shoal.model.replication.history import AssignedHistory
from shoal.model.replication.records import AssignedReplication, Discard, Phase
from shoal.model.replication.reports import Ask
from tests.unit.agent.replication.pair import NAME, NEW, SIZE, UID, Pair, until, with_pair

FILES = {1: b"old", 2: b"data"}


async def fill(pair: Pair) -> None:
    files = pair.a.copy.open()
    for chunk in range(1, int(0.82 * SIZE / CHUNK)):
        await files.write(chunk, b"x")
    files.close()


@with_pair
async def test_conversion_keeps_the_original_until_both_copies_are_current(pair: Pair) -> None:
    pair.a.volumes.plain = dict(FILES)
    pair.publish(NEW, phase=Phase.CONVERTING)
    await pair.asked(Ask.CONVERTED)

    pair.publish(pair.record, phase=Phase.REPLICATED)
    await pair.asked(Ask.JOIN)
    assert pair.a.volumes.original == FILES
    await pair.grant_join()

    await until(lambda: pair.a.volumes.original is None)
    assert pair.a.files == pair.b.files == FILES


@with_pair
async def test_conversion_without_room_aborts_and_restores_the_directory(pair: Pair) -> None:
    pair.a.volumes.plain = dict(FILES)
    pair.a.data_path.disk.capacity = CHUNK
    pair.publish(NEW, phase=Phase.CONVERTING)

    await pair.asked(Ask.ABORT)
    assert "no room" in pair.a.report.request.reason
    await pair.discard(pair.a, keeps_directory=True)

    assert (pair.a.volumes.plain, pair.a.volumes.is_held) == (FILES, False)


@with_pair
async def test_reverted_volume_becomes_plain_only_with_the_discard(pair: Pair) -> None:
    await pair.create()
    pair.publish(pair.record, phase=Phase.REVERTING)

    await pair.asked(Ask.REVERTED)
    assert pair.a.volumes.plain is None
    await pair.discard(pair.a, keeps_directory=True)

    assert (pair.a.volumes.plain, pair.a.copy.image) == ({1: b"first"}, None)


@with_pair
async def test_cancelled_revert_mounts_the_volume_again(pair: Pair) -> None:
    await pair.create()
    pair.publish(pair.record, phase=Phase.REVERTING)
    await pair.asked(Ask.REVERTED)

    pair.publish(pair.record, phase=Phase.REPLICATED)

    await until(lambda: pair.a.volumes.is_open and pair.a.volumes.original is None)
    assert pair.a.copy.state.link is not None


@with_pair
async def test_discard_deletes_everything_unless_it_is_out_of_date(pair: Pair) -> None:
    await pair.create()
    old = Discard(name=NAME, uid=UID, epoch=pair.record.epoch)
    pair.a.agent.assign(AssignedReplication(discards=(old,)))
    await asyncio.sleep(60)
    assert (pair.a.agent.report().discarded, pair.a.files) == ((old,), {1: b"first"})

    for node in pair.nodes.values():
        await pair.discard(node)

        assert (node.copy.image, node.states.saved, node.volumes.is_held) == (None, {}, False)
        assert node.agent.report().copies == ()


@with_pair
async def test_new_volume_waits_for_the_deletion_of_its_namesake(pair: Pair) -> None:
    await pair.create()
    second = replace(NEW, uid="second")
    assigned = AssignedReplication(
        records=(second,), histories=(AssignedHistory(uid="second"),)
    )

    pair.a.agent.assign(assigned)
    await asyncio.sleep(60)
    assert "earlier volume" in pair.a.agent.report().copy_of("second").error
    assert pair.a.volumes.is_open

    order = Discard(name=NAME, uid=UID, epoch=9)
    pair.a.agent.assign(replace(assigned, discards=(order,)))
    await until(lambda: pair.a.agent.report().copy_of("second").is_complete)


@with_pair
async def test_nearly_full_volume_doubles_on_both_nodes_while_in_use(pair: Pair) -> None:
    await pair.create()
    await fill(pair)

    await pair.asked(Ask.GROW)

    assert pair.a.report.request.size == pair.b.copy.state.reserved == 2 * SIZE
    assert pair.a.volumes.ended == []


@with_pair
async def test_volume_does_not_grow_beyond_the_other_copy(pair: Pair) -> None:
    await pair.create()
    pair.b.data_path.disk.capacity = SIZE
    await fill(pair)

    await until(lambda: "on the other copy's node" in pair.a.report.error)
    assert pair.a.copy.state.usage.size == SIZE

    pair.b.data_path.disk.capacity = 4 * SIZE
    await pair.asked(Ask.GROW)
    await until(lambda: not pair.a.report.error)


@with_pair
async def test_failing_offline_growth_does_not_keep_restarting_the_service(pair: Pair) -> None:
    await pair.create()
    pair.a.data_path.grows_mounted = False

    async def grow(size, real=pair.a.copy.grow):
        if not pair.a.copy.state.mounted:
            raise DataPathError("resize2fs has failed")
        await real(size)

    pair.a.copy.grow = grow
    await fill(pair)
    await until(lambda: pair.a.volumes.ended and pair.a.volumes.is_open)
    pair.a.volumes.has_user = True
    await asyncio.sleep(300)

    assert pair.a.volumes.ended == [False]
    assert "resize2fs has failed" in pair.a.report.error


@with_pair
async def test_make_room_grows_until_the_bytes_fit_or_says_why_not(pair: Pair) -> None:
    await pair.create()
    pair.a.data_path.grows_mounted = False

    await pair.a.agent.make_room(NAME, 5 * SIZE, 1)

    usage = pair.a.copy.state.usage
    assert not is_nearly_full(replace(usage, used=usage.used + 5 * SIZE))
    assert pair.a.volumes.is_open
    with pytest.raises(ResourceExhausted, match="at most"):
        await pair.a.agent.make_room(NAME, MAX_SIZE, 1)


def test_file_system_grows_when_it_runs_out_of_inodes() -> None:
    assert is_nearly_full(Usage(size=SIZE, used=0, inodes=100, inodes_used=80))
    assert not is_nearly_full(Usage(size=SIZE, used=0, inodes=100, inodes_used=79))


def test_next_sizes_offer_a_smaller_step_and_end_at_the_limit() -> None:
    assert next_sizes(Usage(size=8 << 30, used=13 << 29)) == [16 << 30, 9 << 30]
    assert next_sizes(Usage(size=MAX_SIZE - CHUNK, used=MAX_SIZE - CHUNK)) == [MAX_SIZE]


def test_converted_directory_gets_inodes_for_many_small_files() -> None:
    assert size_for_files(data=CHUNK, files=1 << 20, least=SIZE) == 32 << 30


@with_pair
async def test_host_that_leaves_the_cluster_stops_its_copy_and_keeps_it(pair: Pair) -> None:
    await pair.create()

    for node in pair.nodes.values():
        await node.agent.stop_cleanly()
        await node.agent.stop()
    await asyncio.sleep(60)

    for node in pair.nodes.values():
        assert node.copy.state == Observation(reserved=SIZE)
        assert (node.files, node.volumes.is_held) == ({1: b"first"}, True)
