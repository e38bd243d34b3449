"""Implements `agent.runtime.runtime`: runs containers with runc or crun under conmon.

State that must outlive the agent is in the bundle's directory: `state.json` (the container's
processes and their boot ID), conmon's exit file, the log. This module keeps only the additional
in-memory state. The engine creates the bundle (`agent.runtime.oci.spec.bundle`) and mounts the
root file system (`agent.runtime.oci.rootfs`). Created by `agent.wiring`.
"""

import asyncio
import shutil
import signal
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, nullcontext
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, Self, override
from weakref import WeakValueDictionary

import msgspec
import structlog

from agent.loops import HOST_ERRORS
from agent.runtime.host_errors import despite_host_errors
from agent.runtime.oci import cgroups, conmon, execution, probes
from agent.runtime.oci.attach import StdioAttachment
from agent.runtime.oci.deadlines import CallTimedOut, call_deadline
from agent.runtime.oci.oci_program import OciProgram, wait_for_exec
from agent.runtime.oci.pidfd import ProcessID, boot_id, hold
from agent.runtime.oci.probe_faults import OwnLimits
from agent.runtime.oci.program_selection import Programs
from agent.runtime.oci.spawner import Spawner
from agent.runtime.oci.tracked_container import TrackedContainer
from agent.runtime.runtime import AdoptedContainer, Bundle, ExecSpec, Exit, Stats
from agent.runtime.start_slots import StartSlots
from agent.task_delays import mount_deadline
from shoal.common.aio.background import TaskOwner
from shoal.common.aio.concurrent import first_error
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import Clock
from shoal.common.host import oci_runtimes
from shoal.common.linux.synced_files import replace_file
from shoal.model.errors import AlreadyExists, ClusterError, Conflict, NotFound, Unavailable

_log = structlog.get_logger(__name__)

_DYING = timedelta(seconds=10)
"""How long a container may take to end after an OOM kill."""

LOST = 255  # Docker's exit code if the real one is unknown
_KILL_SECONDS = 10.0  # seconds after SIGKILL before the OCI program force-deletes it


class OciSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of the runtime.

    Attributes:
        root: for runtime state and temporary files; emptied by a reboot (a tmpfs).
        cgroup_parent: `/shoal/<instance>`; the parent of conmon's cgroup, and usually of the
            containers' cgroups.
        program: the default OCI runtime binary (runc or crun).
        copies: if set, runc and crun run from copies in this directory (`program_copy`).
        concurrency: how many containers or execs are created at once; more would only wait for
            the CPU.
    """

    root: Path
    cgroup_parent: str
    program: str = oci_runtimes.RUNC
    copies: Path | None = None
    conmon: str = "conmon"
    concurrency: int = 4


class _State(msgspec.Struct, frozen=True, kw_only=True):
    """The content of `state.json`: enough to find the container's processes after a restart."""

    boot: str
    init: ProcessID
    conmon: ProcessID


