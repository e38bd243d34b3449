"""Runs health checks, and Shoal's own commands, in a running container.

They may be lost with the agent, so they save the cost of a conmon. Probes are most of an idle
agent's work, so one that ends within a second needs no thread and no polling.
"""

import asyncio
import contextlib
import os
import signal
import subprocess
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from agent.runtime.oci import conmon
from agent.runtime.oci.deadlines import CallHung, CallTimedOut, call_deadline
from agent.runtime.oci.oci_program import ENVIRONMENT, OciProgram, exit_code
from agent.runtime.oci.pidfd import (
    ProcessID,
    identify,
    is_alive,
    kill_child,
    kill_descendants,
    open_process,
)
from agent.runtime.oci.probe_faults import OwnLimits, is_bad_command
from agent.runtime.runtime import ProbeNotRun
from shoal.common.aio.child_processes import child_process
from shoal.common.aio.stalls import awake_timeout, stalled_since
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import Clock, monotonic
from shoal.common.linux import libc

PROBE_OUTPUT = 4096
_QUICK_SECONDS = 1.0
_START_SECONDS = 30
_KILL_SECONDS = 10.0
_POLL_SECONDS = 0.05
_MAX_UNKILLABLE = 8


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
    clock: Clock


class _ExecFiles:
    """The process file and the pid file of one exec, for the duration of a `with` block."""

    def __init__(self, directory: Path, process: Mapping[str, Any]) -> None:
        self._directory = directory
        self._content = msgspec.json.encode(process)
        name = os.urandom(8).hex()
        self._process, self.pid = f"{directory}/{name}.json", f"{directory}/{name}.pid"
        self._unfinished_pid = f"{directory}/.{name}.pid"  # runc renames it, unless killed

    def __enter__(self) -> _ExecFiles:
        try:
            try:
                self._write()
            except FileNotFoundError:
                self._directory.mkdir(parents=True, exist_ok=True, mode=0o700)
                self._write()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for file in (self._process, self._unfinished_pid, self.pid):
            with contextlib.suppress(OSError):  # a reboot empties the directory
                os.unlink(file)

    def _write(self) -> None:
        fd = os.open(self._process, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        try:
            written = 0
            while written < len(self._content):
                written += os.write(fd, self._content[written:])
        finally:
            os.close(fd)

    def command(self, path: str, program: OciProgram, container: str) -> tuple[str, ...]:
        options = ("--pid-file", self.pid, "--process", self._process)
        return path, "--root", str(program.root), "exec", *options, container

    def has_pid(self) -> bool:
        try:
            return os.stat(self.pid).st_size > 0
        except FileNotFoundError:
            return False


class _RuntimeCall:
    """A child that runs runc or crun. asyncio's subprocess would cost a thread and ten steps.

    Attributes:
        ended: set at its exit. A process that the probe has left may keep the pipe open.
    """

    def __init__(self, command: Sequence[str]) -> None:
        self.output = b""
        self.ended = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._pidfd = -1
        self._pipe, writer = os.pipe()
        try:
            self.child = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=writer,
                stderr=writer,
                env=ENVIRONMENT,
                start_new_session=True,
            )
        except BaseException:
            os.close(self._pipe)
            raise
        finally:
            os.close(writer)

    def watch(self) -> None:
        os.set_blocking(self._pipe, False)
        self._pidfd = libc.pidfd_open(self.child.pid)
        self._loop.add_reader(self._pipe, self._read)
        self._loop.add_reader(self._pidfd, self._on_exit)

    def close(self) -> None:
        self._stop_reading()
        self._close_pidfd()
        if self.child.returncode is None:
            kill_child(self.child.pid)
            self.child.returncode = -signal.SIGKILL  # or Popen would reap it too

    def _read(self) -> None:
        try:
            data = os.read(self._pipe, 65536)
        except BlockingIOError:
            return
        self.output += data[: PROBE_OUTPUT - len(self.output)]
        if not data:
            self._stop_reading()

    def _on_exit(self) -> None:
        if self.child.poll() is None:  # a debugger has not released it yet
            return
        if self._pipe >= 0:
            self._read()
        self._stop_reading()
        self._close_pidfd()
        self.ended.set()

    def _stop_reading(self) -> None:
        self._pipe = self._release(self._pipe)

    def _close_pidfd(self) -> None:
        self._pidfd = self._release(self._pidfd)

    def _release(self, fd: int) -> int:
        if fd >= 0:
            self._loop.remove_reader(fd)
            os.close(fd)
        return -1


