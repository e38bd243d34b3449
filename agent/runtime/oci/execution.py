"""Runs processes in a running container: `docker exec` with conmon, health checks without it.

With conmon, an exec outlives the agent and keeps its exit code. A health check may be lost, so
it saves the cost of a conmon. Called by `agent.runtime.oci.runtime`.
"""

import asyncio
import contextlib
import os
import shutil
import signal
from collections.abc import AsyncIterator, Mapping
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import structlog

from agent.runtime.host_errors import despite_host_errors
from agent.runtime.oci import conmon
from agent.runtime.oci.attach import StdioAttachment, StdioConnection
from agent.runtime.oci.deadlines import CallHung, CallTimedOut, call_deadline
from agent.runtime.oci.oci_program import (
    ENVIRONMENT,
    OciProgram,
    exit_code,
)
from agent.runtime.oci.pidfd import (
    Process,
    ProcessID,
    hold,
    identify,
    is_alive,
    kill_descendants,
    open_process,
)
from agent.runtime.oci.probe_faults import OwnLimits, is_bad_command
from agent.runtime.runtime import ExecSpec, Exit, ProbeNotRun
from shoal.common.aio.child_processes import child_process
from shoal.common.aio.stalls import awake_timeout
from shoal.common.clock import Clock, monotonic

PROBE_OUTPUT = 4096
_START_SECONDS = 30
_KILL_SECONDS = 10.0
_POLL_SECONDS = 0.005
_LOST = 255
_MAX_UNKILLABLE = 8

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
    except (FileNotFoundError, ValueError):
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


class Probed(NamedTuple):
    """The container of a health check.

    Attributes:
        killed: the processes of its earlier probes, until they exit. On a hung mount they may
            never exit, and would exhaust the host's memory and pids.
    """

    id: str
    program: OciProgram
    limits: OwnLimits
    has_remote_mounts: bool
    killed: list[ProcessID]


async def probe(
    container: Probed, process: Mapping[str, Any], timeout: float, directory: Path
) -> tuple[int, bytes]:
    """Run a health check without conmon, then delete `directory`. See `Runtime.probe`."""
    container.killed[:] = filter(is_alive, container.killed)
    if len(container.killed) >= _MAX_UNKILLABLE:
        return 1, b"not run: earlier health checks hang in a file system"
    pid_file = directory / conmon.PID
    try:
        _write_probe(directory, process)
        child = await asyncio.create_subprocess_exec(
            *_exec_command(container.program, container.id, directory),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            env=ENVIRONMENT,
            start_new_session=True,
        )
        output = bytearray()
        try:
            await _wait_until_started(container, child, pid_file)
            async with awake_timeout(timeout):
                await _collect(child, output)
                code = await child.wait()
            _check_not_killed(container, child)
        except TimeoutError:
            container.killed.extend(_kill(child, pid_file))
            _check_not_killed(container, child)
            return -1, bytes(output)
        except BaseException:
            container.killed.extend(_kill(child, pid_file))
            raise
        # The process was never created. Runtimes then exit with 255, or with 1 like crun 1.28.
        if code > 0 and not (pid_file.exists() and pid_file.stat().st_size):
            code = _code_of_failed_start(container, output.decode(errors="replace"), process)
        return code, bytes(output)
    finally:
        _remove_probe(directory)


def _check_not_killed(container: Probed, child: asyncio.subprocess.Process) -> None:
    """Raise if a signal has ended the runtime. For the command, it exits with 128 + n."""
    if child.returncode is not None and child.returncode < 0:
        raise ProbeNotRun(f"{container.program.name} was killed by signal {-child.returncode}")


def _code_of_failed_start(container: Probed, output: str, process: Mapping[str, Any]) -> int:
    """Return Docker's exit code if the container is at fault; else raise `ProbeNotRun`."""
    reason = container.program.reason(output, "exec", process)
    if is_bad_command(reason) or container.limits.have_refused():
        return exit_code(reason)
    first_line = next(iter(reason.splitlines()), "no reason given")
    raise ProbeNotRun(f"{container.program.name} failed: {first_line}")


def _remove_probe(directory: Path) -> None:
    try:  # by name first, which needs no descriptor
        for name in (conmon.PROCESS, conmon.PID):
            (directory / name).unlink(missing_ok=True)
        directory.rmdir()
    except OSError:
        shutil.rmtree(directory, ignore_errors=True)


@contextlib.asynccontextmanager
async def piped(
    program: OciProgram, container: str, process: Mapping[str, Any], directory: Path
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run a process without conmon. At the end, kill what is left and delete `directory`."""
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), asyncio.subprocess.PIPE)
    command = _exec_command(program, container, directory)
    try:
        _write_probe(directory, process)
        async with child_process(
            *command, kill_seconds=_KILL_SECONDS, env=ENVIRONMENT, **pipes
        ) as child:
            try:
                yield child
            finally:
                if child.returncode is None:
                    _kill(child, directory / conmon.PID)
    finally:
        _remove_probe(directory)


def _exec_command(program: OciProgram, container: str, directory: Path) -> tuple[str, ...]:
    pid_file, process = str(directory / conmon.PID), str(directory / conmon.PROCESS)
    options = ("--pid-file", pid_file, "--process", process)
    return program.path, "--root", str(program.root), "exec", *options, container


def _write_probe(directory: Path, process: Mapping[str, Any]) -> None:
    directory.mkdir(parents=True, mode=0o700)
    (directory / conmon.PROCESS).write_bytes(msgspec.json.encode(process))


async def _wait_until_started(
    container: Probed, child: asyncio.subprocess.Process, pid_file: Path
) -> None:
    """Wait until the process runs, so startup does not count toward its timeout.

    Raises:
        TimeoutError: the container's mounts or limits hold it up.
        ProbeNotRun: the host does.
    """
    what = f"{container.program.name} exec"
    pids = [] if container.has_remote_mounts else [child.pid]
    began = monotonic()
    try:
        async with call_deadline(what, lambda: pids, _START_SECONDS):
            while not _has_started(child, pid_file):  # noqa: ASYNC110 - no event reports it
                await asyncio.sleep(max(_POLL_SECONDS, (monotonic() - began) / 20))
    except CallTimedOut as error:
        is_limited = not isinstance(error, CallHung) and container.limits.slow_it_down()
        if is_limited or container.has_remote_mounts:
            raise TimeoutError from error
        raise ProbeNotRun(str(error)) from error


def _has_started(child: asyncio.subprocess.Process, pid_file: Path) -> bool:
    return child.returncode is not None or pid_file.exists()


async def _collect(child: asyncio.subprocess.Process, output: bytearray) -> None:
    if child.stdout is None:
        return
    while data := await child.stdout.read(65536):
        output += data[: PROBE_OUTPUT - len(output)]


def _kill(child: asyncio.subprocess.Process, pid_file: Path) -> list[ProcessID]:
    """Kill the processes of a command without conmon, including those inside the container."""
    try:
        killed = kill_descendants(child.pid) if child.returncode is None else []
        _kill_inside(pid_file)
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(child.pid, signal.SIGKILL)
    return killed


def _kill_inside(pid_file: Path) -> None:
    try:
        inside = identify(int(pid_file.read_text()))
    except (FileNotFoundError, ValueError):
        inside = None
    if inside is not None and (held := open_process(inside)) is not None:
        held.send(signal.SIGKILL)
        held.close()
