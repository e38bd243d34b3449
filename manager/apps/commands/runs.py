"""Creates one-off tasks, and follows them for their clients.

The leader does the rest (`manager.orchestration.services.one_off_tasks`). A run with a
client has a lease, so that one which needs its client also ends if the client's manager dies.
"""

from collections.abc import Awaitable, Callable
from datetime import timedelta

import structlog
from msgspec.structs import replace

from manager.apps.commands.copy_spec import copy_spec, node_of_replica
from manager.apps.commands.run_spec import check_data_is_free, run_spec, runs_own_program
from manager.apps.intents.selection import named_services
from manager.apps.verdict.verdict import ERROR_WAIT, NO_ROOM_WAIT
from manager.cluster_objects.credentials import registry_auth_of, seal_registry_auth
from manager.cluster_objects.operations import ClusterOperations
from manager.cluster_objects.services import new_service
from manager.cluster_objects.wait_until import wait_until
from manager.orchestration.tasks.readiness import trouble_of
from manager.state.caller_rights import account_of
from manager.state.keyed_changes import insert
from shoal.common.aio.stalls import awake_time
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import Clock
from shoal.common.engine_http.callers import current_caller
from shoal.model.api.apps.lifecycle import CopyRequest, RunEvent, RunRequest
from shoal.model.api.routes.route import KEEP_ALIVE_SECONDS
from shoal.model.apps.lifecycle import OneOff
from shoal.model.apps.versions import app_of
from shoal.model.changes import Create, Delete, Group, Update
from shoal.model.defaults import refuses_manual_runs
from shoal.model.errors import (
    ClusterError,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    Unavailable,
)
from shoal.model.ids import ServiceID
from shoal.model.objects import Service, Task
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState

_log = structlog.get_logger(__name__)

LEASE = timedelta(minutes=2)
"""Longer than an election, during which it cannot be renewed."""
_SUFFIX_LENGTH = 6
_Derive = Callable[[Service, str], tuple[ServiceSpec, bool]]
"""Takes the origin and the suffix of a run's name; returns its spec, and `OneOff.is_server`."""


class Runs:
    """The one-off tasks of one app."""

    def __init__(self, operations: ClusterOperations, clock: Clock, app: str) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock
        self._app = app

    async def create(self, request: RunRequest) -> Service:
        """Store a run, and return its temporary service."""

        def derive(origin: Service, suffix: str) -> tuple[ServiceSpec, bool]:
            if refuses_manual_runs(origin.spec):
                raise FailedPrecondition(
                    f"only its schedule runs the job {request.service}. To run it by hand,"
                    " remove `manual: false` from its triggers, and deploy"
                )
            if serves := runs_own_program(origin, request):
                check_data_is_free(self._memory, origin)
            return run_spec(self._memory, origin, request, suffix), serves

        return await self._store(
            request.service,
            derive,
            detach=request.detach,
            outlives_client=request.outlives_client,
        )

    async def create_for_copy(self, request: CopyRequest) -> Service:
        """Store a run whose container has a replica's volumes, and is not started."""
        view = self._memory

        def derive(origin: Service, suffix: str) -> tuple[ServiceSpec, bool]:
            node = node_of_replica(view, origin, request)
            return copy_spec(view, origin, request.slot, node, suffix), True

        return await self._store(request.service, derive)

    def _origin(self, name: str) -> Service:
        if not name:
            raise InvalidArgument("Service: name a service of the app", field="Service")
        [origin] = named_services(self._memory, self._app, [name]).values()
        return origin

    async def _store(
        self, name: str, derive: _Derive, *, detach: bool = False, outlives_client: bool = False
    ) -> Service:
        view, sealer = self._memory, self._operations.sealer
        identity, caller = ServiceID(self._operations.ids.new()), current_caller()

        def decide() -> tuple[Group, Service]:
            origin, now = self._origin(name), self._clock.now()
            spec, serves = derive(origin, identity[-_SUFFIX_LENGTH:])
            login = seal_registry_auth(sealer, identity, registry_auth_of(sealer, origin), spec)
            service = replace(new_service(view, spec, identity, now), registry_auth=login)
            record = OneOff(
                id=OneOff.id_for(identity),
                created_at=now,
                updated_at=now,
                origin=origin.id,
                until=None if detach else now + LEASE,
                may_start=detach,
                is_server=serves,
                outlives_client=outlives_client,
                user=caller.name,
                role=caller.role,
                account=account_of(view, caller),
            )
            changes = (Create(service), insert(record))
            return Group(changes, "one-off task", unchanged_objects=(origin.id,)), service

        return await uninterrupted(self._operations.writer.write(decide))

    async def start(self, identity: str) -> None:
        """Let the task start: its client has attached."""
        await self._operations.barrier.wait()
        _, record = self._find(identity)
        await self._update(record, may_start=True)

    async def follow(
        self, service: Service, send: Callable[[RunEvent], Awaitable[None]]
    ) -> None:
        """Send the run's events until cancelled. Then remove it, if it needs its client.

        The run outlives its last event, because the client may still be reading its output.
        """
        is_detached = self._find(service.id)[1].until is None
        watch, has_failed = _Watch(self._operations, service), False
        try:
            while True:
                event = watch.event()
                has_failed = bool(event.error)
                await send(event)
                if has_failed or (is_detached and watch.is_placed):
                    return
                await self._renew(service)
                await watch.wait_for_change(event)
        finally:
            record = self._memory.keyed(OneOff, service.id)
            if has_failed or record is None or record.needs_client or not watch.is_placed:
                await uninterrupted(self._remove(service))

    def _find(self, identity: str) -> tuple[Service, OneOff]:
        service = self._memory.service(ServiceID(identity))
        record = self._memory.keyed(OneOff, identity)
        if service is None or record is None or app_of(service.spec.labels) != self._app:
            raise NotFound(f"app {self._app} has no one-off task {identity}")
        return service, record

    async def _renew(self, service: Service) -> None:
        record, now = self._memory.keyed(OneOff, service.id), self._clock.now()
        if record is not None and record.until and record.until < now + LEASE * 3 / 4:
            try:
                await self._update(record, until=now + LEASE)
            except Unavailable as error:
                _log.warning("lease of a one-off task not renewed", reason=str(error))

    async def _update(self, record: OneOff, **fields: object) -> None:
        def decide() -> tuple[Group, None]:
            present = self._memory.find(record.id)
            return Group((Update(replace(present, **fields)),) if present else ()), None

        await uninterrupted(self._operations.writer.write(decide))

    async def _remove(self, service: Service) -> None:
        def decide() -> tuple[Group, None]:
            present = self._memory.service(service.id)
            return Group((Delete(present),) if present else (), "the run is over"), None

        try:
            await self._operations.writer.write(decide)
        except ClusterError as error:  # the leader removes it when its lease expires
            _log.warning("one-off task not removed", run=service.spec.name, reason=str(error))


