"""Stores an app's version before an Engine API client starts changing it.

`docker stack deploy` sends many requests for one version: it lists the stack's services, then
writes each once, all through one manager. So a batch of requests ends at such a listing, at the
second write of a service, at another caller's write, or after a pause. Batches are only in
memory: a manager restart during one creates an extra version.
"""

from collections.abc import Iterable, Sequence

import msgspec

from manager.apps.records.adoption import adopted_history
from manager.apps.records.history_store import history_changes, read_history
from manager.apps.records.overrides import with_confirmed
from manager.apps.records.version_notes import noting
from manager.apps.records.versions import stored_versions
from manager.apps.specs.health import was_rolled_back
from manager.apps.state.app_records import AppRecords
from manager.control.lookup import find_service
from manager.control.operations import Operations
from shoal.common.clock import Clock, monotonic
from shoal.common.engine_http.callers import current_caller
from shoal.model.apps.scale import is_same_spec
from shoal.model.apps.versions import app_of
from shoal.model.audit import Caller
from shoal.model.changes import Change
from shoal.model.errors import ClusterError
from shoal.model.spec.service import ServiceSpec
from shoal.model.stack_labels import APP_LABEL

PAUSE_SECONDS = 2.0
STACK_PAUSE_SECONDS = 120.0
"""`docker stack deploy` queries a registry between services, which can be slow."""


class _Batch(msgspec.Struct):
    """The requests that form one version, following the stored version `after`."""

    pause: float
    ends_at: float
    after: int | None = None
    caller: Caller | None = None
    written: set[str] = msgspec.field(default_factory=set)


class VersionRecorder:
    """Groups Engine API service requests into app versions; called before each request."""

    def __init__(self, operations: Operations, clock: Clock) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock
        self._batches: dict[str, _Batch] = {}

    def listed(self, label_filters: Iterable[str]) -> None:
        """Handle a service list request; filtering by app starts a new batch."""
        for name, _, app in (text.partition("=") for text in label_filters):
            if name == APP_LABEL:
                before = self._open_batch(app)
                batch = self._begin(app, STACK_PAUSE_SECONDS)
                if before is not None and not before.written:
                    batch.after = before.after  # `--prune` removes services, then lists again

    async def before_write(self, spec: ServiceSpec) -> None:
        """Note that a service is about to be created or updated."""
        if app := app_of(spec.labels):
            (await self._batch_for(app, spec.name)).written.add(spec.name)

    async def after_update(self, before: ServiceSpec, after: ServiceSpec) -> None:
        """Record an update as a manual edit, unless it is part of `docker stack deploy`."""
        if not (app := app_of(after.labels)):
            return
        await self.after_write(after)
        batch = self._open_batch(app)
        is_from_stack_file = batch is not None and batch.pause == STACK_PAUSE_SECONDS
        if not is_from_stack_file or current_caller().via == "dashboard":
            await AppRecords(self._operations, self._clock, app).record_edits([(before, after)])
        elif is_same_spec(before, after):
            await self._confirm(app, after.name)

    async def _confirm(self, app: str, service: str) -> None:
        def decide() -> Sequence[Change]:
            stored = adopted_history(self._memory, app)
            history = with_confirmed(stored, service)
            return () if history is stored else history_changes(self._memory, history)

        if decide():
            await AppRecords(self._operations, self._clock, app).write(decide)

    async def after_write(self, spec: ServiceSpec | None) -> None:
        """Record the caller as the author of the version that the write has changed."""
        if spec is None or not (app := app_of(spec.labels)):
            return

        def decide() -> Sequence[Change]:
            history = read_history(self._memory, app)
            if history.last_number == self._last_number(app):
                return ()
            return noting(self._memory, history.versions[-1], current_caller())

        if decide():
            await AppRecords(self._operations, self._clock, app).write(decide)

    async def before_removal(self, name_or_id: str) -> ServiceSpec | None:
        """Note that a service is about to be removed; return its spec."""
        try:
            spec = find_service(self._memory, name_or_id).spec
        except ClusterError:
            return None  # the removal repeats the lookup, and reports the error
        if app := app_of(spec.labels):
            await self._batch_for(app, spec.name)
        return spec

    async def _batch_for(self, app: str, service: str) -> _Batch:
        batch = self._open_batch(app)
        caller = current_caller()
        if (
            batch is None
            or service in batch.written
            or batch.caller not in (None, caller)
            or self._has_failed(batch)
        ):
            batch = self._begin(app, PAUSE_SECONDS)
        batch.caller = caller
        if batch.after != self._last_number(app):
            await self._operations.barrier.wait()  # without a quorum the request fails here
            await AppRecords(self._operations, self._clock, app).catch_up()
            batch.after = self._last_number(app)
        batch.ends_at = monotonic() + batch.pause
        return batch

    def _has_failed(self, batch: _Batch) -> bool:
        """Whether a single update was rolled back, so that the next one is no part of it."""
        services = filter(None, map(self._memory.service_named, batch.written))
        return batch.pause == PAUSE_SECONDS and any(map(was_rolled_back, services))

    def _open_batch(self, app: str) -> _Batch | None:
        batch = self._batches.get(app)
        return batch if batch is not None and monotonic() < batch.ends_at else None

    def _begin(self, app: str, pause: float) -> _Batch:
        now = monotonic()
        self._batches = {
            key: other for key, other in self._batches.items() if now < other.ends_at
        }
        batch = self._batches[app] = _Batch(pause, now + pause)
        return batch

    def _last_number(self, app: str) -> int:
        return max(
            (version.number for version in stored_versions(self._memory, app)), default=0
        )