class OciRuntime(TaskOwner):
    """Runs containers with runc or crun; `async with` runs its background tasks."""

    def __init__(self, settings: OciSettings, clock: Clock) -> None:
        super().__init__()
        self._settings = settings
        self._clock = clock
        self._programs = Programs(settings.root, settings.program, settings.copies)
        self._probe_files = settings.root / "probes"
        self._conmon = shutil.which(settings.conmon) or settings.conmon
        self._hierarchies = cgroups.detect()
        self._spawner = Spawner(self._hierarchies, f"{settings.cgroup_parent}/conmon")
        self._containers: dict[str, TrackedContainer] = {}
        self._incomplete: dict[str, TrackedContainer] = {}  # `delete` removes their leftovers
        self._creation_slots = WeakValueDictionary[tuple[str, ...], StartSlots]()
        self._exec_slots = StartSlots(settings.concurrency)

    @override
    async def __aenter__(self) -> Self:
        self._programs.prepare()
        # Those that a crash has left hold containers' secret variables.
        shutil.rmtree(self._probe_files, ignore_errors=True)
        return await super().__aenter__()

    @override
    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Stop watching the containers; they keep running."""
        await super().__aexit__(kind, error, trace)
        for container in self._containers.values():
            container.close()
        self._containers.clear()
        self._spawner.close()

    def containers(self) -> tuple[str, ...]:
        """Return the ids of all containers that were created or adopted, and not deleted."""
        return tuple(self._containers)

    async def create(self, bundle: Bundle) -> int:
        if bundle.id in self._containers:
            raise AlreadyExists(f"container {bundle.id} is already created")
        program = self._programs.choose(bundle.runtime)
        container = self._containers[bundle.id] = TrackedContainer(bundle, program)
        creation = self._group.create_task(
            self._create_or_error(bundle, container), name="create"
        )
        try:
            result = await asyncio.shield(creation)
        except asyncio.CancelledError:
            self._group.create_task(self._undo_create(creation, bundle.id), name="undo create")
            raise
        if isinstance(result, Exception):
            raise result
        return result

    async def start(self, container: str) -> datetime:
        tracked = self._get(container)
        async with tracked.deadline("start", tracked.pids):
            with first_error():
                return await self._start(tracked)

    async def _start(self, tracked: TrackedContainer) -> datetime:
        container = tracked.id
        if tracked.stdio.is_connected and tracked.conmon is not None:
            await conmon.wait_until_accepted(tracked.directory, tracked.conmon)
        if tracked.started or tracked.init is None or tracked.init.ended:
            raise Conflict(f"container {container} is not waiting to be started")
        started = self._clock.now()  # before the container does anything
        async with mount_deadline(tracked.remote_mounts), asyncio.TaskGroup() as group:
            # If the init dies before it is released, `start` would wait forever.
            guard = group.create_task(tracked.init.wait())
            released = asyncio.Event()
            starting = group.create_task(tracked.program.start(container, released))
            await asyncio.wait((guard, starting), return_when=asyncio.FIRST_COMPLETED)
            guard.cancel()
            # otherwise it ran and exited quickly
            if not starting.done() and not released.is_set():
                starting.cancel()
        if starting.cancelled():
            raise Conflict(f"container {container} exited before it was started")
        tracked.started = True
        await wait_for_exec(tracked.init.identity.pid, tracked.program.init)
        return started

    async def kill(self, container: str, signal: int) -> None:
        tracked = self._running(container)
        if tracked.init is None or not tracked.init.send(signal):
            raise Conflict(f"container {container} is not running")
        if signal == _KILL:
            # A paused process dies only when it is resumed.
            cgroups.resume(self._hierarchies, tracked.cgroup)

    async def wait(self, container: str) -> Exit:
        tracked = self._get(container)
        await tracked.ended.wait()
        assert tracked.exit is not None  # noqa: S101 - set together with the event
        return tracked.exit

    async def delete(self, container: str) -> None:
        tracked = self._containers.get(container)
        if tracked is None:
            if container in self._incomplete:
                await self._remove_incomplete(self._incomplete[container])
            elif (program := self._programs.owner(container)) is not None:
                await program.delete(container)
            return
        await self._kill_and_wait(tracked)
        gone = await asyncio.to_thread(cgroups.remove, self._hierarchies, tracked.cgroup)
        if gone:
            tracked.program.remove_state(container)
        else:
            await self._force_delete(tracked)
        conmon.remove_leftovers(tracked.directory, "exec")
        tracked.close()
        self._containers.pop(container, None)

    async def adopt(self, bundle: Bundle) -> AdoptedContainer | None:
        if bundle.id in self._containers:
            raise AlreadyExists(f"container {bundle.id} is already known")
        owner = self._programs.owner(bundle.id)
        tracked = TrackedContainer(bundle, owner or self._programs.choose(bundle.runtime))
        try:
            data = await asyncio.to_thread((bundle.directory / conmon.STATE).read_bytes)
            state = msgspec.json.decode(data, type=_State)
        except FileNotFoundError, msgspec.DecodeError:
            await self._remove_incomplete(tracked)
            return None
        try:
            async with tracked.deadline("adoption"):
                if state.boot == boot_id():
                    tracked.init = await hold(state.init)
                    tracked.conmon = await hold(state.conmon)
            tracked.started = not tracked.program.awaits_start(bundle.id)
            is_paused = tracked.init is not None and self._paused(tracked)
            if tracked.conmon is None and tracked.init is None:
                await self._record_exit(tracked)
            else:
                self._watch(tracked)
        except BaseException:
            tracked.close()
            raise
        self._containers[bundle.id] = tracked
        alive = tracked.init is not None and not tracked.init.ended
        return AdoptedContainer(
            pid=state.init.pid if alive else 0,
            running=alive and tracked.started,
            paused=alive and is_paused,
            exit=tracked.exit if tracked.exit or alive else await self.wait(bundle.id),
        )

    def has_lost_monitor(self, container: str) -> bool:
        tracked = self._containers.get(container)
        if tracked is None or not tracked.started or tracked.init is None or tracked.init.ended:
            return False
        return tracked.conmon is None or tracked.conmon.ended

    def last_exit(self, bundle: Bundle) -> Exit | None:
        return conmon.read_exit(bundle.directory, bundle.id, oom_killed=False)

    async def pause(self, container: str) -> None:
        tracked = self._running(container)
        if self._paused(tracked):
            raise Conflict(f"container {container} is already paused")
        try:
            await tracked.program.pause(container)
        except CallTimedOut:  # it must not stay frozen while it counts as running
            cgroups.resume(self._hierarchies, tracked.cgroup)
            raise

    async def resume(self, container: str) -> None:
        tracked = self._running(container)
        if not self._paused(tracked):
            raise Conflict(f"Container {container} is not paused")
        cgroups.resume(self._hierarchies, tracked.cgroup)

    async def resize(self, container: str, height: int, width: int) -> None:
        conmon.resize(self._get(container).directory, height, width)

    async def attach(self, container: str) -> StdioAttachment:
        return self._get(container).stdio.attach()

    async def exec(self, container: str, spec: ExecSpec) -> execution.AttachedExec:
        tracked = self._running(container)
        directory = tracked.directory / "exec" / spec.id
        tracked.program.check_installed(container)
        # A hung exec must not block the next one, which may be there to debug it.
        slot = nullcontext() if tracked.remote_mounts else self._exec_slots.take()
        try:
            async with mount_deadline(tracked.remote_mounts), slot, tracked.deadline("exec"):
                await asyncio.to_thread(conmon.prepare, directory)
                process = await self._exec_process(tracked, spec.process)
                (directory / conmon.PROCESS).write_bytes(msgspec.json.encode(process))
                program = tracked.program
                words = conmon.exec_arguments(self._conmon, program, container, spec, directory)
                started = await conmon.spawn(self._spawner, words, directory, attach=True)
                async with tracked.deadline("exec", partial(started.pids, directory)):
                    running = await execution.start_exec(started, directory, spec, program)
        except BaseException:
            await conmon.abort_start(directory, spec.id)
            shutil.rmtree(directory, ignore_errors=True)
            raise
        self._start_task(running.watch(started, self._clock), "exec")
        return running

    async def adopt_exec(self, container: str, identity: str) -> execution.AdoptedExec | None:
        directory = self._get(container).directory / "exec" / identity
        found = execution.adopt(directory, container, identity)
        if found is not None:
            self._start_task(found.watch(self._clock), "exec")
        return found

    async def probe(
        self, container: str, process: Mapping[str, Any], timeout: float
    ) -> tuple[int, bytes]:
        tracked = self._running(container)
        process = await self._exec_process(tracked, process)
        limits = OwnLimits(self._hierarchies, tracked.cgroup, self._clock)
        probed = probes.Probed(
            container,
            tracked.program,
            limits,
            bool(tracked.remote_mounts),
            tracked.killed_probes,
            self._clock,
        )
        return await probes.probe(probed, process, timeout, self._probe_files)

    @asynccontextmanager
    async def piped(
        self, container: str, process: Mapping[str, Any]
    ) -> AsyncIterator[asyncio.subprocess.Process]:
        tracked = self._running(container)
        tracked.program.check_installed(container)
        process = await self._exec_process(tracked, process)
        async with probes.piped(
            tracked.program, container, process, self._probe_files
        ) as child:
            yield child

    async def stats(self, container: str) -> Stats:
        tracked = self._running(container)
        return await asyncio.to_thread(
            cgroups.read_stats, self._hierarchies, tracked.cgroup, self._clock
        )

    def oom_kills(self, container: str) -> int:
        if (tracked := self._containers.get(container)) is None:
            return 0
        count = cgroups.oom_kills(self._hierarchies, tracked.cgroup)
        if count and (tracked.oom_kills is None or tracked.oom_kills[0] != count):
            tracked.oom_kills = count, self._clock.now()
        return count

    async def pids(self, container: str) -> tuple[int, ...]:
        tracked = self._running(container)
        return await asyncio.to_thread(cgroups.processes, self._hierarchies, tracked.cgroup)

    async def update(self, container: str, resources: Mapping[str, Any]) -> None:
        await self._running(container).program.update(container, resources)

    async def _create_or_error(
        self, bundle: Bundle, tracked: TrackedContainer
    ) -> int | Exception:
        """Create the container. Errors are returned: raising would cancel all other tasks."""
        try:
            return await self._create(bundle, tracked)
        except Exception as error:  # noqa: BLE001 - raised again by `create`
            return error

    async def _create(self, bundle: Bundle, tracked: TrackedContainer) -> int:
        try:
            slot = self._slots(tracked).take()
            async with mount_deadline(tracked.remote_mounts), slot, tracked.deadline("create"):
                if bundle.id in self._incomplete:
                    await self._remove_incomplete(self._incomplete[bundle.id])
                self._programs.remove_state(bundle.id)
                await asyncio.to_thread(_write_bundle, bundle, tracked.program)
                arguments = conmon.container_arguments(self._conmon, tracked.program, bundle)
                started = await conmon.spawn(
                    self._spawner, arguments, bundle.directory, attach=False
                )
                async with tracked.deadline("create", partial(started.pids, bundle.directory)):
                    pid = await self._wait_until_created(
                        started, tracked.program, bundle.spec["process"]
                    )
                tracked.init = await hold(pid)
                tracked.conmon = await hold(conmon.read_pid(bundle.directory))
            _write_state(tracked)
            self._watch(tracked)
        except BaseException:
            try:
                async with mount_deadline(tracked.remote_mounts):
                    await self._remove_incomplete(tracked)
            finally:
                tracked.close()
                self._containers.pop(bundle.id, None)
            raise
        return pid

    def _slots(self, tracked: TrackedContainer) -> StartSlots:
        """Return the creation slots for containers with the same remote mounts."""
        fresh = StartSlots(self._settings.concurrency)
        return self._creation_slots.setdefault(tracked.remote_mounts, fresh)

    async def _undo_create(
        self, creation: asyncio.Task[int | Exception], container: str
    ) -> None:
        await creation
        try:
            await self.delete(container)
        except (ClusterError, *HOST_ERRORS) as error:  # the next `delete` goes on with it
            _log.warning("creation not undone", container=container, reason=str(error))

    async def _exec_process(
        self, tracked: TrackedContainer, process: Mapping[str, Any]
    ) -> Mapping[str, Any]:
        if not tracked.program.adapts_exec(process):
            return process
        root = Path(f"/proc/{tracked.init.identity.pid if tracked.init else 0}/root")
        if tracked.remote_mounts:  # the command lookup must not touch them
            root = tracked.root
        return await asyncio.to_thread(tracked.program.exec_process, process, root)

    async def _wait_until_created(
        self, started: conmon.Conmon, program: OciProgram, process: Mapping[str, Any]
    ) -> int:
        """Let conmon create the container; return the pid of its init."""
        try:
            started.proceed()
            await started.reap()
            message = await started.sync.message()
        finally:
            started.close()
        if message is None or message.data < 0:
            why = message.message if message else "conmon exited without a message"
            raise program.create_failure(why, process)
        return message.data

    def _watch(self, tracked: TrackedContainer) -> None:
        what = f"wait for container {tracked.id}"
        waiting = despite_host_errors(what, partial(self._wait_for_end, tracked))
        self._start_task(waiting, "container")

    async def _wait_for_end(self, tracked: TrackedContainer) -> None:
        if tracked.init is not None:
            await tracked.init.wait()
        tracked.stdio.process_exited()
        if not tracked.has_pid_namespace:
            # Without a PID namespace other processes survive the init, and keep the log open.
            await asyncio.to_thread(cgroups.kill_all, self._hierarchies, tracked.cgroup)
        if tracked.conmon is not None:
            try:
                async with call_deadline(f"conmon of container {tracked.id}", tracked.pids):
                    await tracked.conmon.wait()
            except CallTimedOut as error:
                _log.warning("killing a hung conmon", reason=str(error))
                tracked.conmon.send(_KILL)
        await self._record_exit(tracked)

    async def _record_exit(self, tracked: TrackedContainer) -> None:
        count = cgroups.oom_kills(self._hierarchies, tracked.cgroup)
        oom = count > 0 or (tracked.directory / conmon.OOM).exists()
        tracked.exit = conmon.read_exit(tracked.directory, tracked.id, oom_killed=oom)
        if tracked.exit is None:
            _log.warning("exit code of the container is lost", container=tracked.id)
            tracked.exit = Exit(
                code=LOST, finished_at=self._clock.now(), oom_killed=oom, lost=True
            )
        if (seen := tracked.oom_kills) and seen[0] == count:
            survived = tracked.exit.finished_at - seen[1] > _DYING
            tracked.exit = msgspec.structs.replace(tracked.exit, survived_oom=survived)
        tracked.ended.set()

    async def _kill_and_wait(self, tracked: TrackedContainer) -> None:
        """Kill the container and wait until its exit is recorded."""
        if tracked.ended.is_set():
            return
        if tracked.init is not None:
            tracked.init.send(_KILL)
            cgroups.resume(self._hierarchies, tracked.cgroup)
        if not await wait_for_event(tracked.ended, _KILL_SECONDS):
            _log.warning("container did not exit; forcing it", container=tracked.id)
            await self._force_delete(tracked)
            if tracked.conmon is not None:
                tracked.conmon.send(_KILL)
            async with call_deadline(f"killing container {tracked.id}", tracked.pids):
                await tracked.ended.wait()

    async def _force_delete(self, tracked: TrackedContainer) -> None:
        """Force-remove a container: with runc or crun if that works, else by its cgroup."""
        if tracked.program.path and tracked.program.last_started(tracked.id):
            try:
                await tracked.program.delete(tracked.id)
            except ClusterError as error:
                _log.warning("deleting by cgroup", container=tracked.id, reason=str(error))
        remove = partial(cgroups.kill_and_remove, self._hierarchies, tracked.cgroup)
        if tracked.cgroup and not await asyncio.to_thread(remove):
            raise Unavailable(
                f"cannot remove cgroup {tracked.cgroup}: check whether its processes wait for a"
                " disk or a file server"
            )
        tracked.program.remove_state(tracked.id)

    async def _remove_incomplete(self, tracked: TrackedContainer) -> None:
        """Remove a container whose creation was interrupted: conmon, init, state and cgroup."""
        self._incomplete[tracked.id] = tracked
        await conmon.abort_start(tracked.directory, tracked.id)
        try:
            await self._force_delete(tracked)
        except Unavailable as error:
            if not tracked.remote_mounts:
                raise
            # Its command never ran, and only the unmount may release the killed process.
            _log.warning("process hangs in a mount", container=tracked.id, reason=str(error))
        self._incomplete.pop(tracked.id, None)

    def _paused(self, tracked: TrackedContainer) -> bool:
        return cgroups.is_paused(self._hierarchies, tracked.cgroup)

    def _get(self, container: str) -> TrackedContainer:
        if container not in self._containers:
            raise NotFound(f"No such container: {container}")
        return self._containers[container]

    def _running(self, container: str) -> TrackedContainer:
        tracked = self._get(container)
        if not tracked.started or tracked.init is None or tracked.init.ended:
            raise Conflict(f"container {container} is not running")
        return tracked


_KILL = int(signal.SIGKILL)


def _write_bundle(bundle: Bundle, program: OciProgram) -> None:
    conmon.prepare(bundle.directory)
    config = bundle.directory / conmon.CONFIG
    config.write_bytes(msgspec.json.encode(program.container_config(bundle.spec)))
    config.chmod(0o600)


def _write_state(tracked: TrackedContainer) -> None:
    if tracked.init is None or tracked.conmon is None:
        raise tracked.program.create_failure(
            "the container exited while it was being created", {}
        )
    state = _State(boot=boot_id(), init=tracked.init.identity, conmon=tracked.conmon.identity)
    replace_file(tracked.directory / conmon.STATE, msgspec.json.encode(state), sync="none")
