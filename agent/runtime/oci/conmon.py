"""Starts conmon and controls it through its pipes, its `ctl` fifo and its files.

conmon holds the stdio of one container or exec, writes its log, and keeps its exit code while
no agent runs. It starts in its own session and cgroup, waits for a byte on the start pipe
before it does anything, and reports on the sync pipe. Called by `runtime` and `execution`.
"""

import asyncio
import contextlib
import errno
import fcntl
import os
import shutil
import signal
import termios
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import msgspec

from agent.runtime.oci.deadlines import call_deadline
from agent.runtime.oci.oci_program import ENVIRONMENT, OciProgram
from agent.runtime.oci.pidfd import (
    Process,
    hold,
    identify,
    kill_child,
    kill_descendants,
    open_process,
)
from agent.runtime.oci.spawner import Command, Spawner
from agent.runtime.runtime import Bundle, ExecSpec, Exit
from shoal.model.errors import Conflict, Internal

LOG = "log"
EXITS = "exits"
ATTACH = "attach"
OOM = "oom"
PID = "pid"
CONMON_PID = "conmon.pid"
CONFIG = "config.json"
ERRORS = "conmon.err"
RUNTIME_LOG = "runtime.log"
PROCESS = "process.json"
STATE = "state.json"
LEFTOVERS = (ATTACH, "ctl", "winsz", OOM, PID, CONMON_PID, STATE, ERRORS)

_SYNC, _START, _ATTACH = 3, 4, 5
_POLL_SECONDS = 0.002
_REAP_SECONDS = 1.0
_KILL_SECONDS = 10
# File times are those of the kernel's last timer tick, so up to one tick too early. Without a
# correction a short run would end before it began.
_CLOCK_REALTIME_COARSE = 5  # Python does not define it
_TICK = timedelta(seconds=time.clock_getres(_CLOCK_REALTIME_COARSE))


class Message(msgspec.Struct, frozen=True):
    """A message from conmon: a pid or exit code, or -1 and the error."""

    data: int
    message: str = ""


class Pipe:
    """The reading end of a pipe on which conmon writes lines of JSON."""

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._loop = asyncio.get_running_loop()
        self._ready = asyncio.Event()
        self._buffer = b""
        os.set_blocking(fd, False)
        self._loop.add_reader(fd, self._ready.set)

    async def message(self) -> Message | None:
        """Return the next message; None once conmon has closed the pipe."""
        while b"\n" not in self._buffer:
            try:
                data = os.read(self._fd, 65536)
            except BlockingIOError:
                self._ready.clear()
                await self._ready.wait()
                continue
            if not data:
                line, self._buffer = self._buffer, b""
                return _message(line)
            self._buffer += data
        line, _, self._buffer = self._buffer.partition(b"\n")
        return _message(line)

    def close(self) -> None:
        if self._fd >= 0:
            self._loop.remove_reader(self._fd)
            os.close(self._fd)
            self._fd = -1


class Conmon:
    """A newly started conmon that has not created its process yet."""

    def __init__(self, pid: int, start: int, sync: Pipe, attach: Pipe | None) -> None:
        self._parent: int | None = pid
        self._start = start
        self.sync = sync
        self.attach = attach

    def proceed(self) -> None:
        """Unblock conmon, which waits at startup and again with `--exec-attach`."""
        os.write(self._start, b"\0")

    async def reap(self) -> None:
        """Reap conmon's parent process, which exits once conmon has daemonized."""
        if self._parent is not None and (parent := await hold(self._parent)) is not None:
            try:
                await parent.wait()
            finally:
                parent.close()
                if parent.ended:
                    self._parent = None
        self._parent = None

    def pids(self, directory: Path) -> list[int]:
        """Return conmon's processes: its parent until that is reaped, and the daemon."""
        return [pid for pid in (self._parent, read_pid(directory)) if pid]

    def close(self) -> None:
        """Close the pipes; conmon keeps running if it has daemonized. Idempotent."""
        if self._parent is not None:
            kill_child(self._parent)
            self._parent = None
        self.sync.close()
        if self.attach is not None:
            self.attach.close()
        if self._start >= 0:
            os.close(self._start)
            self._start = -1


