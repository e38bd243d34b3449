"""Records where an app was deployed from, manual edits, and what its tasks have shown.

A failed write is logged and does not fail the request, which may be the one that frees a full
store.
"""

from collections.abc import Callable, Collection, Iterable, Sequence

import structlog
from msgspec.structs import replace

from manager.apps.records.history_store import history_changes, read_history
from manager.apps.records.manual_edits import REPLICAS, SpecChange, edits_of, with_edit
from manager.apps.state.failed_values import with_rollout_judged
from manager.control.operations import Operations
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import Clock
from shoal.common.engine_http.callers import current_caller
from shoal.model.apps.records import AppEdits, AppOrigin, ManualEdit, ProjectOrigin
from shoal.model.changes import Change, Create, Delete, Group, Update
from shoal.model.errors import ClusterError
from shoal.model.rebalancing import RebalancedServices
from shoal.model.rollouts import AppRollout
from shoal.model.volumes.written_volumes import AppImageVolumes, ImageVolume

_log = structlog.get_logger(__name__)


class AppRecords:
    """Stores one app's origin and manual edits."""

    def __init__(self, operations: Operations, clock: Clock, app: str) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock
        self._app = app

    async def catch_up(self) -> None:
        """Store what has worked and what clients have changed, before a write hides it."""
        view, sealer = self._memory, self._operations.sealer

        def decide() -> Sequence[Change]:
            history = read_history(view, self._app, self._clock.now())
            rollout = view.keyed(AppRollout, self._app)
            return history_changes(view, with_rollout_judged(view, sealer, history, rollout))

        await self.write(decide)

    async def set_origin(self, origin: ProjectOrigin) -> None:
        def decide() -> Change | None:
            stored, now = self._memory.keyed(AppOrigin, self._app), self._clock.now()
            if stored is None:
                identity = AppOrigin.id_for(self._app)
                return Create(
                    AppOrigin(id=identity, created_at=now, updated_at=now, origin=origin)
                )
            if stored.origin == origin:
                return None
            return Update(replace(stored, origin=origin, updated_at=now))

        await self._write(decide)

    async def rebalance(self, services: Collection[str]) -> None:
        """Let these services be rebalanced by default, and forget those that are gone."""

        def decide() -> Change | None:
            view, now = self._memory, self._clock.now()
            stored = view.keyed(RebalancedServices, self._app)
            kept = filter(view.service_named, stored.names) if stored else ()
            names = tuple(sorted({*kept, *services}))
            if stored is None:
                identity = RebalancedServices.id_for(self._app)
                return Create(
                    RebalancedServices(id=identity, created_at=now, updated_at=now, names=names)
                )
            if stored.names == names:
                return None
            return Update(replace(stored, names=names, updated_at=now))

        await self._write(decide)

    async def pin_written_volumes(self) -> None:
        """Let written anonymous volumes pin the app's services from now on."""

        def decide() -> Change | None:
            if self._memory.keyed(AppImageVolumes, self._app) is not None:
                return None
            identity, now = AppImageVolumes.id_for(self._app), self._clock.now()
            return Create(AppImageVolumes(id=identity, created_at=now, updated_at=now))

        await self._write(decide)

    async def note_announced(self, volumes: Collection[ImageVolume]) -> None:
        """Record that a deploy has printed its notice about these volumes."""

        def decide() -> Change | None:
            if (stored := self._memory.keyed(AppImageVolumes, self._app)) is None:
                return None
            kept = (old for old in stored.announced if self._memory.service_named(old.service))
            announced = tuple(dict.fromkeys((*kept, *volumes)))
            return Update(replace(stored, announced=announced, updated_at=self._clock.now()))

        await self._write(decide)

    async def record_edits(self, changes: Collection[SpecChange]) -> None:
        """Record that the caller changed services outside the project's files."""

        def decide() -> Change | None:
            edits = edits_of(self._memory, self._app)
            for change in changes:
                edits = with_edit(edits, change, current_caller(), self._clock.now())
            return self._edits_change(edits)

        await self._write(decide)

    async def forget_edits(self, services: Collection[str], unscaled: Collection[str]) -> None:
        """Forget the edits of services that match the project again.

        Manual scaling is kept for `unscaled` services, whose Compose file sets no replicas.
        """
        if not edits_of(self._memory, self._app):
            return

        def decide() -> Change | None:
            return self._edits_change(
                edit
                for edit in edits_of(self._memory, self._app)
                if edit.service not in services
                or (edit.setting == REPLICAS and edit.service in unscaled)
            )

        await self._write(decide)

    def _edits_change(self, wanted: Iterable[ManualEdit]) -> Change | None:
        stored, now = self._memory.keyed(AppEdits, self._app), self._clock.now()
        if (edits := tuple(wanted)) == edits_of(self._memory, self._app):
            return None
        if stored is None:
            identity = AppEdits.id_for(self._app)
            return Create(AppEdits(id=identity, created_at=now, updated_at=now, edits=edits))
        return Update(replace(stored, edits=edits, updated_at=now)) if edits else Delete(stored)

    async def _write(self, decide: Callable[[], Change | None]) -> None:
        await self.write(lambda: (change,) if (change := decide()) else ())

    async def write(self, decide: Callable[[], Sequence[Change]]) -> None:
        def group() -> tuple[Group, None]:
            return Group(tuple(decide()), f"record of app {self._app}"), None

        try:
            await uninterrupted(self._operations.writer.write(group))
        except ClusterError as error:
            _log.warning("failed to store app record", app=self._app, reason=str(error))
