"""The leader's controller that stores the definitions of apps, each with its images."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import aclosing
from datetime import datetime, timedelta
from functools import partial

import structlog
from msgspec.structs import replace

from manager.backup.definitions.catalog import (
    definition_tags,
    expired_definitions,
    is_current,
    of_app,
    volume_names,
)
from manager.backup.definitions.definition import (
    AppDefinition,
    digest_of,
    encoded,
    read_definition,
)
from manager.backup.definitions.status import (
    covered_apps,
    next_read_at,
    record_of,
    valid_since,
)
from manager.backup.due import UPKEEP, due_at, seconds_until
from manager.backup.earlier_apps import created_at
from manager.backup.images.status import images_of, verification_of
from manager.backup.images.tools import ImageTools
from manager.backup.storage.image_repository import ImageRepository, digests_in, newest_with
from manager.backup.storage.repositories import Repositories
from manager.backup.take_over import unpruned_since
from manager.backup.volumes.job_tools import failure_text
from manager.backup.volumes.status import Schedule, schedule_of
from manager.backup.volumes.storages import read_saved
from manager.state.app_policies.restores import is_being_restored
from manager.state.keyed_changes import put
from manager.store.encryption import Sealer
from shoal.common.backup.restic import Snapshot
from shoal.model.backups.app_definitions import DefinitionBackup
from shoal.model.changes import Group
from shoal.model.errors import ClusterError, FailedPrecondition
from shoal.model.formats.image_reference import without_digest
from shoal.model.volumes.copy_progress import CopyKind

_log = structlog.get_logger(__name__)

_TRUSTED_FOR = timedelta(minutes=10)
"""How long an unchanged definition is not looked up again, as each of its volumes begins."""


class DefinitionBackups:
    """Reads all due apps before any upload, and then stores those that have changed."""

    def __init__(self, tools: ImageTools, sealer: Sealer) -> None:
        self._tools = tools
        self._view = tools.memory
        self._sealer = sealer
        self._found: dict[str, tuple[tuple[object, ...], datetime]] = {}

    async def reconcile(self) -> float | None:
        view, now = self._view, self._tools.clock.now()
        if (schedule := schedule_of(view)) is None:
            return None
        apps = [app for app in covered_apps(view) if not is_being_restored(view, app)]
        times = {app: next_read_at(view, schedule, app, now) for app in apps}
        if not (due := {app: time for app, time in times.items() if time <= now}):
            return seconds_until(times.values(), now)
        begun = {app: record_of(view, app) for app in due}
        read = {app: await view.read_in_thread(partial(self._read, app)) for app in due}
        definitions = {app: found for app, found in read.items() if found is not None}
        changed = {
            app: definition
            for app, definition in definitions.items()
            if not self._was_found(schedule, begun[app], definition, now)
        }
        since = {app: valid_since(begun[app], due[app], now) for app in changed}
        errors = await self._store_all(changed, since) if changed else {}
        for app in definitions:
            if app in errors:
                _log.warning("definition not backed up", app=app, reason=errors[app])
            elif app in changed:
                self._found[app] = _identity(schedule, changed[app]), now
            await self._update(
                app, partial(_ended, schedule, begun[app], now, errors.get(app, ""))
            )
        self._found = {app: found for app, found in self._found.items() if app in apps}
        await self._thin(schedule, [app for app in changed if app not in errors])
        return 0.0

    def _read(self, app: str) -> AppDefinition | None:
        is_present = self._view.services_of_app(app)
        return read_definition(self._view, self._sealer, app) if is_present else None

    def _was_found(
        self, schedule: Schedule, record: DefinitionBackup, read: AppDefinition, now: datetime
    ) -> bool:
        identity, at = self._found.get(record.app, ((), now))
        is_plain = record.requested_at is None and not record.error
        return (
            is_plain and identity == _identity(schedule, read) and abs(now - at) < _TRUSTED_FOR
        )

    async def _update(
        self, app: str, change: Callable[[DefinitionBackup], DefinitionBackup]
    ) -> None:
        """Change an app's record, unless the app is gone."""
        while self._view.services_of_app(app):
            changes = (put(self._view, change(record_of(self._view, app))),)
            outcome = await self._tools.commit.write([Group(changes, "definition backed up")])
            if not outcome.conflicts:
                return

    async def _store_all(
        self, definitions: Mapping[str, AppDefinition], since: Mapping[str, datetime]
    ) -> dict[str, str]:
        """Return the errors by app."""
        errors, left = dict[str, str](), dict(definitions)
        try:
            async with (
                self._tools.storages.open(None) as repositories,
                (repository := repositories.images()).lock,
                self._tools.copies.running(CopyKind.DEFINITION_BACKUP),
            ):
                stored, images = await repository.contents()
                for app, definition in definitions.items():
                    try:
                        earlier = of_app(stored, app)
                        await self._store(repository, definition, since[app], earlier, images)
                    except ClusterError as error:
                        errors[app] = failure_text(error)
                    del left[app]
        except Exception as error:  # noqa: BLE001 - stored for the user
            errors |= dict.fromkeys(left, failure_text(error))
        return errors

    async def _store(
        self,
        repository: ImageRepository,
        definition: AppDefinition,
        since: datetime,
        earlier: Sequence[Snapshot],
        images: Sequence[Snapshot],
    ) -> None:
        """Store the images first. A lost one does not keep the variables out of the backups."""
        app, known = definition.app, {digest for s in images for digest in digests_in(s)}
        own, on_nodes, lost = dict[str, str](), dict[str, str](), list[str]()
        for image in {i.digest: i for s in definition.specs for i in images_of(s)}.values():
            is_made_here = await self._tools.nodes.is_made_here(image.name)
            if is_made_here:
                own[image.digest] = on_nodes[image.digest] = image.name
            elif is_made_here is None and (image.is_from_deploy or image.digest in known):
                own[image.digest] = image.name
                lost += [] if image.digest in known else [without_digest(image.name)]
        if on_nodes and newest_with(of_app(images, app), on_nodes) is None:
            async with aclosing(self._tools.nodes.archive(list(on_nodes.values()))) as archive:
                await repository.add(app, on_nodes.values(), archive)
        digest = digest_of(definition, own)
        created = created_at(self._view, app, self._view.loaded_cluster().id) or since
        if not earlier or not is_current(earlier[-1], digest, created):
            if earlier and since <= earlier[-1].time:
                since = max(
                    self._tools.clock.now(), earlier[-1].time + timedelta(microseconds=1)
                )
            tags = definition_tags(definition, digest, created)
            await repository.add_definition(app, since, own.values(), encoded(definition), tags)
            _log.info("definition backed up", app=app)
        if lost:
            raise FailedPrecondition(
                f"no running node and no backup has the image {lost[0]}: start the node that"
                " has it, or deploy again"
            )

    async def _thin(self, schedule: Schedule, apps: Sequence[str]) -> None:
        """Delete the definitions that no backup of a volume belongs to, once a day."""
        if unpruned_since(self._view):
            return
        now, covered = self._tools.clock.now(), covered_apps(self._view)
        records = [record_of(self._view, app) for app in apps if app in covered]
        due = [
            r.app for r in records if due_at(UPKEEP, r.thinned_at or r.created_at, now) <= now
        ]
        check = verification_of(self._view)
        if not due or (check is not None and (check.error or check.unverified_since)):
            return  # an old definition may be the only intact one
        try:
            async with (
                self._tools.storages.open(None) as repositories,
                (repository := repositories.images()).lock,
                self._tools.copies.running(CopyKind.CLEANUP),
            ):
                stored, _ = await repository.contents()
                old = [
                    snapshot
                    for app in due
                    for snapshot in await _expired(repositories, schedule, stored, app, now)
                ]
                await repository.forget_definitions(old)
        except ClusterError as error:  # as for old backups, which may have an object lock
            _log.warning("old definitions not deleted from the backups", reason=str(error))
        for app in due:
            await self._update(app, lambda record: replace(record, thinned_at=now))


def _ended(
    schedule: Schedule,
    begun: DefinitionBackup,
    at: datetime,
    error: str,
    record: DefinitionBackup,
) -> DefinitionBackup:
    """Add an attempt's outcome. A request that came meanwhile is still to be served."""
    is_served = record.requested_at == begun.requested_at
    return replace(
        record,
        round=schedule.volumes.round,
        requested_at=None if is_served else record.requested_at,
        checked_at=at,
        saved_at=record.saved_at if error else at,
        error=error,
    )


async def _expired(
    repositories: Repositories,
    schedule: Schedule,
    stored: Sequence[Snapshot],
    app: str,
    now: datetime,
) -> list[Snapshot]:
    if len(definitions := of_app(stored, app)) <= 1:
        return []
    try:
        saved = await read_saved(repositories, app, volume_names(definitions))
    except ClusterError as error:
        _log.warning("old definitions are kept", app=app, reason=str(error))
        return []
    times = [entry.taken_at for entry in saved]
    return expired_definitions(definitions, times, schedule.volumes.retention, now)


def _identity(schedule: Schedule, definition: AppDefinition) -> tuple[object, ...]:
    return schedule.storage, schedule.volumes.round, digest_of(definition)
