"""What the replicator may expect of a `DataPath`: the real one, and the simulated one."""

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import AsyncMock

import msgspec
import pytest

from agent.replication.data_path import (
    MAX_SIZE,
    DataPathError,
    NeedsUnmount,
    NoSpace,
    Observation,
)
from tests.contract.data_path_nodes import (
    SIZE,
    Node,
    SimulatedNode,
    compare,
    join,
    promote,
    real_nodes,
    replicate,
    stalled,
)
from tests.doubles.simulated_disks import Lan

Nodes = tuple[Node, Node]


@pytest.fixture(params=[pytest.param("qemu", marks=pytest.mark.root), "simulated"])
async def nodes(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Nodes]:
    if request.param == "simulated":
        lan = Lan()
        yield SimulatedNode("a", lan), SimulatedNode("b", lan)
        return
    async with real_nodes(tmp_path) as real:
        yield real


async def test_reservation_only_grows_and_goes_with_the_image(nodes: Nodes) -> None:
    a, _ = nodes
    assert await a.copy.observe() == Observation()
    await a.copy.reserve(2 * SIZE)
    await a.copy.reserve(SIZE)
    if await a.path.free_space() < MAX_SIZE // 2:
        with pytest.raises(NoSpace):
            await a.copy.reserve(MAX_SIZE)
    assert await a.copy.observe() == Observation(reserved=2 * SIZE)
    await a.copy.remove()
    assert await a.copy.observe() == Observation()
    with pytest.raises(DataPathError, match="no image"):
        await a.copy.serve(a.address)


async def test_image_has_one_writer_at_a_time(nodes: Nodes) -> None:
    a, _ = nodes
    await a.copy.reserve(SIZE)
    with pytest.raises(DataPathError, match=r"link or (a )?sink"):
        await a.copy.start_engine()
    await a.copy.use_sink()
    await a.copy.serve(a.address)
    for refused in (a.copy.start_engine, lambda: a.copy.create(SIZE)):
        with pytest.raises(DataPathError, match=r"server|in use"):
            await refused()
    await a.copy.stop_server()
    await a.copy.start_engine()
    with pytest.raises(DataPathError, match="engine"):
        await a.copy.serve(a.address)
    for needs_link in (a.copy.probe, a.copy.catch_up, a.copy.checkpoint):
        with pytest.raises(DataPathError, match="no link"):
            await needs_link()


async def test_directory_converts_to_two_equal_copies_and_back(
    nodes: Nodes, tmp_path: Path
) -> None:
    a, b = nodes
    await a.copy.create(SIZE, a.directory_with({1: b"old"}))
    await b.copy.reserve(SIZE)
    await join(a, b)
    await a.copy.mount()
    await a.write(2, b"new")
    await a.copy.unmount()
    await a.copy.kill()
    assert await a.copy.observe() == Observation(reserved=SIZE)
    assert await compare(a, b) == []
    with pytest.raises(DataPathError, match="in use"):
        await b.copy.extract(tmp_path / "plain")
    await b.copy.stop_server()
    await b.copy.extract(tmp_path / "plain")
    assert b.files(tmp_path / "plain") == {1: b"old", 2: b"new"}


async def test_promotion_keeps_synced_writes_and_fences_the_old_primary(nodes: Nodes) -> None:
    a, b = nodes
    await replicate(a, b)
    await a.write(1, b"acknowledged")
    await promote(b)
    assert b.files() == {1: b"acknowledged"}
    write = await stalled(a.write(2, b"too late"))
    checkpoint = await stalled(a.copy.checkpoint(), 0.05)
    assert (await a.copy.observe()).usage is not None
    await a.copy.kill()
    for work in (write, checkpoint):
        with pytest.raises(DataPathError):
            await work
    assert await a.copy.observe() == Observation(reserved=SIZE)
    await b.write(3, b"after the failover")
    await join(b, a)
    await b.copy.kill()
    await promote(a)
    assert a.files() == {1: b"acknowledged", 3: b"after the failover"}


async def test_writes_wait_for_a_silent_copy_until_the_sink_and_catch_up(nodes: Nodes) -> None:
    a, b = nodes
    await replicate(a, b)
    b.silence_server()
    waiting = [await stalled(a.write(1, b"paused")), await stalled(a.copy.probe(), 0.05)]
    b.resume_server()
    for work in waiting:
        await work
    await a.copy.checkpoint()
    b.silence_server()
    write = await stalled(a.write(2, b"one copy"))
    probe, checkpoint = [
        await stalled(work, 0.1) for work in (a.copy.probe(), a.copy.checkpoint())
    ]
    await a.copy.use_sink()
    await write
    for work in (probe, checkpoint):
        with pytest.raises(DataPathError, match="link"):
            await work
    b.resume_server()
    await a.copy.use_link(await b.copy.serve(b.address))
    await a.copy.catch_up()
    await a.copy.kill()
    await promote(b)
    assert b.files() == {1: b"paused", 2: b"one copy"}


