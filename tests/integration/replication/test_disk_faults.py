"""The real data path when a disk is full, fails, or loses power."""

import contextlib
import os
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from agent.replication.data_path import CHUNK, DataPathError, Fault, NoSpace
from agent.replication.qemu import file_system
from tests.contract.data_path_nodes import (
    SIZE,
    RealNode,
    compare,
    promote,
    real_nodes,
    replicate,
    stalled,
)
from tests.integration.replication.scratch_disks import ScratchDisk

pytestmark = pytest.mark.root

Pair = tuple[RealNode, RealNode, ScratchDisk, ScratchDisk]


@pytest.fixture
async def pair(tmp_path: Path) -> AsyncIterator[Pair]:
    """A mounted volume on the first node, with a current copy on the second."""
    async with contextlib.AsyncExitStack() as stack, real_nodes(tmp_path) as (a, b):
        disks = [await stack.enter_async_context(ScratchDisk(node.images)) for node in (a, b)]
        await replicate(a, b)
        yield a, b, *disks


async def cut_power(node: RealNode, disk: ScratchDisk) -> None:
    disk.fail()
    await node.copy.stop_server()
    await node.copy.kill()
    await disk.recover()


async def test_synced_write_survives_a_power_cut_of_both_nodes(pair: Pair) -> None:
    a, b, disk_a, disk_b = pair
    await a.write(1, row := os.urandom(CHUNK))
    await cut_power(b, disk_b)
    await cut_power(a, disk_a)
    for node in (a, b):
        await promote(node)
        assert node.files() == {1: row}


@pytest.mark.slow
async def test_caught_up_blocks_survive_a_power_cut_of_the_copy(pair: Pair) -> None:
    a, b, _, disk_b = pair
    await a.copy.use_sink()
    await a.write(1, row := os.urandom(CHUNK))
    await a.copy.unmount()  # so that no later flush of the file system helps
    await a.copy.use_link(await b.copy.serve(b.address))
    await a.copy.catch_up()
    await cut_power(b, disk_b)
    await promote(b)
    assert b.files() == {1: row}


@pytest.mark.slow
async def test_write_that_the_copy_refuses_fails_and_the_next_agent_knows(pair: Pair) -> None:
    a, b, _, disk_b = pair
    await a.write(1, b"row")
    await a.copy.observe()
    change = await stalled(a.copy.changed(), 0.05)
    disk_b.fail()
    with pytest.raises(DataPathError):
        await a.write(2, b"refused")
    await change
    (await stalled(a.copy.probe(), 0.2)).cancel()
    await a.copy.use_sink()
    await a.restart_agent()
    assert (await a.copy.observe()).fault is Fault.OTHER_COPY
    with pytest.raises(DataPathError):
        await a.copy.unmount()
    await a.copy.kill()
    await promote(a)
    assert a.files()[1] == b"row"
    await a.write(2, b"accepted")
    await cut_power(b, disk_b)


@pytest.mark.slow
@pytest.mark.parametrize("peer", ["sink", "stale copy"])
async def test_failed_local_read_is_not_answered_by_the_peer(pair: Pair, peer: str) -> None:
    a, b, disk_a, _ = pair
    await a.copy.use_sink()
    await a.write(1, os.urandom(CHUNK))
    if peer == "stale copy":
        await a.copy.use_link(await b.copy.serve(b.address))
    disk_a.fail()
    reading = "dd", f"if={a.data / '1'}", "of=/dev/null", "bs=1M", "iflag=direct"
    with pytest.raises(DataPathError, match="Input/output error"):
        await file_system.run("read", *reading)
    assert (await a.copy.observe()).fault is Fault.LOCAL_DISK
    await cut_power(a, disk_a)


@pytest.mark.slow
async def test_volume_stays_writable_on_full_disks_and_only_a_snapshot_breaks(
    pair: Pair,
) -> None:
    a, b, *disks = pair
    with pytest.raises(DataPathError, match=r"snapshot was lost.*no room"):  # noqa: PT012
        async with a.copy.snapshot():
            for disk in disks:
                disk.fill()
            await a.write(1, row := os.urandom(8 * CHUNK))
    for node in (a, b):
        with pytest.raises(NoSpace, match="has 0 MB to spare, and the volume needs 68 MB more"):
            await node.copy.reserve(2 * SIZE)
        found = await node.copy.observe()
        assert (found.reserved, found.fault) == (SIZE, None)
    await a.copy.use_link(await b.copy.serve(b.address))
    await a.copy.catch_up()
    await a.copy.unmount()
    assert await compare(a, b) == []
    await promote(b)
    assert b.files() == {1: row}
