"""What only the real data path can get wrong. `tests/contract` has its ordinary behaviour."""

import asyncio
import contextlib
import json
import os
import random
import stat
from collections.abc import AsyncIterator
from pathlib import Path
from subprocess import PIPE

import pytest

from agent.replication.data_path import CHUNK, DataPathError, Fault, NoSpace
from agent.replication.qemu import file_system
from agent.replication.qemu.daemons import Daemon
from agent.replication.qemu.qmp import Monitor
from agent.replication.qemu.unix_sockets import connected
from shoal.common.aio.child_processes import child_process
from shoal.common.host.programs.qemu_programs import find_qemu
from shoal.common.linux.loop_devices import device_of
from tests.contract.data_path_nodes import (
    SIZE,
    UID,
    RealNode,
    compare,
    join,
    promote,
    real_nodes,
    replicate,
    stalled,
)
from tests.polling import until

pytestmark = pytest.mark.root

Nodes = tuple[RealNode, RealNode]


@pytest.fixture
async def nodes(tmp_path: Path) -> AsyncIterator[Nodes]:
    # Too long for a socket's path, and with QEMU's separators.
    async with real_nodes(tmp_path / ("a,b=c: d" + "e" * 100)) as found:
        yield found


@pytest.fixture
def rounds(request: pytest.FixtureRequest) -> int:
    return 25 if request.config.getoption("--full") else 2


@contextlib.asynccontextmanager
async def overwriting(node: RealNode) -> AsyncIterator[None]:
    """Overwrite and sync a few files all the time; no write may fail."""
    stop = asyncio.Event()

    async def write(name: int) -> None:
        while not stop.is_set():
            await node.write(name, os.urandom(200_000))
            await asyncio.sleep(0.02)

    async with asyncio.TaskGroup() as group:
        for name in (11, 12):
            group.create_task(write(name))
        yield
        stop.set()


async def trim(node: RealNode) -> None:
    """Run `fstrim`, as a host's weekly timer does. It may find that trimming is unsupported."""
    await file_system.run("trim", "fstrim", "--quiet-unsupported", str(node.copy.directory))


async def test_random_data_reads_back_from_the_other_copy(
    nodes: Nodes, request: pytest.FixtureRequest
) -> None:
    a, b = nodes
    await replicate(a, b, 3 * SIZE)
    size = 128 if request.config.getoption("--full") else 32
    await a.write(1, data := os.urandom(size * CHUNK))
    await promote(b)
    assert [content == data for content in b.files().values()] == [True]


@pytest.mark.slow
async def test_images_are_equal_after_catch_ups_and_snapshots_under_load(
    nodes: Nodes, rounds: int
) -> None:
    a, b = nodes
    await a.copy.create(SIZE)
    await b.copy.reserve(SIZE)
    await promote(a)
    async with overwriting(a):
        await join(a, b)
        for _ in range(rounds):
            await a.copy.checkpoint()
            await a.copy.use_sink()
            await a.write(1, row := os.urandom(CHUNK))
            await a.copy.use_link(await b.copy.serve(b.address))
            async with asyncio.TaskGroup() as group:
                group.create_task(a.copy.catch_up())
                group.create_task(trim(a))
                async with a.copy.snapshot() as root:
                    assert a.files(root)[1] == row
    await a.copy.unmount()
    assert await compare(a, b) == []


async def test_catch_up_sends_only_what_was_written_since_the_checkpoint(nodes: Nodes) -> None:
    a, b = nodes
    await replicate(a, b)
    await a.write(1, os.urandom(16 * CHUNK))
    await a.copy.checkpoint()
    await a.copy.use_sink()
    await a.write(2, os.urandom(CHUNK))
    await a.copy.use_link(await b.copy.serve(b.address))
    await a.copy.catch_up()
    (event,) = [
        line
        for line in next((a.run / UID).glob("engine-*/events.out"))
        .read_text()
        .splitlines()[::-1]
        if "BLOCK_JOB_COMPLETED" in line
    ][:1]
    assert CHUNK <= json.loads(event)["data"]["len"] < 4 * CHUNK


@pytest.mark.slow
async def test_cancelled_operations_can_be_repeated(nodes: Nodes, rounds: int) -> None:
    a, b = nodes
    await a.copy.create(SIZE)
    await b.copy.reserve(SIZE)

    async def link() -> None:
        await a.copy.use_link(await b.copy.serve(b.address))

    async def snapshot() -> None:
        async with a.copy.snapshot() as root:
            assert a.files(root) == {}

    async def mark() -> None:
        await a.copy.mark(await compare(a, b))

    steps = [link, a.copy.start_engine, a.copy.mount, mark, a.copy.catch_up, snapshot]
    for step in (*steps, a.copy.checkpoint, a.copy.unmount, a.copy.kill):
        for _ in range(rounds):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(random.uniform(0, 0.3) ** 2):
                    await step()
        await step()
    assert await compare(a, b) == []


