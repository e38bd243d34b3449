"""Runs `docker exec` under conmon, so that it outlives the agent and keeps its exit code.

Called by `agent.runtime.oci.runtime`.
"""

import asyncio
import contextlib
import shutil
import signal
from datetime import datetime
from functools import partial
from pathlib import Path

import structlog

from agent.runtime.host_errors import despite_host_errors
from agent.runtime.oci import conmon
from agent.runtime.oci.attach import StdioAttachment, StdioConnection
from agent.runtime.oci.deadlines import CallTimedOut, call_deadline
from agent.runtime.oci.oci_program import (
    OciProgram,
)
from agent.runtime.oci.pidfd import (
    Process,
    hold,
)
from agent.runtime.runtime import ExecSpec, Exit
from shoal.common.clock import Clock

_LOST = 255

_log = structlog.get_logger(__name__)


class ConmonExec:
    """An exec under conmon; see `agent.runtime.runtime.ExecProcess`."""

    def __init__(self, pid: int, directory: Path) -> None:
        self.pid = pid
        self._directory = directory
        self._ended = asyncio.Event()
        self._exit: Exit | None = None

    async def resize(self, height: int, width: int) -> None:
        conmon.resize(self._directory, height, width)

    async def wait(self) -> Exit:
        await self._ended.wait()
        assert self._exit is not None  # noqa: S101 - set together with the event
        return self._exit

    def finish(self, code: int | None, now: datetime) -> None:
        """Record the exit and wake all waiters; `code` is None if unknown."""
        self._exit = Exit(
            code=_LOST if code is None else code, finished_at=now, lost=code is None
        )
        self._ended.set()
        shutil.rmtree(self._directory, ignore_errors=True)


class AdoptedExec(ConmonExec):
    """An exec that an earlier agent started; its exit code comes from conmon's exit file."""

    def __init__(
        self, pid: int, directory: Path, container: str, watcher: Process | None
    ) -> None:
        super().__init__(pid, directory)
        self._container = container
        self._watcher = watcher

    async def watch(self, clock: Clock) -> None:
        """Wait for conmon to exit, then record the exit code. Run by the runtime."""
        if self._watcher is not None:
            await self._watcher.wait()
        await despite_host_errors("read an exec's exit code", partial(self._read_exit, clock))

    async def _read_exit(self, clock: Clock) -> None:
        left = conmon.read_exit(self._directory, self._container, oom_killed=False)
        self.finish(None if left is None else left.code, clock.now())


class AttachedExec(ConmonExec):
    """An exec that this agent started, with a connection to its stdio."""

    def __init__(
        self, pid: int, directory: Path, stdio: StdioConnection, attachment: StdioAttachment
    ) -> None:
        super().__init__(pid, directory)
        self._stdio = stdio
        self.attachment = attachment

    async def watch(self, conmon_process: conmon.Conmon, clock: Clock) -> None:
        """Wait for conmon's exit message and record the code. The runtime runs this."""
        try:
            if (process := await hold(self.pid)) is not None:
                with contextlib.closing(process):
                    await process.wait()
            self._stdio.process_exited()
            message = await self._exit_message(conmon_process)
        finally:
            conmon_process.close()
        self.finish(None if message is None else message.data, clock.now())

    async def _exit_message(self, started: conmon.Conmon) -> conmon.Message | None:
        what = f"conmon of exec {self._directory.name}"
        try:
            async with call_deadline(what, partial(started.pids, self._directory)):
                return await despite_host_errors(what, started.sync.message)
        except CallTimedOut as error:
            _log.warning("killing a hung conmon", reason=str(error))
        await despite_host_errors(what, self._kill_conmon)
        return None

    async def _kill_conmon(self) -> None:
        if (process := conmon.find(self._directory, self._directory.name)) is not None:
            with contextlib.closing(process):
                process.send(signal.SIGKILL)


def adopt(directory: Path, container: str, identity: str) -> AdoptedExec | None:
    """Adopt the exec that an earlier agent started in this directory, if any."""
    try:
        pid = int((directory / conmon.PID).read_text())
    except FileNotFoundError, ValueError:
        return None
    return AdoptedExec(pid, directory, container, conmon.find(directory, identity))


async def start_exec(
    conmon_process: conmon.Conmon, directory: Path, spec: ExecSpec, program: OciProgram
) -> AttachedExec:
    """Start an exec through a waiting `conmon -e`, and attach to its output.

    conmon's handshake: send a start byte, wait for "socket exists" on the attach pipe, connect,
    send a second byte, read the pid.
    """
    stdio = StdioConnection(directory, stdin=spec.stdin, half_close=True)
    try:
        conmon_process.proceed()
        await _wait_for_socket(conmon_process, spec, program)
        attachment = stdio.attach()
        conmon_process.proceed()
        await conmon_process.reap()  # first, because the message may never come
        message = await conmon_process.sync.message()
    except BaseException:
        stdio.close()
        conmon_process.close()
        raise
    if message is None or message.data < 0:
        stdio.close()
        conmon_process.close()
        why = failure_reason(message.message if message else "", directory)
        raise program.exec_failure(why, spec.process)
    return AttachedExec(message.data, directory, stdio, attachment)


def failure_reason(message: str, directory: Path) -> str:
    """Return why an exec did not start: conmon's message, else the last line of the OCI log.

    conmon 2.2 gives no reason in its message.
    """
    if message:
        return message
    try:
        logged = (directory / conmon.RUNTIME_LOG).read_text(errors="replace").strip()
    except FileNotFoundError:
        logged = ""
    return logged.splitlines()[-1] if logged else "conmon exited without an error message"


async def _wait_for_socket(
    conmon_process: conmon.Conmon, spec: ExecSpec, program: OciProgram
) -> None:
    assert conmon_process.attach is not None  # noqa: S101 - execs are spawned with that pipe
    message = await conmon_process.attach.message()
    if message is None or message.data != 0:
        why = message.message if message else "conmon opened no socket"
        raise program.exec_failure(why, spec.process)
