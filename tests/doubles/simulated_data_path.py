"""A `DataPath` in memory, with caches, stalls, disk errors and power cuts.

    lan = Lan()
    a, b = SimulatedDataPath("a", lan), SimulatedDataPath("b", lan)
    files = a.copy(uid).open()      # as a container does, once the volume is mounted
    await files.write(1, b"row")
    await files.flush()             # acknowledged

Chunk 0 is the file system's superblock, and each other chunk a file. All time is the event
loop's. It passes the same tests as the real one (`tests/contract/test_data_path.py`).
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from agent.replication.data_path import (
    CHUNK,
    DataPathError,
    Endpoint,
    Fault,
    NeedsUnmount,
    NoSpace,
    Observation,
    Usage,
)
from tests.doubles.simulated_disks import Chunks, Disk, Image, Lan, Link, Request

SUPERBLOCK = 0
CATCH_UP_CHUNKS = 4
"""How many chunks a catch-up sends at a time."""


def files_of(chunks: Chunks) -> Chunks:
    """Return an image's contents without the superblock."""
    return {chunk: data for chunk, data in chunks.items() if chunk != SUPERBLOCK}


class _Engine:
    """A volume engine. The bitmap maps each chunk to the number of its last write."""

    def __init__(self, identity: str, image: Image) -> None:
        self.id = identity
        self.image = image
        self.bitmap: dict[int, int] = {}
        self.writes = 0
        self.fault: Fault | None = None
        self.users = 0

    def note(self, chunks: Sequence[int]) -> None:
        self.writes += 1
        self.bitmap.update(dict.fromkeys(chunks, self.writes))

    @property
    def size(self) -> int:
        superblock = self.image.read(SUPERBLOCK)
        if not superblock:
            raise DataPathError("the image has no file system")
        return int(superblock.split()[0])


class OpenFiles:
    """A container's view of a mount. Its writes fail once that volume engine has ended."""

    def __init__(self, copy: SimulatedCopy, engine: _Engine) -> None:
        self._copy = copy
        self._engine = engine
        engine.users += 1

    def contents(self) -> Chunks:
        return files_of(self._engine.image.contents())

    async def write(self, chunk: int, data: bytes) -> None:
        if not SUPERBLOCK < chunk < self._engine.size // CHUNK:
            raise NoSpace("No space left on device")
        await self._copy.carry_out(self._engine, {chunk: data})

    async def flush(self) -> None:
        await self._copy.carry_out(self._engine, {}, flush=True)

    def close(self) -> None:
        self._engine.users -= 1