@pytest.mark.slow
async def test_restarted_server_refuses_the_old_key(nodes: Nodes) -> None:
    a, b = nodes
    await replicate(a, b)
    old = (await b.copy.observe()).server
    new = await b.copy.serve(b.address)
    assert old is not None
    assert old.key != new.key
    write = await stalled(a.write(1, b"row"))
    with pytest.raises(DataPathError):
        await a.copy.use_link(msgspec.structs.replace(new, key=old.key))
    assert (await a.copy.observe()).link == old
    await a.copy.use_link(new)
    await write


@pytest.mark.slow
async def test_server_without_its_key_keeps_its_link_and_accepts_no_other(nodes: Nodes) -> None:
    a, b = nodes
    await replicate(a, b)
    server = (await b.copy.observe()).server

    await b.copy.forget_key()

    with pytest.raises(DataPathError):
        await a.copy.use_link(server)
    await a.write(1, b"row")
    await a.copy.unmount()
    assert await compare(a, b) == []


@pytest.mark.slow
async def test_checkpoint_clears_writes_only_after_it_has_announced_them(nodes: Nodes) -> None:
    a, b = nodes
    await replicate(a, b)
    await a.write(1, b"row")
    await a.copy.unmount()
    flushed = AsyncMock(side_effect=[DataPathError("no answer"), None])

    with pytest.raises(DataPathError, match="no answer"):
        await a.copy.checkpoint(flushed)
    for _ in range(2):
        await a.copy.checkpoint(flushed)

    assert flushed.await_count == 2


@pytest.mark.slow
async def test_catch_up_fails_if_its_link_is_replaced(nodes: Nodes) -> None:
    a, b = nodes
    await replicate(a, b)
    await a.copy.use_sink()
    await a.write(1, b"missed")
    await a.copy.use_link(await b.copy.serve(b.address))
    b.silence_server()
    catch_up = await stalled(a.copy.catch_up())
    write = await stalled(a.write(1, b"overwritten"), 0.1)
    await a.copy.use_sink()
    await write
    with pytest.raises(DataPathError, match="link"):
        await catch_up
    b.resume_server()
    await a.copy.use_link(await b.copy.serve(b.address))
    await a.copy.catch_up()
    await a.copy.unmount()
    assert await compare(a, b) == []


@pytest.mark.slow
async def test_new_agent_finds_the_processes_and_sees_them_crash(nodes: Nodes) -> None:
    a, b = nodes
    await replicate(a, b)
    await a.write(1, b"row")
    for node in nodes:
        before = await node.copy.observe()
        await node.restart_agent()
        assert await node.copy.observe() == before
    await a.copy.checkpoint()
    for node, role in ((b, "server"), (a, "link"), (a, "engine")):
        assert getattr(await node.copy.observe(), role)
        change = await stalled(node.copy.changed(), 0.05)
        node.crash(role)
        await change
        assert not getattr(await node.copy.observe(), role)
    assert await a.copy.observe() == Observation(reserved=SIZE, mounted=True)
    await a.copy.kill()
    await promote(a)
    assert a.files() == {1: b"row"}


async def test_file_system_grows_into_the_reservation(nodes: Nodes) -> None:
    a, b = nodes
    await replicate(a, b)
    await a.write(1, b"row")
    with pytest.raises(DataPathError, match="not reserved"):
        await a.copy.grow(3 * SIZE)
    for node in nodes:
        await node.copy.reserve(3 * SIZE)
    with contextlib.suppress(NeedsUnmount):
        await a.copy.grow(2 * SIZE)
        assert (await a.copy.observe()).usage.size == 2 * SIZE
    await a.copy.unmount()
    await a.copy.grow(3 * SIZE)
    await a.copy.kill()
    await promote(b)
    usage = (await b.copy.observe()).usage
    assert 0 < usage.used < SIZE < usage.size == 3 * SIZE
    assert b.files() == {1: b"row"}


async def test_snapshot_keeps_its_content_while_the_volume_changes(nodes: Nodes) -> None:
    a, b = nodes
    await replicate(a, b)
    await a.write(1, b"before")
    async with a.copy.snapshot() as root:
        await a.write(1, b"after")
        await a.write(2, b"new")
        await a.copy.catch_up()
        assert a.files(root) == {1: b"before"}
    with pytest.raises(DataPathError):  # noqa: PT012 - raised on leaving
        async with a.copy.snapshot() as root:
            assert a.files(root) == {1: b"after", 2: b"new"}
            await a.copy.kill()