async def spawn(
    spawner: Spawner, arguments: list[str], directory: Path, *, attach: bool
) -> Conmon:
    """Start conmon in `directory`; it waits for `Conmon.proceed` before its first step.

    `directory` becomes its working directory, because conmon writes its file `oom` there.
    """
    (sync_in, sync_out), (start_in, start_out), *more = _open_pipes(3 if attach else 2)
    attach_in = -1
    ours = [sync_in, start_out]
    pipes = [(sync_out, _SYNC), (start_in, _START)]
    environment = {**ENVIRONMENT, "_OCI_SYNCPIPE": str(_SYNC), "_OCI_STARTPIPE": str(_START)}
    if attach:
        attach_in, attach_out = more[0]
        ours.append(attach_in)
        pipes.append((attach_out, _ATTACH))
        environment["_OCI_ATTACHPIPE"] = str(_ATTACH)
    command = Command(
        arguments=arguments,
        environment=environment,
        directory=directory,
        stderr=str(directory / ERRORS),
        pipes=pipes,
    )
    try:
        pid = await spawner.spawn(command)
    except BaseException as error:
        for fd in ours:
            os.close(fd)
        if isinstance(error, OSError):
            raise Internal(f"cannot start conmon: {error.strerror}") from error
        raise
    return Conmon(pid, start_out, Pipe(sync_in), Pipe(attach_in) if attach else None)


def _open_pipes(count: int) -> list[tuple[int, int]]:
    """Open all the pipes or none."""
    pipes: list[tuple[int, int]] = []
    with contextlib.ExitStack() as opened:
        for _ in range(count):
            pipes.append(os.pipe2(os.O_CLOEXEC))
            for fd in pipes[-1]:
                opened.callback(os.close, fd)
        opened.pop_all()
    return pipes


def container_arguments(program: str, runtime: OciProgram, bundle: Bundle) -> list[str]:
    """Return conmon's command line for a container; all paths are in the bundle's directory."""
    directory = bundle.directory
    arguments = _common(program, runtime, bundle.id, bundle.id, directory)
    log = f"k8s-file:{bundle.logs / LOG}" if bundle.log_kept else "none"
    # No --log-size-max: conmon counts every byte it ever wrote, then truncates the log.
    arguments += ["-n", bundle.id, "-l", log, "--no-sync-log"]
    if bundle.terminal:
        arguments.append("-t")
    if bundle.stdin:
        arguments.append("-i")
        if not bundle.stdin_once:
            # With this option the process never sees the end of its stdin.
            arguments.append("--leave-stdin-open")
    return arguments


def exec_arguments(
    program: str, runtime: OciProgram, container: str, spec: ExecSpec, directory: Path
) -> list[str]:
    """Return conmon's command line for an exec.

    Each exec needs its own directory, because conmon names its exit file after the container.
    """
    arguments = _common(program, runtime, container, spec.id, directory)
    arguments += ["--runtime-arg", "--log", "--runtime-arg", str(directory / RUNTIME_LOG)]
    arguments += [
        "-e",
        "--exec-attach",
        "--exec-process-spec",
        str(directory / PROCESS),
        "-l",
        "none",
    ]
    return [*arguments, *(["-t"] if spec.terminal else []), *(["-i"] if spec.stdin else [])]


def _common(
    program: str, runtime: OciProgram, container: str, unit: str, directory: Path
) -> list[str]:
    return [
        *(program, "--api-version", "1", "-c", container, "-u", unit, "-r", runtime.path),
        *("-b", str(directory), "-p", str(directory / PID), "-P", str(directory / CONMON_PID)),
        *("--exit-dir", str(directory / EXITS), "--full-attach", "--log-level", "error"),
        *("--runtime-arg", "--root", "--runtime-arg", str(runtime.root)),
    ]