@pytest.mark.slow
async def test_command_waits_while_cancelled_ones_fill_the_monitors_backlog(
    nodes: Nodes,
) -> None:
    a, b = nodes
    await replicate(a, b)
    (path,) = (a.run / UID).glob("engine-*/qmp")
    monitor = Monitor(path)
    async with connected(path, "the test") as (reader, _):
        await reader.readuntil()  # the monitor serves this connection, and accepts no other
        for _ in range(4):
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.05):
                    await monitor.nodes()
        waiting = await stalled(monitor.nodes(), 0.1)
    assert await waiting


@pytest.mark.slow
async def test_cancelling_a_catch_up_without_a_link_fails_no_write(nodes: Nodes) -> None:
    a, b = nodes
    await replicate(a, b)
    await a.write(1, os.urandom(8 * CHUNK))
    b.silence_server()
    catch_up = await stalled(a.copy.catch_up())
    write = await stalled(a.write(1, b"row"), 0.1)
    a.crash("link")
    await asyncio.wait([write], timeout=0.5)
    await a.copy.use_sink()
    await write
    with pytest.raises(DataPathError, match="link"):
        await catch_up
    assert (await a.copy.observe()).fault is None


@pytest.mark.slow
async def test_sink_of_an_interrupted_switch_acknowledges_nothing(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, b = nodes
    await replicate(a, b)
    await a.copy.use_sink()
    await a.write(1, b"one copy")
    server = await b.copy.serve(b.address)
    with monkeypatch.context() as patch:  # the agent dies after it has moved the symlink
        patch.setattr(Daemon, "send_kill", lambda _: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            await a.copy.use_link(server)
    await a.restart_agent()
    found = await a.copy.observe()
    assert (found.link, found.sink, a.pids("sink")) == (server, False, [])
    await a.copy.catch_up()
    await a.write(2, b"two copies")
    await promote(b)
    assert b.files() == {1: b"one copy", 2: b"two copies"}


@pytest.mark.slow
async def test_next_agent_removes_a_snapshot_that_was_left(nodes: Nodes) -> None:
    a, b = nodes
    await replicate(a, b)
    abandoned = a.copy.snapshot()
    root = await abandoned.__aenter__()
    await a.restart_agent()
    await a.copy.checkpoint()
    assert not root.exists()
    assert sorted(os.listdir(a.image.parent)) == ["image", "reserved"]
    await abandoned.__aexit__(asyncio.CancelledError, asyncio.CancelledError(), None)


@pytest.mark.slow
async def test_file_system_error_is_a_fault_and_the_next_mount_repairs_it(nodes: Nodes) -> None:
    a, b = nodes
    await replicate(a, b)
    await a.write(1, b"row")
    device = device_of(next((a.run / UID).glob("engine-*")) / "disk")
    await asyncio.to_thread(Path(f"/sys/fs/ext4/{device}/trigger_fs_error").write_text, "test")
    await until(a.copy.observe, lambda state: state.fault is Fault.FILE_SYSTEM, 60, pause=0.05)
    await a.copy.kill()
    await promote(a)
    await a.write(2, b"new")
    assert (await a.copy.observe()).fault is None
    assert a.files() == {1: b"row", 2: b"new"}


async def test_damage_is_repaired_only_with_consent(nodes: Nodes) -> None:
    a, _ = nodes
    await a.copy.create(SIZE, a.directory_with({1: b"kept", 2: b"lost"}))
    for damage in ("unlink /_data/2", "set_super_value state 2"):
        await file_system.run("damage", "debugfs", "-w", "-R", damage, str(a.image))
    with pytest.raises(DataPathError, match=r"damaged: .* may delete .* the file /.*/repair$"):
        await promote(a)
    assert not (await a.copy.observe()).mounted
    (a.image.parent / "repair").touch()
    await a.copy.mount()
    assert a.files() == {1: b"kept"}
    assert not (a.image.parent / "repair").exists()


async def test_image_without_a_file_system_is_never_formatted(nodes: Nodes) -> None:
    a, _ = nodes
    await a.copy.reserve(SIZE)
    with pytest.raises(DataPathError, match="damaged"):
        await promote(a)
    assert len(set(await a.copy.hashes(0, SIZE // CHUNK))) == 1


@pytest.mark.slow
async def test_trim_and_holes_keep_the_reservation_and_equal_images(nodes: Nodes) -> None:
    a, b = nodes
    await replicate(a, b)
    await a.write(1, os.urandom(8 * CHUNK))
    await a.write(2, os.urandom(8 * CHUNK))
    await file_system.run("zero", "fallocate", "--zero-range", "-l1M", str(a.data / "2"))
    await a.write(1, b"short")
    await trim(a)
    await a.copy.unmount()
    assert await compare(a, b) == []
    assert all(node.image.stat().st_blocks * 512 >= SIZE for node in nodes)


@pytest.mark.slow
async def test_mount_in_a_container_prevents_a_clean_stop_and_a_second_mount(
    nodes: Nodes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, b = nodes
    await replicate(a, b)
    (tmp_path / "bound").mkdir()
    script = 'mount --bind "$1" "$2" && echo && read -r _ && umount "$2" && echo && read -r _'
    command = (
        "unshare",
        "--mount",
        "sh",
        "-c",
        script,
        "sh",
        str(a.data),
        str(tmp_path / "bound"),
    )
    async with child_process(*command, stdin=PIPE, stdout=PIPE) as container:
        assert await container.stdout.readline()
        with monkeypatch.context() as patch:
            patch.setattr(file_system, "_RELEASE_SECONDS", 0.2)
            for refused in (a.copy.unmount, a.copy.mount):
                with pytest.raises(DataPathError, match="still in use"):
                    await refused()
        container.stdin.write(b"\n")
        assert await container.stdout.readline()
        await a.copy.unmount()  # the namespace's copy of the mount itself is no obstacle


async def test_conversion_keeps_owners_times_links_holes_and_attributes(
    nodes: Nodes, tmp_path: Path
) -> None:
    a, _ = nodes
    original = a.directory_with({1: b"row"})
    data = original / "_data"
    os.link(data / "1", data / "hard")
    (data / "dangling").symlink_to("/nowhere")
    (data / os.fsdecode(b"\xff\n")).mkdir(0o1770)
    os.mkfifo(data / "fifo")
    os.mknod(data / "socket", stat.S_IFSOCK)
    with (data / "sparse").open("wb") as file:
        os.pwrite(file.fileno(), b"end", 5 << 30)
    for path in (data, data / "1"):
        os.chown(path, 70_000, 999)
        os.setxattr(path, "user.note", b"kept")
        path.chmod(0o6750)
        os.utime(path, ns=(0, 1_234_567_890_123_456_789))
    await a.copy.create(SIZE, original)
    await a.copy.extract(tmp_path / "plain")
    copy = tmp_path / "plain" / "_data"
    assert sorted(os.listdir(copy)) == sorted(os.listdir(data))
    for path in (copy, copy / "1"):
        found = path.stat()
        assert (found.st_uid, found.st_gid, found.st_mode & 0o7777) == (70_000, 999, 0o6750)
        assert found.st_mtime_ns == 1_234_567_890_123_456_789
        assert os.getxattr(path, "user.note") == b"kept"
    assert (copy / "hard").samefile(copy / "1")
    assert (copy / "sparse").stat().st_size == (5 << 30) + 3


async def test_files_that_do_not_fit_leave_the_former_image(nodes: Nodes) -> None:
    a, _ = nodes
    await a.copy.create(SIZE)
    before = await a.copy.hashes(0, SIZE // CHUNK)
    with pytest.raises(NoSpace, match="cannot copy the files"):
        await a.copy.create(8 * CHUNK, a.directory_with({1: os.urandom(9 * CHUNK)}))
    assert await a.copy.hashes(0, SIZE // CHUNK) == before
    assert sorted(os.listdir(a.image.parent)) == ["image", "reserved"]


async def test_log_of_refused_connections_stays_small(nodes: Nodes) -> None:
    a, _ = nodes
    await a.copy.reserve(SIZE)
    await a.copy.serve(a.address)
    (log,) = (a.run / UID).glob("server-*/daemon.log")
    log.write_bytes(b"Failed to read option magic\n" * 50_000)
    await a.copy.observe()
    assert log.stat().st_size == 0


async def test_key_is_in_no_argument_and_the_server_needs_tls(nodes: Nodes) -> None:
    a, b = nodes
    await b.copy.reserve(SIZE)
    server = await b.copy.serve(b.address)
    await a.copy.use_link(server)
    for pid in (*a.pids("link"), *b.pids("server")):
        assert server.key not in Path(f"/proc/{pid}/cmdline").read_text()  # noqa: ASYNC240
    plain = find_qemu().img, "info", f"nbd://{server.address}:{server.port}/data"
    with pytest.raises(DataPathError, match="TLS"):
        await file_system.run("connect", *plain)
