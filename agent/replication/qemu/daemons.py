"""The running `qemu-storage-daemon` processes of one volume.

Each start gets a new directory, named by its role, with the process's keys, sockets and log.
A process counts only once its directory has the file `ready`; the next agent kills the others.
"""

import asyncio
import enum
import os
import shutil
import signal
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec

from agent.replication.data_path import DataPathError, Endpoint
from agent.replication.qemu import command_lines, launcher
from agent.replication.qemu.polling import poll_pauses
from agent.runtime.oci.pidfd import Process
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.linux.listings import matching
from shoal.common.linux.synced_files import replace_file
from shoal.common.random_values import random_bytes

_NAME, _READY = "daemon", "ready"
_START_SECONDS = 30.0
_LOG_BLOCKS = 512  # of 512 bytes


class Role(enum.StrEnum):
    """What a process does; see `agent.replication.data_path`."""

    SERVER = "server"
    LINK = "link"
    SINK = "sink"
    ENGINE = "engine"


class Daemon:
    """One process and its directory."""

    def __init__(self, directory: Path, endpoint: Endpoint | None = None) -> None:
        self.directory = directory
        self.role = Role(directory.name.partition("-")[0])
        self.endpoint = endpoint
        self.process: Process | None = None
        self.is_ready = False
        self.was_killed = False

    @property
    def is_running(self) -> bool:
        return self.is_ready and self.process is not None and not self.process.ended

    def mark_ready(self) -> None:
        if self.was_killed:
            raise DataPathError(f"the {self.role} was stopped while it started")
        replace_file(self.directory / _READY, msgspec.json.encode(self.endpoint), sync="none")
        self.is_ready = True

    def send_kill(self) -> None:
        self.is_ready, self.was_killed = False, True
        (self.directory / _READY).unlink(missing_ok=True)
        if self.process is not None:
            self.process.send(signal.SIGKILL)

    async def kill(self) -> None:
        """Kill the process, and wait for its end."""
        self.send_kill()
        if self.process is not None:
            await self.process.wait()

    def limit_log(self) -> None:
        """Empty a large log. It is in memory, and each failed connection adds a line."""
        log = self.directory / f"{_NAME}.log"
        if log.stat().st_blocks > _LOG_BLOCKS:
            os.truncate(log, 0)

    def failure(self) -> str:
        """Return the last line of the process's error output, without the program's name."""
        lines = launcher.error_output(self.directory, _NAME).splitlines() or ["it has ended"]
        return lines[-1].rpartition("}: ")[2].removeprefix("qemu-storage-daemon: ")


class Daemons:
    """Starts, finds and removes the processes below `directory`, which a reboot empties."""

    def __init__(
        self, directory: Path, starter: launcher.Launcher, program: Callable[[], str]
    ) -> None:
        self.directory = directory
        self._starter, self._program = starter, program
        self._known = [
            _adopt(path) for role in Role for path in matching(directory, f"{role}-*")
        ]

    def all(self, *roles: Role) -> list[Daemon]:
        """Return the processes of these roles: starting, running, or ended and not removed."""
        return [daemon for daemon in self._known if daemon.role in roles]

    def running(self, role: Role) -> Daemon | None:
        return next((daemon for daemon in self.all(role) if daemon.is_running), None)

    @asynccontextmanager
    async def new(self, role: Role, endpoint: Endpoint | None = None) -> AsyncIterator[Daemon]:
        """Prepare a process for `launch`. It is ready after the block, or killed on failure."""
        daemon = Daemon(self.directory / f"{role}-{random_bytes(6).hex()}", endpoint)
        self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        daemon.directory.mkdir(mode=0o700)
        self._known.append(daemon)
        try:
            if endpoint is not None:
                for name, content in command_lines.key_files(endpoint).items():
                    replace_file(daemon.directory / name, content, sync="none")
            yield daemon
            daemon.mark_ready()
        except BaseException:
            await uninterrupted(daemon.kill())
            if role is not Role.ENGINE:  # its FUSE mount has to be detached first
                self.forget(daemon)
            raise

    async def launch(self, daemon: Daemon, arguments: Sequence[str]) -> None:
        """Start the process, and wait until it has opened its files and sockets."""
        program = await asyncio.to_thread(self._program)
        command = [program, "--pidfile", command_lines.PID_FILE, *arguments]

        async def start() -> Process:
            daemon.process = await self._starter.start(command, daemon.directory, _NAME)
            return daemon.process

        process = await uninterrupted(start())
        pauses = poll_pauses()
        try:
            async with asyncio.timeout(_START_SECONDS):
                while not (daemon.directory / command_lines.PID_FILE).exists():
                    if process.ended or daemon.was_killed:
                        raise DataPathError(
                            f"cannot start the {daemon.role}: {daemon.failure()}"
                        )
                    await asyncio.sleep(next(pauses))
        except TimeoutError:
            raise DataPathError(
                f"cannot start the {daemon.role}: no answer within {_START_SECONDS:.0f} s"
            ) from None

    async def remove(self, daemons: Sequence[Daemon]) -> None:
        """Kill processes that have no mounts, wait for their end, and delete their keys."""
        for daemon in daemons:
            daemon.send_kill()
        for daemon in daemons:
            await daemon.kill()
            self.forget(daemon)

    def forget(self, daemon: Daemon) -> None:
        """Delete the directory of a process that has ended."""
        if daemon in self._known:
            shutil.rmtree(daemon.directory)
            self._known.remove(daemon)

    def close(self) -> None:
        for daemon in self._known:
            if daemon.process is not None:
                daemon.process.close()


def _adopt(directory: Path) -> Daemon:
    daemon = Daemon(directory)
    daemon.process = launcher.find(directory, _NAME)
    if (directory / _READY).exists():
        endpoint = (directory / _READY).read_bytes()
        daemon.endpoint = msgspec.json.decode(endpoint, type=Endpoint | None)
        daemon.is_ready = True
    return daemon