class SimulatedCopy:
    """Implements `LocalCopy`. `crash_*` end a process without the agent."""

    def __init__(self, node: SimulatedDataPath, uid: str) -> None:
        self._node = node
        self._uid = uid
        self._server: Endpoint | None = None
        self._link: Link | None = None
        self._has_sink = False
        self._engine: _Engine | None = None
        self._mount: _Engine | None = None
        self._progress: tuple[int, int] | None = None
        self._one_at_a_time = asyncio.Lock()
        self._moved = asyncio.Event()
        self._changed = asyncio.Event()

    # -- for tests

    @property
    def image(self) -> Image | None:
        return self._node.disk.images.get(self._uid)

    @property
    def state(self) -> Observation:
        """What `observe` returns, without delay or effect."""
        engine, image, usage = self._engine, self.image, None
        if engine is not None and self._mount is engine:
            usage = Usage(size=engine.size, used=len(engine.image.contents()) * CHUNK)
        return Observation(
            reserved=image.reserved if image is not None else 0,
            server=self._server,
            link=self._link.server if self._link is not None else None,
            sink=self._has_sink,
            engine=engine.id if engine is not None else "",
            mounted=self._mount is not None,
            fault=engine.fault if engine is not None else None,
            usage=usage,
            progress=self._progress,
        )

    def open(self) -> OpenFiles:
        """Use the mount, which cannot be unmounted before `close`."""
        if self._mount is None or self._mount is not self._engine:
            raise DataPathError("the file system is not mounted")
        return OpenFiles(self, self._mount)

    def crash_engine(self) -> None:
        self._engine = None
        self._announce()

    def crash_link(self) -> None:
        """End the link or sink."""
        self._switch(None)
        self._announce()

    def crash_server(self) -> None:
        if self._server is not None:
            del self._node.lan.servers[self._server]
        self._server = None
        self._announce()

    def lose_power(self) -> None:
        if self._link is not None:
            self._link.lose_power()
        self._end_processes()
        if self.image is not None:
            self.image.lose_power(self._node.lan.rng)

    # -- LocalCopy

    @property
    def directory(self) -> Path:
        return Path("/mounts", self._uid)

    async def observe(self) -> Observation:
        self._changed.clear()
        return self.state

    async def changed(self) -> None:
        await self._changed.wait()

    async def create(self, size: int, source: Path | None = None) -> None:
        async with self._node.step():
            self._require_idle()
            files = self._node.files_in(source) if source is not None else {}
            if any(chunk >= size // CHUNK for chunk in files):
                raise NoSpace("the files do not fit into the image")
            self._require_space(size)
            chunks = {SUPERBLOCK: self._superblock(size), **files}
            self._node.disk.images[self._uid] = Image(size, chunks)

    async def reserve(self, size: int) -> None:
        async with self._node.step():
            self._require_space(size)
            image = self._node.disk.images.setdefault(self._uid, Image(size))
            image.reserved = max(image.reserved, size)

    async def hashes(self, first: int, count: int) -> list[bytes]:
        async with self._node.step():
            chunks = self._image().contents()
            return [chunks.get(chunk, b"") for chunk in range(first, first + count)]

    async def extract(self, target: Path) -> None:
        async with self._node.step():
            self._require_idle()
            self._node.directories[target] = files_of(self._image().contents())

    async def remove(self) -> None:
        async with self._node.step():
            self._end_processes()
            self._node.disk.images.pop(self._uid, None)

    async def serve(self, address: str) -> Endpoint:
        await self.stop_server()
        async with self._node.step():
            if self._engine is not None:
                raise DataPathError("the volume engine runs")
            self.crash_server()
            image = self._flushed_image()
            self._server = Endpoint(address=address, port=10809, key=self._node.new_id())
            self._node.lan.servers[self._server] = (self._node.disk, image)
            return self._server

    async def stop_server(self) -> None:
        async with self._node.step():
            if self._server is not None:
                self.crash_server()

    async def forget_key(self) -> None:
        if self._server is not None:
            self._node.lan.closed.add(self._server)

    async def use_link(self, server: Endpoint) -> None:
        lan, has_connected = self._node.lan, asyncio.Queue[bool]()
        async with self._node.step():
            lan.send(self._node.address, server.address, has_connected.put_nowait)
            if not await has_connected.get() or server not in lan.servers.keys() - lan.closed:
                raise DataPathError(f"the link cannot connect to {server.address}")
            self._switch(Link(lan, self._node.address, server, self._wake))

    async def use_sink(self) -> None:
        async with self._node.step():
            self._switch(None)
            self._has_sink = True

    async def probe(self) -> None:
        if not await self._ask(self._running_link(), {}, flush=False):
            raise DataPathError("the other copy reports an I/O error")

    async def start_engine(self) -> None:
        async with self._node.step():
            if self._server is not None:
                raise DataPathError("the server runs")
            if self._link is None and not self._has_sink:
                raise DataPathError("the volume engine needs a link or sink")
            if self._engine is None:
                self._engine = _Engine(self._node.new_id(), self._flushed_image())

    async def mount(self) -> None:
        async with self._stalling() as engine:
            if self._mount is None:
                await self._write_superblock(engine, engine.size)
                self._mount = engine
            elif self._mount is not engine:
                raise DataPathError("the mount of a crashed volume engine is left")

    async def unmount(self) -> None:
        async with self._stalling() as engine:
            if engine.users:
                raise DataPathError("the file system is in use")
            if self._mount is not None:
                self._mount = None
                await self.carry_out(engine, {SUPERBLOCK: self._superblock(engine.size)})
            await self.carry_out(engine, {}, flush=True)

    async def kill(self) -> None:
        async with self._node.step():
            if self._engine is not None:
                self.crash_engine()
        async with self._node.step():
            self._switch(None)
            self._mount = None

    async def mark(self, chunks: Sequence[int]) -> None:
        async with self._stalling() as engine:
            engine.note(chunks)

    async def catch_up(self) -> None:
        async with self._stalling() as engine:
            link, chunks = self._running_link(), sorted(engine.bitmap)
            try:
                for done in range(0, len(chunks), CATCH_UP_CHUNKS):
                    self._progress = (done * CHUNK, len(chunks) * CHUNK)
                    part = chunks[done : done + CATCH_UP_CHUNKS]
                    await self._send(engine, link, {c: engine.image.read(c) for c in part})
            finally:
                self._progress = None
            await self._flush_through(engine, link)

    async def checkpoint(self, flushed: Callable[[], Awaitable[None]] | None = None) -> None:
        async with self._stalling() as engine:
            before = engine.writes
            await self._flush_through(engine, self._running_link())
            if flushed is not None and engine.bitmap:
                await flushed()
            engine.bitmap = {chunk: at for chunk, at in engine.bitmap.items() if at > before}

    async def grow(self, size: int) -> None:
        async with self._stalling() as engine:
            if size > engine.image.reserved:
                raise NoSpace("the space is not reserved")
            if size <= engine.size:
                return
            if self._mount is not None and not self._node.grows_mounted:
                raise NeedsUnmount("this host cannot grow a mounted file system")
            await self._write_superblock(engine, size)

    @asynccontextmanager
    async def snapshot(self) -> AsyncIterator[Path]:
        path = Path("/snapshots", self._node.new_id())
        async with self._stalling() as engine:
            await self.carry_out(engine, {}, flush=True)
            self._node.directories[path] = files_of(engine.image.contents())
        try:
            yield path
        finally:
            del self._node.directories[path]
        self._require_running(engine)

    # -- the volume engine

    async def carry_out(self, engine: _Engine, writes: Chunks, *, flush: bool = False) -> None:
        """Write or flush on both sides, and repeat that to each new link until one answers."""
        self._require_running(engine)
        if engine.fault is not None:
            raise DataPathError(f"the file system is read-only after an error: {engine.fault}")
        is_local_done = self._node.disk.carry_out(engine.image, writes, flush=flush)
        engine.note(list(writes))
        is_remote_done = await self._pass_on(engine, writes, flush=flush)
        engine.note(list(writes))
        if not (is_local_done and is_remote_done):
            self._fail(engine, Fault.OTHER_COPY if is_local_done else Fault.LOCAL_DISK)

    async def _pass_on(self, engine: _Engine, writes: Chunks, *, flush: bool) -> bool:
        while not self._has_sink:
            link, request = self._link, Request(writes, flush=flush)
            if link is not None:
                link.submit(request)
            while self._link is link and not self._has_sink:
                await self._moved.wait()
                self._require_running(engine)
                if request.succeeded is not None:
                    return request.succeeded
        return True

    async def _ask(self, link: Link, writes: Chunks, *, flush: bool) -> bool:
        request = Request(writes, flush=flush)
        link.submit(request)
        while request.succeeded is None:
            self._require_link(link)
            await self._moved.wait()
        return request.succeeded

    async def _send(self, engine: _Engine, link: Link, writes: Chunks) -> None:
        self._require_link(link)
        if not await self._ask(link, writes, flush=False):
            raise DataPathError("the other copy reports an I/O error")
        self._require_running(engine)

    async def _flush_through(self, engine: _Engine, link: Link) -> None:
        await self.carry_out(engine, {}, flush=True)
        self._require_link(link)

    async def _write_superblock(self, engine: _Engine, size: int) -> None:
        await self.carry_out(engine, {SUPERBLOCK: self._superblock(size)})
        await self.carry_out(engine, {}, flush=True)

    def _superblock(self, size: int) -> bytes:
        return f"{size} {self._node.new_id()}".encode()

    def _fail(self, engine: _Engine, fault: Fault) -> None:
        engine.fault = engine.fault or fault
        self._announce()
        raise DataPathError(f"I/O error: {fault.value}")

    @asynccontextmanager
    async def _stalling(self) -> AsyncIterator[_Engine]:
        engine = self._engine
        async with self._one_at_a_time, self._node.step():
            if engine is None:
                raise DataPathError("no volume engine runs")
            self._require_running(engine)
            yield engine

    # -- processes

    def _switch(self, link: Link | None) -> None:
        if self._link is not None:
            self._link.end()
        self._link, self._has_sink = link, False
        self._wake()

    def _end_processes(self) -> None:
        self.crash_engine()
        self.crash_link()
        self.crash_server()
        self._mount = None

    def _wake(self) -> None:
        self._moved.set()
        self._moved.clear()

    def _announce(self) -> None:
        self._changed.set()
        self._wake()

    # -- preconditions

    def _image(self) -> Image:
        if self.image is None:
            raise DataPathError("there is no image")
        return self.image

    def _flushed_image(self) -> Image:
        if not self._node.disk.carry_out(self._image(), {}, flush=True):
            raise DataPathError("the image cannot be flushed: Input/output error")
        return self._image()

    def _running_link(self) -> Link:
        if self._link is None:
            raise DataPathError("no link runs")
        return self._link

    def _require_link(self, link: Link) -> None:
        if self._link is not link:
            raise DataPathError("the link has ended")

    def _require_running(self, engine: _Engine) -> None:
        if self._engine is not engine:
            raise DataPathError("the volume engine has ended")

    def _require_idle(self) -> None:
        if self._engine is not None or self._server is not None:
            raise DataPathError("the image is in use")

    def _require_space(self, size: int) -> None:
        reserved = self.image.reserved if self.image is not None else 0
        if size - reserved > self._node.disk.free:
            raise NoSpace(f"the disk has no room for {size} bytes")


class SimulatedDataPath:
    """Implements `DataPath` for one node. It outlives the node's agents.

    Attributes:
        directories: the files of plain directories, for `create` and `snapshot`.
        pause: the seconds that pass before, and again after, an operation takes effect.
    """

    def __init__(self, address: str, lan: Lan, capacity: int = 1 << 40) -> None:
        self.address = address
        self.lan = lan
        self.disk = Disk(capacity)
        self.directories: dict[Path, Chunks] = {}
        self.copies: dict[str, SimulatedCopy] = {}
        self.grows_mounted = True
        self.pause: Callable[[], float] = lambda: 0.0

    def copy(self, uid: str) -> SimulatedCopy:
        if uid not in self.copies:
            self.copies[uid] = SimulatedCopy(self, uid)
        return self.copies[uid]

    async def free_space(self) -> int:
        return self.disk.free

    async def close(self) -> None:
        """Do nothing, because nothing watches."""

    def lose_power(self) -> None:
        """End every process, and lose some unflushed writes. Cancel the agent's tasks, too."""
        for copy in self.copies.values():
            copy.lose_power()

    def files_in(self, directory: Path) -> Chunks:
        if directory not in self.directories:
            raise DataPathError(f"{directory} does not exist")
        return dict(self.directories[directory])

    def new_id(self) -> str:
        return f"{self.lan.rng.getrandbits(48):012x}"

    @asynccontextmanager
    async def step(self) -> AsyncIterator[None]:
        """Take time around an operation, so that an agent can die before or after it."""
        await asyncio.sleep(self.pause())
        yield
        await asyncio.sleep(self.pause())
