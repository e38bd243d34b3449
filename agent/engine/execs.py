"""`docker exec`: additional processes in running containers.

A running exec has a file next to the container's bundle, from which a restarted agent restores
it. The client's connection closes with the agent, but the process keeps running.
"""

import asyncio
import contextlib
import os
import signal
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import structlog

from agent.engine.bundle_preparation import BundlePreparer
from agent.engine.container import Container
from agent.engine.events import EventBus
from agent.loops import HOST_ERRORS
from agent.runtime.oci.spec.process_spec import ExecRequest
from agent.runtime.runtime import Attachment, ExecProcess, ExecSpec, Runtime
from agent.runtime.task_controller import RuntimeFailure
from shoal.common.aio.background import TaskOwner
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import monotonic
from shoal.common.engine_http.error_responses import disk_full_error
from shoal.common.linux.listings import matching
from shoal.common.random_values import new_hex_id
from shoal.model.errors import ClusterError, Conflict, Internal, InvalidArgument, NotFound

_DIRECTORY = "execs"
_START_SECONDS = 10.0
_ENDED_KEPT = 64  # finished execs kept per container
_UNSTARTED_KEPT = 1000  # the same for execs whose clients have not started them

_log = structlog.get_logger(__name__)


class ExecCreate(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The body of `POST /containers/x/exec`."""

    attach_stdin: bool = False
    attach_stdout: bool = False
    attach_stderr: bool = False
    detach_keys: str = ""
    tty: bool = False
    env: tuple[str, ...] = ()
    cmd: tuple[str, ...] = ()
    privileged: bool = False
    user: str = ""
    working_dir: str = ""
    console_size: tuple[int, int] | None = None


class Exec:
    """One exec.

    Attributes:
        run_started_at: start time of the container run that it belongs to.
        start_finished: set when the process runs or has failed to start.
        exit_code: None until the process has exited or failed to start.
        ended_at: when `exit_code` was set, on the event loop's clock.
    """

    def __init__(self, exec_id: str, container: Container, requested: ExecCreate) -> None:
        self.id = exec_id
        self.container = container
        self.run_started_at = container.state.started_at
        self.requested = requested
        self.process: ExecProcess | None = None
        self.started = False
        self.start_finished = asyncio.Event()
        self.exit_code: int | None = None
        self.ended_at = 0.0
        self.pid = 0

    def end(self, exit_code: int) -> None:
        """Record the exit; later calls have no effect."""
        if self.exit_code is None:
            self.exit_code, self.ended_at = exit_code, monotonic()

    def to_wire(self) -> dict[str, object]:
        """Return Docker's JSON."""
        requested = self.requested
        return {
            "ID": self.id,
            "Running": self.process is not None and self.exit_code is None,
            "ExitCode": self.exit_code,
            "ProcessConfig": {
                "tty": requested.tty,
                "entrypoint": requested.cmd[0],
                "arguments": list(requested.cmd[1:]),
                "privileged": requested.privileged,
                **({"user": requested.user} if requested.user else {}),
            },
            "OpenStdin": requested.attach_stdin,
            "OpenStderr": requested.attach_stderr,
            "OpenStdout": requested.attach_stdout,
            "CanRemove": self.exit_code is not None,
            "ContainerID": self.container.id,
            "DetachKeys": requested.detach_keys,
            "Pid": self.pid,
        }


class Execs(TaskOwner):
    """The execs of all containers on this host; an async context manager."""

    def __init__(
        self,
        runtime: Runtime,
        preparer: BundlePreparer,
        events: EventBus,
    ) -> None:
        super().__init__()
        self._runtime = runtime
        self._preparer = preparer
        self._events = events
        self._execs: dict[str, Exec] = {}

    async def create(
        self, container: Container, requested: ExecCreate, shown_name: str = ""
    ) -> str:
        """Create an exec in a running or starting container; return its id."""
        if not container.state.running:
            async with container.lock:  # wait for a start in progress
                pass
        if container.state.status == "paused":
            raise _paused(shown_name or container.id)
        if container.state.status != "running":
            raise Conflict(f"container {container.id} is not running")
        if not requested.cmd:
            raise InvalidArgument("No exec command specified", field="Cmd")
        if requested.user:  # reports an unknown user now, not only at the start
            request = ExecRequest(args=requested.cmd)
            await self._preparer.exec_process(container, request, requested.user)
        self._drop_old(container)
        exec_id = new_hex_id()
        self._execs[exec_id] = Exec(exec_id, container, requested)
        container.execs.add(exec_id)
        self._publish(self._execs[exec_id], "exec_create: " + " ".join(requested.cmd))
        return exec_id

    def open_exec_ids(self, container: Container) -> tuple[str, ...]:
        """Return the ids of a container's unfinished execs."""
        return tuple(
            instance.id for instance in self._of(container) if instance.exit_code is None
        )

    def count_running(self, container: Container) -> int:
        """Return how many of a container's execs have started and not exited."""
        return sum(one.started and one.exit_code is None for one in self._of(container))

    def _of(self, container: Container) -> list[Exec]:
        ids = sorted(container.execs)
        return [self._execs[exec_id] for exec_id in ids if exec_id in self._execs]

    def get(self, exec_id: str) -> Exec:
        found = self._execs.get(exec_id)
        if found is None or found.container.removed:
            raise NotFound(f"No such exec instance: {exec_id}")
        return found

    async def start(self, instance: Exec, size: tuple[int, int] | None = None) -> Attachment:
        """Start the exec's process; return the connection to its stdio.

        Raises:
            ClusterError: it cannot start. `exit_code` is then 126 or 127, as in Docker.
        """
        self.check_startable(instance)
        instance.started = True
        requested = instance.requested
        request = ExecRequest(
            args=requested.cmd,
            env=requested.env,
            working_dir=requested.working_dir,
            terminal=requested.tty,
            privileged=requested.privileged,
            terminal_size=size or requested.console_size or (0, 0),
        )
        try:
            oci_process = await self._preparer.exec_process(
                instance.container, request, requested.user
            )
            spec = ExecSpec(
                id=instance.id,
                process=oci_process,
                terminal=requested.tty,
                stdin=requested.attach_stdin,
            )
            process = await self._runtime.exec(instance.container.id, spec)
        except ClusterError as error:
            code = error.exit_code if isinstance(error, RuntimeFailure) else None
            instance.end(code or 126)
            instance.start_finished.set()
            if isinstance(error, RuntimeFailure):
                raise InvalidArgument(str(error)) from error
            raise
        except HOST_ERRORS as error:
            instance.end(126)
            instance.start_finished.set()
            failure = Internal(f"the host could not start exec {instance.id}: {error}")
            raise disk_full_error(error) or failure from error
        _save(instance)
        self._follow_in_background(instance, process)
        self._publish(instance, "exec_start: " + " ".join(requested.cmd))
        return process.attachment

    @contextlib.asynccontextmanager
    async def piped(
        self, container: Container, command: tuple[str, ...], env: tuple[str, ...]
    ) -> AsyncIterator[asyncio.subprocess.Process]:
        """Run a command of Shoal's own as the container's user; see `Runtime.piped`."""
        if container.state.status == "paused":
            raise _paused(container.record.name)
        request = ExecRequest(args=command, env=env)
        process = await self._preparer.exec_process(container, request, "")
        async with self._runtime.piped(container.id, process) as child:
            yield child

    def _follow_in_background(self, instance: Exec, process: ExecProcess) -> None:
        instance.process, instance.pid = process, process.pid
        instance.start_finished.set()
        self._start_task(self._follow(instance, process), f"exec {instance.id}")

    async def adopt(self, container: Container) -> None:
        """Restore the execs that a previous agent started in a running container."""
        for record in sorted(matching(container.bundle / _DIRECTORY, "*")):
            if record.name in self._execs:  # the adoption is being retried
                continue
            try:
                requested = msgspec.json.decode(record.read_bytes(), type=ExecCreate)
            except msgspec.DecodeError:
                continue  # incomplete: the agent died before responding to the client
            process = await self._runtime.adopt_exec(container.id, record.name)
            if process is None:
                record.unlink()
                continue
            instance = self._execs[record.name] = Exec(record.name, container, requested)
            instance.started = True
            container.execs.add(instance.id)
            self._follow_in_background(instance, process)

    def check_startable(self, instance: Exec) -> None:
        """Refuse to start an exec twice, or in a later run of the container.

        Raises:
            NotFound: the container has exited since the exec was created.
            Conflict: the exec was already started, or the container is paused.
        """
        if instance.started:
            raise Conflict(f"Error: Exec command {instance.id} is already running")
        state = instance.container.state
        if not state.running or state.started_at != instance.run_started_at:
            raise NotFound(
                f"No such exec instance: {instance.id}: its container has since exited"
            )
        if state.status == "paused":
            raise _paused(instance.container.id)

    async def wait(self, instance: Exec) -> int:
        """Wait for the exec to exit, and return its exit code."""
        if instance.exit_code is None and instance.process is not None:
            instance.end((await instance.process.wait()).code)
        if instance.exit_code is None:
            raise Internal(f"exec {instance.id} was never started")
        return instance.exit_code

    def hang_up(self, instance: Exec) -> None:
        """Send SIGHUP to the process because its terminal was closed."""
        if instance.exit_code is None and instance.pid > 0:
            with contextlib.suppress(ProcessLookupError):
                os.kill(instance.pid, signal.SIGHUP)

    async def resize(self, instance: Exec, height: int, width: int) -> None:
        """Change the size of the exec's terminal.

        Waits for the exec to start, because clients send the size before the process is
        running.

        Raises:
            Conflict: the exec has exited, or was not started in time.
        """
        await wait_for_event(instance.start_finished, _START_SECONDS)
        if instance.process is None or instance.exit_code is not None:
            raise Conflict(f"exec {instance.id} is not running")
        await instance.process.resize(height, width)

    async def _follow(self, instance: Exec, process: ExecProcess) -> None:
        instance.end((await process.wait()).code)
        try:
            _file(instance).unlink(missing_ok=True)
        except OSError as error:  # it goes with the container's bundle
            _log.warning("exec's record not removed", exec=instance.id, reason=str(error))
        self._publish(instance, "exec_die", exitCode=str(instance.exit_code))

    def _drop_old(self, container: Container) -> None:
        ended = [instance for instance in self._of(container) if instance.exit_code is not None]
        ended.sort(key=lambda instance: instance.ended_at)
        own = (instance for instance in self._execs.values() if instance.container is container)
        unstarted = [found for found in own if not found.started and found.exit_code is None]
        for instance in (*ended[:-_ENDED_KEPT], *unstarted[: 1 - _UNSTARTED_KEPT]):
            container.execs.discard(instance.id)
            del self._execs[instance.id]
        gone = [key for key, instance in self._execs.items() if instance.container.removed]
        for key in gone:
            del self._execs[key]

    def _publish(self, instance: Exec, action: str, **attributes: str) -> None:
        about = {**instance.container.event_attributes, "execID": instance.id, **attributes}
        self._events.publish("container", action, instance.container.id, about)


def _save(instance: Exec) -> None:
    """Write a started exec's file. Without it, only a restarted agent misses the exec."""
    record = _file(instance)
    try:
        record.parent.mkdir(mode=0o700, exist_ok=True)
        record.write_bytes(msgspec.json.encode(instance.requested))
    except OSError as error:
        _log.warning("exec not recorded", exec=instance.id, reason=str(error))


def _file(instance: Exec) -> Path:
    return instance.container.bundle / _DIRECTORY / instance.id


def _paused(container: str) -> Conflict:
    return Conflict(f"Container {container} is paused, unpause the container before exec")
