"""Two nodes with the real or the simulated data path, and what tests do to them.

A file is named by a number, which is its chunk in the simulation.
"""

import asyncio
import contextlib
import os
import secrets
import signal
from collections.abc import AsyncIterator, Awaitable
from pathlib import Path
from subprocess import PIPE

import pytest

from agent.replication.data_path import CHUNK, DataPathError, LocalCopy
from agent.replication.qemu import launcher
from agent.replication.qemu.data_path import QemuDataPath
from agent.runtime.oci import cgroups
from shoal.common.aio.child_processes import child_process
from shoal.common.host.ports import REPLICATION_PORTS
from shoal.common.host.programs.qemu_programs import find_qemu
from shoal.model.errors import FailedPrecondition
from shoal.model.volumes.snapshot_content import FILES_DIRECTORY
from tests.doubles.simulated_data_path import SimulatedDataPath
from tests.doubles.simulated_disks import Lan
from tests.polling import until
from tests.volume_watchdog import watchdog

UID = "volume1"
SIZE = 64 * CHUNK
WATCHDOG_SECONDS = 110


class RealNode:
    """A node on a loopback address of its own."""

    def __init__(self, root: Path, cgroup: str, program: str) -> None:
        self.root, self._cgroup, self._program = root, cgroup, program
        self.address = "127." + ".".join(str(1 + secrets.randbelow(254)) for _ in range(3))
        self.images, self.run = root / "images", root / "run"
        self.image = self.images / UID / "image"
        self.path = self._new_path()

    @property
    def copy(self) -> LocalCopy:
        return self.path.copy(UID)

    @property
    def data(self) -> Path:
        return self.copy.directory / FILES_DIRECTORY

    async def remove(self) -> None:
        try:
            await self.copy.remove()
        finally:
            await self.path.close()

    async def restart_agent(self) -> None:
        await self.path.close()
        self.path = self._new_path()

    async def write(self, name: int, data: bytes) -> None:
        """Write and sync a file, in a child, since that may stall."""
        command = "dd", f"of={self.data / str(name)}", "bs=1M", "conv=fsync", "status=none"
        async with child_process(*command, stdin=PIPE, stderr=PIPE, kill_seconds=0.1) as child:
            _, error = await child.communicate(data)
        if child.returncode:
            raise DataPathError(error.decode())

    def files(self, root: Path | None = None) -> dict[int, bytes]:
        directory = (root or self.copy.directory) / FILES_DIRECTORY
        return {int(file.name): file.read_bytes() for file in directory.iterdir()}

    def directory_with(self, files: dict[int, bytes]) -> Path:
        directory = self.root / "original" / FILES_DIRECTORY
        directory.mkdir(parents=True)
        for name, data in files.items():
            (directory / str(name)).write_bytes(data)
        return directory.parent

    def pids(self, role: str) -> list[int]:
        found = [launcher.find(path, "daemon") for path in (self.run / UID).glob(f"{role}-*")]
        for process in filter(None, found):
            process.close()
        return [process.pid for process in found if process]

    def signal(self, role: str, number: int) -> None:
        (pid,) = self.pids(role)
        os.kill(pid, number)

    def crash(self, role: str) -> None:
        self.signal(role, signal.SIGKILL)

    def silence_server(self) -> None:
        self.signal("server", signal.SIGSTOP)

    def resume_server(self) -> None:
        self.signal("server", signal.SIGCONT)

    def _new_path(self) -> QemuDataPath:
        return QemuDataPath(
            images=self.images,
            run=self.run,
            cgroup=self._cgroup,
            ports=REPLICATION_PORTS,
            program=lambda: self._program,
        )


class SimulatedNode:
    def __init__(self, address: str, lan: Lan) -> None:
        self.address = address
        self.path = SimulatedDataPath(address, lan, capacity=100 * SIZE)
        self.copy = self.path.copy(UID)

    async def restart_agent(self) -> None:
        await self.path.close()

    async def write(self, name: int, data: bytes) -> None:
        with contextlib.closing(self.copy.open()) as files:
            await files.write(name, data)
            await files.flush()

    def files(self, root: Path | None = None) -> dict[int, bytes]:
        if root is not None:
            return self.path.files_in(root)
        with contextlib.closing(self.copy.open()) as files:
            return files.contents()

    def directory_with(self, files: dict[int, bytes]) -> Path:
        self.path.directories[Path("/original")] = files
        return Path("/original")

    def crash(self, role: str) -> None:
        getattr(self.copy, f"crash_{role}")()

    def silence_server(self) -> None:
        self.path.lan.unplugged.add(self.address)

    def resume_server(self) -> None:
        self.path.lan.unplugged.discard(self.address)


Node = RealNode | SimulatedNode


@contextlib.asynccontextmanager
async def real_nodes(
    directory: Path, seconds: float = WATCHDOG_SECONDS
) -> AsyncIterator[tuple[RealNode, RealNode]]:
    """Provide two nodes, and check that `remove` leaves nothing of them."""
    try:
        program = find_qemu().storage_daemon
    except FailedPrecondition as error:
        pytest.skip(str(error))
    cgroup = f"/shoaltest-{secrets.token_hex(3)}"
    a, b = (RealNode(directory / name, cgroup, program) for name in "ab")
    async with contextlib.AsyncExitStack() as stack:
        stack.enter_context(watchdog(directory, seconds))
        stack.push_async_callback(
            until, lambda: cgroups.remove(cgroups.detect(), cgroup), seconds=60
        )
        for node in (b, a):
            stack.push_async_callback(node.remove)
        yield a, b
    assert [*a.run.glob("*"), *b.run.glob("*"), *a.images.glob("vol*")] == []


async def compare(primary: Node, other: Node) -> list[int]:
    """Return the chunks in which the images differ."""
    count = (await primary.copy.observe()).reserved // CHUNK
    ours, theirs = await primary.copy.hashes(0, count), await other.copy.hashes(0, count)
    return [chunk for chunk in range(count) if ours[chunk] != theirs[chunk]]


async def join(primary: Node, other: Node) -> None:
    """Make the other copy current, whatever it has."""
    await primary.copy.use_link(await other.copy.serve(other.address))
    await primary.copy.start_engine()
    await primary.copy.mark(await compare(primary, other))
    await primary.copy.catch_up()


async def replicate(primary: Node, other: Node, size: int = SIZE) -> None:
    """Make a new volume with two current copies, and mount it."""
    await primary.copy.create(size)
    await other.copy.reserve(size)
    await join(primary, other)
    await primary.copy.mount()


async def promote(node: Node) -> None:
    """Mount a node's copy alone."""
    await node.copy.stop_server()
    await node.copy.use_sink()
    await node.copy.start_engine()
    await node.copy.mount()


async def stalled(work: Awaitable[None], seconds: float = 0.4) -> asyncio.Future[None]:
    """Start work, and check that it neither ends nor fails for a while."""
    task = asyncio.ensure_future(work)  # noqa: TID251 - the test awaits it
    await asyncio.wait([task], timeout=seconds)
    assert not task.done(), task.exception()
    return task
