"""Runs the container of one task: the `Controller` that the task manager calls.

A task's container is found by `owner` in its record, which is the task's id. So a restarted
agent adopts a running container. Every call is idempotent. `EngineControllers` creates a
controller for each task of the worker.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from functools import partial

import structlog

from agent.disk.secrets_and_configs import CONFIG_FILE, ProvidedFile, SecretsAndConfigs
from agent.engine.container import Container
from agent.engine.container_update import ContainerUpdate
from agent.engine.creation.container_create import Extras
from agent.engine.engine import Engine
from agent.engine.lifecycle.signal_handling import why_killed
from agent.engine.own_ports import own_ports
from agent.engine.records import Attempt, MountPoint
from agent.engine.tasks import connection_draining, lifecycle_hooks, sidecars, task_volumes
from agent.engine.tasks.crashed_tasks import CrashedTask, is_of_earlier_boot
from agent.engine.tasks.earlier_runs import has_files
from agent.engine.tasks.first_start import FirstStartWatch
from agent.engine.tasks.image_failures import ImageFailures
from agent.engine.tasks.migration_watch import LOOK_SECONDS, MigrationWatch
from agent.engine.tasks.port_wait import PortWait
from agent.engine.tasks.slow_starts import SlowStarts
from agent.engine.tasks.task_assets import add_earlier_assets
from agent.engine.tasks.task_files import TaskFiles
from agent.engine.tasks.task_images import ImagePuller, TaskImages
from agent.engine.tasks.task_seeds import TaskSeeds
from agent.engine.tasks.task_to_container import attachments_of, container_of, with_own_sockets
from agent.network.desired_state import ANY_ADDRESS, GWBRIDGE
from agent.runtime.task_controller import ContainerState, Crashed, OwnerEnded, RuntimeFailure
from agent.task_delays import report_delay
from shoal.model.assignment import AssignedTask, Assignments, RoutedPorts
from shoal.model.errors import ClusterError, InvalidArgument, NotFound, Unavailable
from shoal.model.formats.registry_auth import RegistryAuth, decode_auth
from shoal.model.ids import TaskID
from shoal.model.run_options import PUBLISH
from shoal.model.services.dockerenv import Default
from shoal.model.states import RestartCondition
from shoal.model.stored_causes import Why, parse_cause

_log = structlog.get_logger(__name__)

_RESTARTED = (RestartCondition.ANY, RestartCondition.ON_FAILURE)
_SPARED_SECONDS = 0.5
"""How often an unhealthy task looks whether it is still spared. A later look could act on the
decision of a leader that is gone by then.
"""


class Credentials:
    """Registry credentials of tasks, as the managers sent them; kept in memory only."""

    def __init__(self) -> None:
        self._of: dict[TaskID, str] = {}

    def update(self, assignments: Assignments) -> None:
        """Replace all credentials with those of the current assignments."""
        self._of = {task.id: task.registry_auth for task in assignments.tasks.values()}

    def of(self, task: TaskID) -> RegistryAuth | None:
        """Return the credentials for a task's image, or None if it has none."""
        try:
            return decode_auth(self._of.get(task, ""))
        except InvalidArgument as error:
            raise RuntimeFailure(f"the registry credentials cannot be read: {error}") from error


class EngineControllers:
    """Creates controllers; implements `agent.cluster.tasks.worker.Controllers`."""

    def __init__(
        self,
        engine: Engine,
        images: ImagePuller,
        credentials: Credentials,
        secrets_and_configs: SecretsAndConfigs,
        assignments: Callable[[], Assignments],
        has_manager: Callable[[], bool],
    ) -> None:
        self._assignments = assignments
        self._has_manager = has_manager
        self._slow_starts = SlowStarts()
        self._engine = engine
        self._images = images
        self._credentials = credentials
        self._secrets_and_configs = secrets_and_configs

    def make(self, task: AssignedTask) -> EngineController:
        return EngineController(
            self._engine,
            self._images,
            self._credentials,
            self._secrets_and_configs,
            task,
            assignments=self._assignments,
            slow_starts=self._slow_starts,
            has_manager=self._has_manager,
        )

    def owned(self) -> Iterable[TaskID]:
        return [TaskID(c.record.owner) for c in self._engine.registry if c.record.owner]


