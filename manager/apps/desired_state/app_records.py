"""Records where an app was deployed from, and the other facts that no transaction needs.

A failed write is logged and does not fail the request, which may be the one that frees a full
store.
"""

from collections.abc import Callable, Collection, Sequence
from datetime import datetime

import structlog

from manager.apps.desired_state.failed_values import judged_history
from manager.apps.history.edits_outside_files import (
    REPLICAS,
    edits_in_effect,
    edits_of,
    storing_edits,
)
from manager.apps.history.history_store import history_changes
from manager.apps.history.releases import History
from manager.cluster_objects.operations import ClusterOperations
from manager.orchestration.updates import journal_entries
from manager.state import keyed_changes
from manager.store.draft import Draft
from manager.store.tables import Tables
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import Clock
from shoal.model.apps.records import AppOrigin, ProjectOrigin
from shoal.model.apps.spec_journal import journal_key
from shoal.model.changes import Change, Group
from shoal.model.errors import ClusterError
from shoal.model.objects import KeyedObject
from shoal.model.services.rebalancing import RebalancedServices
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.written_volumes import AppImageVolumes, ExpectedRefresh, ImageVolume

_log = structlog.get_logger(__name__)

_MAX_HIDING = 200


def history_to_store(
    view: Tables, operations: ClusterOperations, app: str, now: datetime
) -> History:
    """Return the history with the newest specs judged; the leader may not have done that."""
    draft = Draft(view)
    for key in map(journal_key, view.services_of_app(app)):
        for group in journal_entries.decide(draft, key, now, operations.ids).groups:
            draft.apply(group.changes)
    return judged_history(draft, operations.sealer, app)


class AppRecords:
    """Stores one app's origin and manual edits."""

    def __init__(self, operations: ClusterOperations, clock: Clock, app: str) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock
        self._app = app

    async def store_history(self) -> None:
        """Store the version of the clients' changes, so that later writes are no part of it."""

        def decide() -> Sequence[Change]:
            view, now = self._memory, self._clock.now()
            return history_changes(
                view, history_to_store(view, self._operations, self._app, now)
            )

        await self.write(decide)

    async def set_origin(
        self, origin: ProjectOrigin, sensitive: tuple[str, ...] | None
    ) -> None:
        await self.write(
            lambda: self._editing(AppOrigin, origin=origin, sensitive_files=sensitive)
        )

    async def rebalance(self, services: Collection[str]) -> None:
        """Let these services be rebalanced by default, and forget those that are gone."""

        def decide() -> Sequence[Change]:
            stored = self._memory.keyed(RebalancedServices, self._app)
            kept = filter(self._memory.service_named, stored.names) if stored else ()
            return self._editing(RebalancedServices, names=tuple(sorted({*kept, *services})))

        await self.write(decide)

    async def pin_written_volumes(self) -> None:
        """Let written anonymous volumes pin the app's services from now on."""
        await self.write(lambda: self._editing(AppImageVolumes))

    async def note_announced(self, volumes: Collection[ImageVolume]) -> None:
        """Record that a deploy has printed its notice about these volumes."""

        def decide() -> Sequence[Change]:
            if (stored := self._memory.keyed(AppImageVolumes, self._app)) is None:
                return ()
            kept = (old for old in stored.announced if self._memory.service_named(old.service))
            announced = tuple(dict.fromkeys((*kept, *volumes)))
            return self._editing(AppImageVolumes, announced=announced)

        await self.write(decide)

    async def accept_hiding(self, mounts: Collection[str]) -> None:
        """Record that the volumes of these mounts may hide the files of new images."""

        def decide() -> Sequence[Change]:
            if (stored := self._memory.keyed(AppImageVolumes, self._app)) is None:
                return ()
            hiding = tuple(dict.fromkeys((*stored.hiding, *mounts)))[-_MAX_HIDING:]
            return self._editing(AppImageVolumes, hiding=hiding)

        await self.write(decide)

    async def expect_refreshes(self, refreshes: tuple[ExpectedRefresh, ...]) -> None:
        """Record the mounts whose files the app has yet to refresh."""

        def decide() -> Sequence[Change]:
            if self._memory.keyed(AppImageVolumes, self._app) is None:
                return ()
            return self._editing(AppImageVolumes, refreshes=refreshes)

        await self.write(decide)

    async def forget_edits(
        self, deployed: Collection[ServiceSpec], unscaled: Collection[str], until: datetime
    ) -> None:
        """Forget the edits, up to `until`, that the project has taken over in these specs.

        Those that it has undone stay, because a rollback may restore them. So does manual
        scaling of `unscaled` services, whose replicas may not be those of the Compose file.
        """
        view = self._memory
        if not edits_of(view, self._app):
            return

        def decide() -> Sequence[Change]:
            edits = edits_of(view, self._app)
            taken_over = {
                edit
                for spec in deployed
                for edit in edits_in_effect(edits, spec)
                if edit.time <= until
                if not (edit.setting == REPLICAS and spec.name in unscaled)
            }
            kept = tuple(edit for edit in edits if edit not in taken_over)
            return storing_edits(view, self._app, kept, self._clock.now())

        await self.write(decide)

    def _editing(self, kind: type[KeyedObject], **fields: object) -> Sequence[Change]:
        return keyed_changes.edit(self._memory, kind, self._app, self._clock.now(), **fields)

    async def write(self, decide: Callable[[], Sequence[Change]]) -> None:
        def group() -> tuple[Group, None]:
            return Group(tuple(decide()), f"record of app {self._app}"), None

        try:
            await uninterrupted(self._operations.writer.write(group))
        except ClusterError as error:
            _log.warning("failed to store app record", app=self._app, reason=str(error))