async def probe(
    container: Probed, process: Mapping[str, Any], timeout: float, directory: Path
) -> tuple[int, bytes]:
    """Run a health check, with its files in `directory`. See `Runtime.probe`."""
    program = container.program
    if not (path := program.path):
        raise ProbeNotRun(f"{program.name} is not installed any more")
    container.killed[:] = filter(is_alive, container.killed)
    if len(container.killed) >= _MAX_UNKILLABLE:
        return 1, b"not run: earlier health checks hang in a file system"
    with _ExecFiles(directory, process) as files:
        began = monotonic()
        call = _RuntimeCall(files.command(path, program, container.id))
        try:
            call.watch()
            if not await wait_for_event(call.ended, min(timeout, _QUICK_SECONDS)):
                await _wait_until_started(container, call, files)
                async with awake_timeout(timeout - _seconds_run(files, began, container.clock)):
                    await call.ended.wait()
            code = _exit_code(call, program)
        except TimeoutError:
            container.killed.extend(_kill(call.child, files))
            return -1, call.output
        except BaseException:
            container.killed.extend(_kill(call.child, files))
            raise
        finally:
            call.close()
        # The process was never created. Runtimes then exit with 255, or with 1 like crun 1.28.
        if code > 0 and not files.has_pid():
            output = call.output.decode(errors="replace")
            code = _code_of_failed_start(container, output, process)
        return code, call.output


def _exit_code(call: _RuntimeCall, program: OciProgram) -> int:
    """Raise if a signal has ended the runtime. For the command, it exits with 128 + n."""
    if (code := call.child.returncode) < 0:
        raise ProbeNotRun(f"{program.name} was killed by signal {-code}")
    return code


async def _wait_until_started(container: Probed, call: _RuntimeCall, files: _ExecFiles) -> None:
    """Wait until the process runs, so startup does not count toward its timeout.

    Raises:
        TimeoutError: the container's mounts or limits hold it up.
        ProbeNotRun: the host does.
    """
    what = f"{container.program.name} exec"
    pids = [] if container.has_remote_mounts else [call.child.pid]
    began = monotonic()
    try:
        async with call_deadline(what, lambda: pids, _START_SECONDS):
            while not (call.ended.is_set() or files.has_pid()):  # no event reports the file
                await wait_for_event(call.ended, max(_POLL_SECONDS, (monotonic() - began) / 20))
    except CallTimedOut as error:
        is_limited = not isinstance(error, CallHung) and container.limits.slow_it_down()
        if is_limited or container.has_remote_mounts:
            raise TimeoutError from error
        raise ProbeNotRun(str(error)) from error


def _seconds_run(files: _ExecFiles, began: float, clock: Clock) -> float:
    """Return the age of the pid file without the agent's stalls. The clock may have jumped."""
    try:
        age = (clock.now() - conmon.written_at(Path(files.pid))).total_seconds()
    except FileNotFoundError:
        return 0.0
    now = monotonic()
    started = min(max(now - age, began), now)
    return now - started - stalled_since(started)


def _code_of_failed_start(container: Probed, output: str, process: Mapping[str, Any]) -> int:
    """Return Docker's exit code if the container is at fault; else raise `ProbeNotRun`."""
    reason = container.program.reason(output, "exec", process)
    if is_bad_command(reason) or container.limits.have_refused():
        return exit_code(reason)
    first_line = next(iter(reason.splitlines()), "no reason given")
    raise ProbeNotRun(f"{container.program.name} failed: {first_line}")


@contextlib.asynccontextmanager
async def piped(
    program: OciProgram, container: str, process: Mapping[str, Any], directory: Path
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run a process with its files in `directory`. At the end, kill what is left."""
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), asyncio.subprocess.PIPE)
    with _ExecFiles(directory, process) as files:
        command = files.command(program.path, program, container)
        async with child_process(
            *command, kill_seconds=_KILL_SECONDS, env=ENVIRONMENT, **pipes
        ) as child:
            try:
                yield child
            finally:
                if child.returncode is None:
                    _kill(child, files)


def _kill(
    child: asyncio.subprocess.Process | subprocess.Popen[bytes], files: _ExecFiles
) -> list[ProcessID]:
    """Kill the processes of a command, including those inside the container."""
    try:
        killed = kill_descendants(child.pid) if child.returncode is None else []
        _kill_inside(Path(files.pid))
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(child.pid, signal.SIGKILL)
    return killed


def _kill_inside(pid_file: Path) -> None:
    try:
        inside = identify(int(pid_file.read_text()))
    except FileNotFoundError, ValueError:
        inside = None
    if inside is not None and (held := open_process(inside)) is not None:
        held.send(signal.SIGKILL)
        held.close()
