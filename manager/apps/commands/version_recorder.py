"""Enters the service requests of Engine API clients into their apps' histories.

`docker stack deploy` sends many requests for one version: it lists the stack's networks, then
writes each service once, all through one manager. A batch of requests ends at such a listing,
at the second write of a service, at another caller's write, or after a pause. The version is
stored when the next batch begins. Batches only group writes, and are only in memory.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from weakref import WeakValueDictionary

import msgspec

from manager.apps.desired_state.app_records import AppRecords
from manager.apps.history.edits_outside_files import recording_edits
from manager.apps.history.history_store import read_history
from manager.apps.history.version_notes import noting
from manager.apps.history.versions import next_version, stored_versions
from manager.apps.rollout.scaling import client_update
from manager.apps.volumes.volume_removal import keeping_anonymous_volumes
from manager.cluster_objects.lookup import find_service
from manager.cluster_objects.operations import ClusterOperations
from manager.cluster_objects.services import ServiceUpdate, Storing
from manager.orchestration.updates.journal_entries import entries_of, journaled, last_version
from manager.state.view import View
from manager.store.draft import Draft
from manager.store.tables import Tables
from shoal.common.clock import Clock, monotonic
from shoal.common.engine_http.callers import current_caller
from shoal.model.access.audit import Caller
from shoal.model.apps.scale import is_same_spec
from shoal.model.apps.spec_journal import Writer
from shoal.model.apps.versions import ENGINE_API, app_of
from shoal.model.changes import Change, Create
from shoal.model.errors import ClusterError
from shoal.model.ids import ServiceID
from shoal.model.objects import Service
from shoal.model.services.dockerenv import Default
from shoal.model.spec.service import ServiceSpec
from shoal.model.stack_labels import APP_LABEL, IMAGE_LABEL

PAUSE_SECONDS = 2.0
STACK_PAUSE_SECONDS = 120.0
"""`docker stack deploy` queries a registry between services, which can be slow."""


class _Batch(msgspec.Struct):
    """The requests that form one version, following the stored version `after`."""

    caller: Caller
    is_of_stack: bool
    ends_at: float = 0
    after: int | None = None
    written: set[str] = msgspec.field(default_factory=set)


def is_from_stack_file(spec: ServiceSpec) -> bool:
    """Whether `docker stack deploy` built the spec. One that was read back has a runtime."""
    return IMAGE_LABEL in spec.labels and not spec.task_template.runtime


class VersionRecorder:
    """Carries out the requests, each with its records, and groups them into app versions."""

    def __init__(self, operations: ClusterOperations, clock: Clock) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock
        self._batches: dict[str, _Batch] = {}
        self._turns = WeakValueDictionary[str, asyncio.Lock]()

    def listed_networks(self, label_filters: Iterable[str]) -> None:
        for name, _, app in (text.partition("=") for text in label_filters):
            batch = self._open_batch(app) if name == APP_LABEL else None
            if batch is not None and batch.written:
                del self._batches[app]
            elif batch is not None:  # `--prune` has removed services first
                batch.is_of_stack, batch.ends_at = True, monotonic() + STACK_PAUSE_SECONDS

    async def create(
        self, spec: ServiceSpec, registry_auth: str = "", dockerenv: Default = Default.WITHOUT
    ) -> ServiceID:
        async with self._turn(app_of(spec.labels)):
            storing = await self._begin(spec)
            return await self._operations.services.create(
                spec, registry_auth, storing, dockerenv
            )

    async def update(
        self, name_or_id: str, request: ServiceUpdate
    ) -> tuple[Service, ServiceSpec]:
        """Return the old service and its new spec."""
        old = request.spec
        with suppress(ClusterError):  # the update repeats the lookup, and reports the error
            old = find_service(self._memory, name_or_id).spec
        spec = old if request.rolls_back else request.spec
        if (left := app_of(old.labels)) not in ("", app_of(spec.labels)):
            await self._batch_for(left, old.name, is_of_stack=False)
        async with self._turn(app_of(spec.labels)):
            storing = await self._begin(spec)
            return await self._operations.services.update(name_or_id, request, storing)

    async def remove(self, name_or_id: str) -> None:
        """Remove a service, but not the anonymous volumes that were kept as its data.

        The note has its own transaction, because a full store accepts only deletions.
        """
        await self._operations.barrier.wait()
        spec, caller = find_service(self._memory, name_or_id).spec, current_caller()
        if app := app_of(spec.labels):
            await self._batch_for(app, spec.name, is_of_stack=False)
        await self._operations.services.remove(
            name_or_id,
            lambda service: keeping_anonymous_volumes(self._memory, service, self._clock.now()),
        )
        if app and self._memory.services_of_app(app):
            records = AppRecords(self._operations, self._clock, app)
            await records.write(lambda: self._noting(self._memory, app, caller))

    @asynccontextmanager
    async def _turn(self, app: str) -> AsyncIterator[None]:
        """Let an app's writes take turns: they share records, so most would lose each retry."""
        lock = self._turns.setdefault(app, asyncio.Lock()) if app else asyncio.Lock()
        if lock.locked():
            await self._operations.barrier.wait()  # without a quorum, all fail at once
        async with lock:
            yield

    async def _begin(self, spec: ServiceSpec) -> Storing:
        """Add a write to its batch, and return what builds its transaction."""
        app = app_of(spec.labels)
        caller = current_caller()
        is_of_stack = is_from_stack_file(spec)
        if app:
            (await self._batch_for(app, spec.name, is_of_stack)).written.add(spec.name)

        def storing(view: Tables, before: Service | None, after: Service) -> Sequence[Change]:
            changes = (
                client_update(view, before, after, is_from_file=is_of_stack)
                if before
                else (Create(after),)
            )
            now, owner = self._clock.now(), app_of(after.spec.labels)
            if not owner:
                return changes
            if before is not None and not is_of_stack:
                changes += recording_edits(
                    view, owner, [(before.spec, after.spec)], caller, now
                )
            confirms = is_of_stack and before is not None and _confirms(view, before, after)
            if entry := journaled(
                view, before, after, now, is_from_file=is_of_stack, repeats=confirms
            ):
                draft = Draft(view)
                draft.apply(changes)
                changes += (*entry, *self._noting(draft, owner, caller))
            return changes

        return storing

    def _noting(self, view: View, app: str, caller: Caller) -> Sequence[Change]:
        stored = stored_versions(view, app)
        return noting(
            view, next_version(view, app, stored, ENGINE_API, self._clock.now()), caller
        )

    async def _batch_for(self, app: str, service: str, is_of_stack: bool) -> _Batch:
        batch, now = self._open_batch(app), monotonic()
        if (
            batch is None
            or batch.is_of_stack != is_of_stack
            or service in batch.written
            or self._has_failed(batch)
        ):
            self._batches = {
                key: old for key, old in self._batches.items() if now < old.ends_at
            }
            batch = self._batches[app] = _Batch(current_caller(), is_of_stack)
        pause = STACK_PAUSE_SECONDS if is_of_stack else PAUSE_SECONDS
        batch.ends_at = now + pause
        if batch.after != last_version(self._memory, app):
            await self._operations.barrier.wait()  # without a quorum the request fails here
            await AppRecords(self._operations, self._clock, app).store_history()
            batch.after, batch.ends_at = last_version(self._memory, app), monotonic() + pause
        return batch

    def _has_failed(self, batch: _Batch) -> bool:
        """Whether a single update was rolled back, so that the next one is no part of it."""
        services = filter(None, map(self._memory.service_named, batch.written))
        newest = (
            entry for service in services for entry in entries_of(self._memory, service)[-1:]
        )
        return not batch.is_of_stack and any(entry.by is Writer.UNDO for entry in newest)

    def _open_batch(self, app: str) -> _Batch | None:
        batch = self._batches.get(app)
        is_open = batch and monotonic() < batch.ends_at and batch.caller == current_caller()
        return batch if is_open else None


def _confirms(view: View, before: Service, after: Service) -> bool:
    """Whether a stack file has a service just as it runs, so that it is behind no longer."""
    if not is_same_spec(before.spec, after.spec):
        return False
    history = read_history(view, app_of(after.spec.labels))
    return after.spec.name in history.lag(history.live).behind