class _Watch:
    """Describes a run's task, and gives up on one that cannot start."""

    def __init__(self, operations: ClusterOperations, service: Service) -> None:
        self._memory = operations.memory
        self._service = service
        self._unblocked_at = awake_time()

    @property
    def is_placed(self) -> bool:
        task = self._task()
        return task is not None and task.status.state >= TaskState.ASSIGNED

    def event(self) -> RunEvent:
        service, task = self._service, self._task()
        event = RunEvent(id=service.id, name=service.spec.name)
        if self._memory.service(service.id) is None:
            return replace(event, error="the one-off task was removed")
        if task is None:
            record = self._memory.keyed(OneOff, service.id)
            if record is not None and record.has_task:
                return replace(event, error="the one-off task lost its node")
            return replace(
                event, error=self._after(ERROR_WAIT, "the leader has created no task")
            )
        node = self._memory.node(task.node_id) if task.node_id else None
        container = task.status.container
        return replace(
            event,
            task_id=task.id,
            node=node.name if node is not None else "",
            container_id=container.container_id if container is not None else "",
            message=task.status.err or task.status.message,
            has_started=task.status.state >= TaskState.RUNNING,
            exit_code=_exit_code(task),
            error=self._error(task),
        )

    async def wait_for_change(self, event: RunEvent) -> None:
        await wait_until(self._memory, lambda: self.event() != event, KEEP_ALIVE_SECONDS / 2)

    def _task(self) -> Task | None:
        return next(iter(self._memory.tasks_of_service(self._service.id)), None)

    def _error(self, task: Task) -> str:
        if _exit_code(task) is not None:
            return ""
        if not task.wanted:
            return f"the task was stopped: {task.reason}"
        if task.ended:
            return trouble_of(task)
        if not task.status.err or task.status.state >= TaskState.RUNNING:
            self._unblocked_at = awake_time()
            return ""
        limit = ERROR_WAIT if task.status.state > TaskState.PENDING else NO_ROOM_WAIT
        return self._after(limit, task.status.err)

    def _after(self, limit: timedelta, error: str) -> str:
        return error if awake_time() > self._unblocked_at + limit.total_seconds() else ""


def _exit_code(task: Task) -> int | None:
    """Return the exit code of a command that has ended by itself, or could not be executed."""
    container, state = task.status.container, task.status.state
    if state is TaskState.COMPLETE:
        return 0
    has_code = state is TaskState.FAILED and container is not None and container.exit_code
    return container.exit_code if has_code and container is not None else None
