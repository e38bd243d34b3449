"""One volume's image and processes on this node; implements `LocalCopy`."""

import asyncio
import contextlib
import errno
import os
import random
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path

from agent.replication.data_path import DataPathError, Endpoint, NoSpace, Observation
from agent.replication.qemu import command_lines, file_system, nbd
from agent.replication.qemu.daemons import Daemon, Daemons, Role
from agent.replication.qemu.image import Image
from agent.replication.qemu.snapshot import delete_snapshot_files
from agent.replication.qemu.volume_engine import VolumeEngine
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.linux import inotify
from shoal.common.random_values import random_bytes
from shoal.model.errors import FailedPrecondition

_KEY_BYTES = 32
_PEERS = Role.LINK, Role.SINK


class QemuCopy:
    """Takes over whatever an earlier agent has left in the directory of `daemons`."""

    def __init__(
        self, image: Image, daemons: Daemons, ports: range, watches: inotify.Inotify
    ) -> None:
        self._image, self._daemons, self._ports, self._watches = image, daemons, ports, watches
        self._peer_symlink = daemons.directory / command_lines.PEER_SYMLINK
        self._direct_mount = daemons.directory / "image-mount"
        self._engines = [self._engine_of(daemon) for daemon in daemons.all(Role.ENGINE)]
        self._stalling = asyncio.Lock()
        self._writer_change = (
            asyncio.Lock()
        )  # an image has one writer: server, engine or `create`
        self._image_change = asyncio.Lock()
        self._snapshot_turn = asyncio.Lock()
        self._observed = Observation()
        self._observed_processes: list[Daemon] = []
        # An agent that died in a switch may have left the old sink connected to the engine.
        in_use = self._peer_symlink.resolve().parent.name
        self._leftovers = [
            daemon
            for daemon in daemons.all(*Role)
            if not daemon.is_ready
            or (daemon.role in _PEERS and daemon.directory.name != in_use)
        ]
        for daemon in self._leftovers:
            daemon.send_kill()

    @property
    def directory(self) -> Path:
        return self._daemons.directory / "mount"

    async def observe(self) -> Observation:
        async with self._operation():
            server, link = self._daemons.running(Role.SERVER), self._daemons.running(Role.LINK)
            engine = self._running_engine()
            self._observed_processes = [d for d in self._daemons.all(*Role) if d.is_running]
            for daemon in self._observed_processes:
                daemon.limit_log()
            self._observed = Observation(
                reserved=self._image.reserved(),
                server=server.endpoint if server else None,
                link=link.endpoint if link else None,
                sink=self._daemons.running(Role.SINK) is not None,
                engine=engine.daemon.directory.name if engine else "",
                mounted=bool(file_system.mounted_device(self.directory)),
                fault=engine.fault() if engine else None,
                usage=engine.usage() if engine else None,
                progress=engine.bitmap.progress if engine else None,
            )
            return self._observed

    async def changed(self) -> None:
        news = asyncio.Event()

        async def report_end(daemon: Daemon) -> None:
            if daemon.process is not None:
                await daemon.process.wait()
            news.set()

        with contextlib.ExitStack() as stack:
            if (engine := self._running_engine()) is not None:
                news = stack.enter_context(self._watches.watch(engine.events, inotify.MODIFY))
                if engine.fault() != self._observed.fault:
                    return
            async with asyncio.TaskGroup() as group:
                tasks = [group.create_task(report_end(d)) for d in self._observed_processes]
                await news.wait()
                for task in tasks:
                    task.cancel()

    async def create(self, size: int, source: Path | None = None) -> None:
        async with self._operation(self._writer_change, self._image_change):
            await self._take_image(unless=(Role.SERVER, Role.ENGINE))
            await self._image.create(size, source, self._direct_mount)

    async def extract(self, target: Path) -> None:
        async with self._operation(self._writer_change, self._image_change):
            await self._take_image(unless=(Role.SERVER, Role.ENGINE))
            await self._flush_image()
            await self._image.extract(target, self._direct_mount)

    async def reserve(self, size: int) -> None:
        async with self._operation(self._image_change):
            await uninterrupted(asyncio.to_thread(self._image.reserve, size))

    async def hashes(self, first: int, count: int) -> list[bytes]:
        async with self._operation():
            return await asyncio.to_thread(self._image.hashes, first, count)

    async def remove(self) -> None:
        await self.kill()
        await self.stop_server()
        async with self._operation(self._writer_change, self._image_change):
            await file_system.detach(self._direct_mount)
            await uninterrupted(asyncio.to_thread(self._image.remove))
            with contextlib.suppress(FileNotFoundError):
                self._daemons.directory.rmdir()

    async def serve(self, address: str) -> Endpoint:
        async with self._operation(self._writer_change):
            await self._take_image(unless=(Role.ENGINE,))
            await self._flush_image()
            port, key = _free_port(address, self._ports), random_bytes(_KEY_BYTES).hex()
            endpoint = Endpoint(address=address, port=port, key=key)
            async with self._daemons.new(Role.SERVER, endpoint) as server:
                await self._daemons.launch(
                    server, command_lines.server(self._image.file, endpoint)
                )
            return endpoint

    async def stop_server(self) -> None:
        async with self._operation(self._writer_change):
            await self._daemons.remove(self._daemons.all(Role.SERVER))

    async def forget_key(self) -> None:
        async with self._operation():
            if (server := self._daemons.running(Role.SERVER)) is not None:
                os.truncate(server.directory / command_lines.KEYS, 0)  # each handshake reads it

    async def use_link(self, server: Endpoint) -> None:
        await self._switch(Role.LINK, command_lines.link(server), server)

    async def use_sink(self) -> None:
        await self._switch(Role.SINK, command_lines.sink(), None)

    async def probe(self) -> None:
        async with self._operation(), _through(self._link()) as server:
            await server.read_first_block()

    async def start_engine(self) -> None:
        async with self._operation(self._writer_change):
            if self._running_engine() is not None:
                return
            if not any(map(self._daemons.running, _PEERS)):
                raise DataPathError("the volume engine needs a link or a sink")
            await self._take_image(unless=(Role.SERVER,))
            await self._flush_image()
            async with self._daemons.new(Role.ENGINE) as daemon:
                self._engines.append(engine := self._engine_of(daemon))
                await engine.start(self._daemons)

    async def mount(self) -> None:
        async with self._stalling_operation() as engine:
            await engine.mount()

    async def unmount(self) -> None:
        async with self._stalling_operation() as engine:
            await engine.unmount()

    async def kill(self) -> None:
        async with self._operation():
            for engine in self._engines:  # also ends a start that waits for a stalled link
                engine.daemon.send_kill()
            async with self._writer_change:
                await self._end_engines()
                await self._daemons.remove(self._daemons.all(*_PEERS))
                self._peer_symlink.unlink(missing_ok=True)

    async def mark(self, chunks: Sequence[int]) -> None:
        async with self._stalling_operation() as engine:
            await engine.bitmap.mark(chunks)

    async def catch_up(self) -> None:
        link = self._link()
        async with self._stalling_operation() as engine:
            async with engine.bitmap.sent(_check_of(link)), _through(link) as server:
                await server.flush()  # the engine would skip it after a flush to the sink
            engine.require_no_fault()
            _check_of(link)()

    async def checkpoint(self, flushed: Callable[[], Awaitable[None]] | None = None) -> None:
        link = self._link()
        async with self._stalling_operation() as engine:
            await engine.bitmap.checkpoint(_check_of(link), flushed)

    async def grow(self, size: int) -> None:
        async with self._stalling_operation() as engine:
            await engine.grow(size)

    @asynccontextmanager
    async def snapshot(self) -> AsyncIterator[Path]:
        async with self._snapshot_turn:
            engine = self._engine()
            try:
                async with self._operation(self._stalling):
                    if engine.usage() is None:
                        raise DataPathError("cannot take a snapshot: the volume is not mounted")
                    await engine.snapshot.take(self.directory)
                yield engine.snapshot.directory
                await engine.snapshot.check()
            finally:
                if engine.daemon.is_running:
                    async with self._operation():
                        await engine.snapshot.discard()

    def close(self) -> None:
        self._daemons.close()

    @asynccontextmanager
    async def _operation(self, *locks: asyncio.Lock) -> AsyncIterator[None]:
        """Hold the locks, and turn the system's errors into those of the interface."""
        try:
            if self._leftovers:
                for daemon in self._leftovers:
                    await daemon.kill()
                self._leftovers = []
            async with contextlib.AsyncExitStack() as stack:
                for lock in locks:
                    await stack.enter_async_context(lock)
                yield
        except OSError as error:
            kind = NoSpace if error.errno in (errno.ENOSPC, errno.EDQUOT) else DataPathError
            subject = error.filename or self._image.directory
            raise kind(f"{subject}: {error.strerror or error}") from error
        except FailedPrecondition as error:
            raise DataPathError(str(error)) from error

    @asynccontextmanager
    async def _stalling_operation(self) -> AsyncIterator[VolumeEngine]:
        async with self._operation(self._stalling):
            engine = self._engine()
            if engine.snapshot.exists and not self._snapshot_turn.locked():
                async with self._snapshot_turn:  # left by a cancelled call or an earlier agent
                    await engine.snapshot.discard()
            yield engine
            if not engine.daemon.is_running:
                await file_system.detach(self.directory)
                raise DataPathError("the volume engine has ended")

    async def _switch(self, role: Role, arguments: list[str], server: Endpoint | None) -> None:
        """Start a link or sink, point the symlink at it, and make the engine reconnect."""
        async with self._operation():
            async with self._daemons.new(role, server) as new:
                await self._daemons.launch(new, arguments)
            staged = self._peer_symlink.with_suffix(".new")
            staged.unlink(missing_ok=True)
            staged.symlink_to(Path(new.directory.name, command_lines.NBD_SOCKET))
            staged.replace(self._peer_symlink)
            others = [daemon for daemon in self._daemons.all(*_PEERS) if daemon is not new]
            for daemon in others:
                daemon.send_kill()  # before another task can see two of them
            await uninterrupted(self._daemons.remove(others))

    async def _end_engines(self) -> None:
        for engine in self._engines:
            await engine.daemon.kill()
            engine.lift_dirty_page_limit()
        await file_system.detach(
            self.directory, *(path for engine in self._engines for path in engine.mount_points)
        )
        while self._engines:
            self._daemons.forget(self._engines.pop().daemon)

    async def _flush_image(self) -> None:
        if not self._image.reserved():
            raise DataPathError(f"there is no image in {self._image.directory}")
        await asyncio.to_thread(self._image.flush)

    async def _take_image(self, *, unless: Sequence[Role]) -> None:
        """End whatever could write to the image, or raise if it runs in one of these roles."""
        for role in filter(self._daemons.running, unless):
            raise DataPathError(f"the image is in use by its {role}")
        await self._end_engines()
        await self._daemons.remove(self._daemons.all(Role.SERVER))
        await file_system.detach(self._direct_mount)
        await file_system.wait_until_released(self._image.file)
        await asyncio.to_thread(delete_snapshot_files, self._image.directory)
        self._daemons.directory.mkdir(mode=0o700, parents=True, exist_ok=True)

    def _engine_of(self, daemon: Daemon) -> VolumeEngine:
        return VolumeEngine(daemon, self._image, self.directory)

    def _running_engine(self) -> VolumeEngine | None:
        return next((engine for engine in self._engines if engine.daemon.is_running), None)

    def _engine(self) -> VolumeEngine:
        if (engine := self._running_engine()) is None:
            raise DataPathError("the volume engine is not running")
        return engine

    def _link(self) -> Daemon:
        if (link := self._daemons.running(Role.LINK)) is None:
            raise DataPathError("there is no link to the other copy")
        return link


def _through(link: Daemon) -> AbstractAsyncContextManager[nbd.Export]:
    path = link.directory / command_lines.NBD_SOCKET
    return nbd.opened(path, command_lines.DATA, "the link to the other copy")


def _check_of(link: Daemon) -> Callable[[], None]:
    def check() -> None:
        if not link.is_running:
            raise DataPathError("the link to the other copy has ended")

    return check


def _free_port(address: str, ports: range) -> int:
    """Pick at random, so that servers that start together seldom pick the same port."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    for port in random.SystemRandom().sample(ports, len(ports)):
        try:
            socket.create_server((address, port), family=family).close()
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise DataPathError(f"cannot listen on {address}: {error.strerror}") from error
        else:
            return port
    raise DataPathError(f"all ports from {ports[0]} to {ports[-1]} of {address} are in use")