class EngineController:
    """Runs one task's container; implements `agent.runtime.task_controller.Controller`."""

    def __init__(  # noqa: PLR0913 - the last three are named
        self,
        engine: Engine,
        images: ImagePuller,
        credentials: Credentials,
        secrets_and_configs: SecretsAndConfigs,
        task: AssignedTask,
        *,
        assignments: Callable[[], Assignments],
        slow_starts: SlowStarts,
        has_manager: Callable[[], bool] = lambda: True,
    ) -> None:
        self.failures = ImageFailures(lambda: credentials.of(task.id), images.task_failed)
        self._assignments = assignments
        self._slow_starts = slow_starts
        self._engine = engine
        self._images = images
        self._task_images = TaskImages(images, task, lambda: credentials.of(task.id))
        self._seeds = TaskSeeds(engine, self._task_images, task)
        self._files = TaskFiles(engine, self._latest_task, assignments)
        self._secrets_and_configs = secrets_and_configs
        self._task = task
        self._owners = sidecars.Owners(engine)
        self._crashes = CrashedTask(engine, self._latest_task, has_manager)
        self._is_counted = self._lacks_ports = False
        self._failure = ""  # why this controller has begun to stop the container

    async def prepare(self) -> None:
        if (container := self.find_container()) is not None:
            await add_earlier_assets(self._engine, self._images, self._latest_task(), container)
            return
        task_volumes.check_not_outdated(self._engine, self._task)
        files = await self._secrets_and_configs.provide(self._task)
        await self._task_images.fetch(container_of(self._task))
        await task_volumes.wait_for_replicated(self._engine, self._task)
        await self._seeds.fetch()
        await task_volumes.wait_for_directories(self._engine, self._task)
        await task_volumes.when_shares_are_mounted(self._engine, partial(self.create, files))
        if (container := self.find_container()) is not None:
            await add_earlier_assets(self._engine, self._images, self._latest_task(), container)
            await self._seeds.prepare(container)

    async def create(self, files: Iterable[ProvidedFile] = ()) -> None:
        """Create the container from a local image."""
        request = container_of(with_own_sockets(self._task, self._engine.run_directory))
        await self._engine.create(
            await self._owners.resolve(self._latest_task(), request),
            self._task.name,
            owner=self._task.id,
            attachments=attachments_of(self._task),
            labels=self._task.labels,
            files=[mount_of_file(file) for file in files],
            extras=Extras(dockerenv=Default(self._task.dockerenv)),
        )

    async def start(self) -> None:
        container = self._existing_container()
        async with self._watched(container):
            await self._files.try_starts(container, self._start, self._start_again)

    async def _start_again(self, container: Container) -> None:
        self._failure, self._is_counted, container.task_over = "", False, False
        await self._start_until_ready(container)

    async def _start(self, container: Container) -> None:
        await self._resume_failure(container)
        if container.state.started_at is not None and not _is_running(container):
            # It has already run, but the host crashed before that was journaled. Only a local
            # restart runs it again.
            self._check_exit(container)
            return
        await self._start_until_ready(container)

    async def _start_until_ready(self, container: Container) -> None:
        await task_volumes.wait_for_adopted(self._engine, container)
        await task_volumes.wait_until_recorded(self._engine, self._task, container)
        # Provide them again, because a reboot removes them.
        await self._secrets_and_configs.provide(self._task)
        first_start = FirstStartWatch(self._engine, container)
        await self._start_container(container)
        first_start.note_started()
        self._files.note_started()
        await self._post_start(container)
        ports = PortWait(self._routed_ports, partial(own_ports, self._engine, container))
        migration = MigrationWatch(self._engine, container, self._latest_task)
        while _is_running(container):
            await self._check_owners(container)
            health = container.health
            if container.state.running and (health is None or health.status == "healthy"):
                addresses = self.state().addresses
                is_closed = parse_cause(ports.reason).kind is Why.NOT_LISTENING
                sign = await migration.sign() if is_closed else ""
                is_slow = self._latest_task().may_start_slowly or bool(sign)
                await first_start.note_healthy()
                is_over = await ports.is_over(container, addresses, may_start_slowly=is_slow)
                if is_over and await self._files.has_lasted(container):
                    await first_start.note_ready(self._routed_ports(), ports.accepted)
                    # The attempt after a trial needs as much time, or the files get the blame.
                    if container.record.layer.attempt is not Attempt.TRIAL:
                        self._slow_starts.forget(self._task)
                    self._lacks_ports = ports.lacks_ports
                    return
                reason = Why.MIGRATES_BEFORE_PORT(detail=sign).text if sign else ports.reason
                report_delay(reason)
                await ports.pause()
                continue
            pause = LOOK_SECONDS if migration.is_on else None  # a look can miss a change
            await self._check_first_health(container, migration)
            if _is_running(container):
                await self._next_change(container, pause)
        self._check_exit(container)

    async def _start_container(self, container: Container) -> None:
        if not _is_running(container):
            await self._owners.wait_until_joinable(self._task, container)
            await task_volumes.wait_for_replicated(self._engine, self._task)
        await self._files.take_over(container)
        await self._seeds.apply(container)
        try:
            start = partial(self._engine.lifecycle.start, container)
            await task_volumes.when_shares_are_mounted(self._engine, start)
        except ClusterError as error:
            await self._check_owners(container)
            if isinstance(error, Unavailable):
                message = f"starting container failed: {error}"
                raise RuntimeFailure(message, retryable=True) from error
            raise

    def _latest_task(self) -> AssignedTask:
        return self._assignments().tasks.get(self._task.id, self._task)

    def _routed_ports(self) -> RoutedPorts | None:
        return self._latest_task().routed_ports

    async def _check_owners(self, container: Container) -> None:
        """Stop a sidecar if the task whose namespaces it shares has ended."""
        if reason := self._owners.why_gone(container):
            await self._before_stop(container)
            await self._engine.lifecycle.stop(container)
            raise OwnerEnded(reason)

    async def _before_stop(self, container: Container) -> None:
        container.task_over = True
        await sidecars.stop_sidecars(self._engine.registry, container)
        await lifecycle_hooks.pre_stop(self._engine.execs, self._task, container)

    async def wait(self) -> bool:
        container = self._existing_container()
        async with self._watched(container):
            return await self._wait(container)

    @asynccontextmanager
    async def _watched(self, container: Container) -> AsyncIterator[None]:
        """Handle a container that ends during the block.

        Raise `Crashed` if it has crashed. Otherwise free the task's files.
        """
        try:
            with self.failures.counted(container, self._task.container.image):
                yield
        except OwnerEnded:
            await self._release()
            raise
        except RuntimeFailure as failure:
            await self._after_step(container, str(failure))
            raise
        if container.task_over:
            await self._after_step(container, "")

    async def _after_step(self, container: Container, error: str) -> None:
        await self._files.search_unless_restarted(container)
        if self._crashes.has_crashed(container, failed=bool(error)):
            if is_of_earlier_boot(container):  # nothing is held, so that it can end at once
                restart = partial(self._restart_after_boot, container)
                raise Crashed(error, restart, self._free, by_boot=True)
            await self._crashes.hold(container)
            raise Crashed(error, partial(self._restart, container), self._release)
        if container.task_over and not container.may_run:
            await self._release()

    async def _restart_after_boot(self, container: Container) -> None:
        await self._crashes.hold(container)
        await self._restart(container)

    async def _restart(self, container: Container) -> None:
        provide_files = partial(self._secrets_and_configs.provide, self._task)
        await self._files.before_local_restart(container)
        if await self._crashes.restart(container, provide_files):
            self._failure, self._is_counted = "", False

    async def _wait(self, container: Container) -> bool:
        await self._resume_failure(container)
        started_at = container.state.started_at
        self._files.adopt(container)
        await self._post_start(container)  # runs again if a user has restarted the container
        while _is_running(container):
            if container.state.running and container.state.started_at != started_at:
                return False
            if self._files.has_news(container):
                return False
            if container.has_lost_monitor and self._task.restart_condition in _RESTARTED:
                await self._stop_failed(container)  # a lost exit code uses no restart attempt
                break
            await self._check_owners(container)
            await self._check_health(container)
            await self._next_change(container)
        container.task_over = True
        self._check_exit(container)
        return True

    async def _check_first_health(
        self, container: Container, migration: MigrationWatch
    ) -> None:
        """Fail an unhealthy starting task once its allowed start time has passed."""
        sign = await migration.sign(is_urgent=_is_unhealthy(container))
        health = container.health
        started_at = container.state.started_at
        if health is not None and health.log and started_at and _is_unhealthy(container):
            if self._latest_task().may_start_slowly:
                report_delay(Why.SLOW_START().text)
                return
            seconds = (health.log[-1].end - started_at).total_seconds()
            is_migrating = migration.spares(sign, started_at, health.log[-1].end)
            if not is_migrating and seconds >= self._slow_starts.allowed_seconds(self._task):
                if not self._is_spared(container):
                    self._slow_starts.failed(self._task, seconds)
                await self._check_health(container)
                return
        report_delay(
            Why.MIGRATES_BEFORE_CHECK(detail=sign).text if sign else _delays(container)
        )

    async def _check_health(self, container: Container) -> None:
        """Stop an unhealthy container and fail its task.

        If the task is to keep running although it is unhealthy, only report its health.
        """
        health = container.health
        is_spared = self._is_spared(container)
        if _is_unhealthy(container):
            if not is_spared:
                await self._stop_failed(container, Why.STOPPED_UNHEALTHY().text)
                raise RuntimeFailure(Why.STOPPED_UNHEALTHY().text)
            report_delay(Why.UNHEALTHY().text)
        elif health is None or not is_spared:
            report_delay(_delays(container))
        elif health.log:  # after a restart, the last report holds until the first check
            has_failed = health.log[-1].exit_code
            report_delay(Why.CHECK_FAILED().text if has_failed else _delays(container))

    def _is_spared(self, container: Container) -> bool:
        return self._crashes.spares_unhealthy(container) or self._latest_task().is_spared

    async def _next_change(self, container: Container, seconds: float | None = None) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(
                _SPARED_SECONDS if _is_unhealthy(container) else seconds
            ):
                await self._owners.next_change(container)

    async def _post_start(self, container: Container) -> None:
        """Run the post-start hooks; stop the container and fail the task on an error."""
        started_at = container.state.started_at
        try:
            await lifecycle_hooks.post_start(self._engine.execs, self._task, container)
        except RuntimeFailure as failure:
            if container.restarting_by_user or container.state.started_at != started_at:
                return  # the restart has killed the hook; `wait` runs it again
            await self._stop_failed(container, str(failure))
            if reason := self._owners.why_gone(container):
                raise OwnerEnded(reason) from failure
            # A container that crashes kills its hook, so its exit code may be the real cause.
            code = container.state.exit_code
            raise RuntimeFailure(f"{failure}; the container exited with {code}") from failure

    async def _resume_failure(self, container: Container) -> None:
        """Finish stopping a failed task, if an error has interrupted that."""
        if self._failure:
            await self._stop_failed(container, self._failure)
            raise RuntimeFailure(self._failure)

    async def _stop_failed(self, container: Container, failure: str = "") -> None:
        """Stop the container. Without `failure`, its exit says why the task has failed."""
        self._failure = failure
        self._count_end(failed=True)
        await self._before_stop(container)
        await self._crashes.stop(container, failure)

    async def shutdown(self) -> None:
        container = self.find_container()
        if container is not None:
            container.task_over = True
            await self._owners.wait_for_requests(container, self._assignments)
            await connection_draining.stop(
                self._engine.lifecycle,
                container,
                partial(self._before_stop, container),
                lambda: connection_draining.has_serving_replica(
                    self._assignments(), self._task
                ),
                routed=self._assignments().tasks.get(self._task.id, self._task).routed,
            )
        await self._release()
        if container is not None:
            await self._engine.data_watch.search_ended(container)

    async def _release(self) -> None:
        """Free the task's secrets and address early. An error must not change how it ended."""
        try:
            await self._free()
            if (container := self.find_container()) is not None:
                await self._files.note_end(container)
        except Exception:  # noqa: BLE001 - it is logged, and `remove` frees the task again
            _log.exception("ended task not released", task=self._task.id)

    async def _free(self) -> None:
        await self._secrets_and_configs.remove(self._task.id)
        await self._crashes.release()

    async def set_default_cpu_shares(self, shares: int) -> None:
        """Give the container a CPU weight unless it has one. It is not restarted."""
        container = self._existing_container()
        if not container.record.host_config.cpu_shares:
            await self._engine.update(container.id, ContainerUpdate(cpu_shares=shares))

    async def kill(self) -> None:
        """Kill the container immediately, without draining its connections."""
        if (container := self.find_container()) is not None:
            container.task_over = True
            await self._engine.lifecycle.stop(container, 0)

    async def kill_hung(self, failure: str) -> None:
        """Kill the container as `kill` does; raise `Crashed` if its node may restart it."""
        if (container := self.find_container()) is not None:
            container.task_over = True
            await self._crashes.stop(container, failure, seconds=0)
            await self._after_step(container, failure)

    async def remove(self) -> None:
        await self._free()
        if (container := self.find_container()) is None:
            return
        try:
            await self._engine.lifecycle.remove(container, force=True, volumes=True)
        except NotFound:
            if not container.removed:
                raise

    def progress(self) -> str:
        container = self.find_container()
        if container is None:
            return str(self._task_images.progress)
        return (
            "" if container.state.running else self._files.progress() or self._seeds.progress()
        )

    def state(self) -> ContainerState:
        container = self.find_container()
        if container is None:
            return ContainerState()
        state = container.state
        endpoint = container.record.endpoint
        ports = endpoint.ports if endpoint is not None else ()
        if PUBLISH in self._task.run_options:
            # A status has no addresses, so clients would show these ports as public.
            ports = tuple(port for port in ports if port.host_ip == ANY_ADDRESS)
        network = sidecars.network_holder(self._engine.registry, container).record.endpoint
        gateway = network.on(GWBRIDGE) if network is not None else None
        return ContainerState(
            container_id=container.id,
            may_run=container.may_run or (_is_running(container) and not container.task_over),
            pid=state.pid,
            exit_code=None if state.running else state.exit_code,
            was_stopped_by_hand=container.record.stopped_by_hand or container.was_signalled,
            lacks_ports=self._lacks_ports,
            why_killed=why_killed(container),
            started_at=state.started_at,
            addresses=(gateway.ipv4,) if gateway is not None else (),
            ports=tuple((p.protocol, p.container_port, p.host_port) for p in ports),
            data_paths=container.record.data_paths,
            has_files=has_files(container),
        )

    def find_container(self) -> Container | None:
        return self._engine.registry.of_task(self._task.id)

    def _existing_container(self) -> Container:
        container = self.find_container()
        if container is None:
            raise RuntimeFailure("the task's container was removed from this host")
        return container

    def _count_end(self, *, failed: bool) -> None:
        if not self._is_counted:
            self._engine.restarts.task_ended(self._task, failed=failed)
        self._is_counted = True

    def _check_exit(self, container: Container) -> None:
        state = container.state
        was_interrupted = state.exit_code or container.record.stopped_by_hand
        if was_interrupted and (reason := self._owners.why_gone(container)):
            raise OwnerEnded(reason)
        end = parse_cause(state.error)
        was_stopped = end.kind in (Why.ENDED_BY_SHUTDOWN, Why.ENDED_FOR_VOLUME)
        has_failed = end.kind in (Why.STOPPED_UNHEALTHY, Why.POST_START_FAILED)
        self._count_end(failed=bool(state.exit_code) or was_stopped or has_failed)
        if has_failed:
            raise RuntimeFailure(state.error, exit_code=state.exit_code)
        if was_stopped:  # a failure also with exit code 0
            raise RuntimeFailure(Why.INTERRUPTED(inner=end).text, exit_code=state.exit_code)
        if state.exit_code:
            end = Why.OUT_OF_MEMORY() if container.record.ran_out_of_memory else end
            is_explained = end.kind in (Why.OUT_OF_MEMORY, Why.EXIT_CODE_LOST)
            code = str(state.exit_code)
            cause = Why.EXITED_BECAUSE(code, inner=end) if is_explained else Why.EXITED(code)
            raise RuntimeFailure(cause.text, exit_code=state.exit_code)


def mount_of_file(file: ProvidedFile) -> MountPoint:
    """Return the read-only mount of a secret or config."""
    name = CONFIG_FILE if file.is_config else ""
    return MountPoint(
        type="bind", name=name, source=file.source, destination=file.target, rw=False
    )


def _delays(container: Container) -> str:
    return "; ".join(filter(None, container.delays.values()))


def _is_unhealthy(container: Container) -> bool:
    health = container.health
    return (
        health is not None and health.status == "unhealthy" and not container.restarting_by_user
    )


def _is_running(container: Container) -> bool:
    """Whether the container is running or being restarted by a user."""
    return container.state.running or container.restarting_by_user