def prepare(directory: Path) -> None:
    """Create the directory, without files from an earlier run of the same container."""
    directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    remove_leftovers(directory, EXITS)
    (directory / EXITS).mkdir()


def remove_leftovers(directory: Path, subdirectory: str) -> None:
    """Remove the files of conmon's last run, and a subdirectory."""
    with contextlib.suppress(FileNotFoundError):
        for name in os.listdir(directory):
            if name in LEFTOVERS:
                (directory / name).unlink(missing_ok=True)
            elif name == subdirectory:
                shutil.rmtree(directory / name, ignore_errors=True)


def read_pid(directory: Path) -> int:
    """Return the pid from conmon's pid file, or 0 if there is none."""
    try:
        return int((directory / CONMON_PID).read_text())
    except FileNotFoundError, ValueError:
        return 0


def find(directory: Path, unit: str) -> Process | None:
    """Return the conmon running in `directory` for container or exec id `unit`."""
    pid = read_pid(directory)
    identity = identify(pid) if pid else None
    try:
        if identity is None or unit.encode() not in Path(f"/proc/{pid}/cmdline").read_bytes():
            return None
    except FileNotFoundError, ProcessLookupError:
        return None  # the process has just exited
    return open_process(identity)


async def abort_start(directory: Path, unit: str) -> None:
    """Kill a conmon with its runc or crun, so that a hung start cannot resume later."""
    if (process := find(directory, unit)) is None:
        return
    with contextlib.closing(process):
        if kill_descendants(process.pid):
            with contextlib.suppress(TimeoutError):  # conmon reaps them, unless it hangs too
                async with asyncio.timeout(_REAP_SECONDS):
                    await process.wait()
        process.send(signal.SIGKILL)
        async with call_deadline(f"killing the conmon of {unit}", seconds=_KILL_SECONDS):
            await process.wait()


def read_exit(directory: Path, container: str, *, oom_killed: bool) -> Exit | None:
    """Return the exit that conmon recorded, or None."""
    file = directory / EXITS / container
    try:
        code = int(file.read_text())
        ended = written_at(file)
    except FileNotFoundError, ValueError:
        return None
    return Exit(code=code, finished_at=ended, oom_killed=oom_killed)


def written_at(file: Path) -> datetime:
    """Return the latest time at which a file may have been written."""
    return datetime.fromtimestamp(file.stat().st_mtime, UTC) + _TICK


def control(directory: Path, command: str) -> None:
    """Write to conmon's `ctl` fifo; raises `Conflict` if no conmon reads it."""
    with _control_fifo(directory) as fd:
        os.write(fd, f"{command}\n".encode())


async def wait_until_accepted(directory: Path, process: Process) -> None:
    """Wait until conmon has seen the connections made to its attach socket, or has exited.

    conmon does not acknowledge them. It reads an empty command in the same event loop, though.
    """
    with contextlib.suppress(Conflict), _control_fifo(directory) as fd:
        os.write(fd, b"\n")
        while any(fcntl.ioctl(fd, termios.FIONREAD, bytes(4))) and not process.ended:  # noqa: ASYNC110 - a pipe has no event for being empty
            await asyncio.sleep(_POLL_SECONDS)


@contextlib.contextmanager
def _control_fifo(directory: Path) -> Iterator[int]:
    try:
        fd = os.open(directory / "ctl", os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError as error:
        if error.errno in {errno.ENXIO, errno.ENOENT}:
            raise Conflict(f"{directory.name} is not running") from error
        raise Internal(f"{directory.name} cannot be controlled: {error.strerror}") from error
    try:
        yield fd
    except BrokenPipeError as error:
        raise Conflict(f"{directory.name} is not running") from error
    finally:
        os.close(fd)


def resize(directory: Path, height: int, width: int) -> None:
    """Set the size of the terminal."""
    control(directory, f"1 {height} {width}")


def _message(line: bytes) -> Message | None:
    return msgspec.json.decode(line, type=Message) if line.strip() else None
