"""Gives a recreated cluster the apps that were deployed or changed after its backup.

The app's services are replaced by stopped ones of the newer definition, before any has run.
Their volumes then wait on old nodes, so the ordinary steps restore and start them.
"""

from collections.abc import Callable, Iterable

from msgspec import Struct
from msgspec.structs import replace

from manager.apps.commands.deployer import Deployer
from manager.apps.history.versions import running_rollout
from manager.backup.definitions import intent as intents
from manager.backup.definitions.catalog import of_app
from manager.backup.definitions.choice import AppBackups, choose, volume_snapshots
from manager.backup.definitions.definition import AppDefinition, decoded, read_definition
from manager.backup.definitions.restore import load_missing_images, store_secrets
from manager.backup.images.nodes import NodeImages
from manager.backup.recreation import replaced_apps
from manager.backup.recreation.progress import progress_in
from manager.backup.recreation.recreation_steps import changed_apps, later_apps, record_in
from manager.backup.storage.repositories import Repositories
from manager.backup.volumes.catalog import Saved
from manager.backup.volumes.storages import Storages
from manager.cluster_objects.operations import ClusterOperations
from manager.cluster_objects.wait_until import wait_until
from manager.state.view import awaits_take_over
from shoal.common.backup.file_names import short_id
from shoal.common.backup.restic import Snapshot
from shoal.common.clock import Clock
from shoal.model.api.definition_restore import DefinitionRestoreRequest
from shoal.model.api.volume_backups import app_command
from shoal.model.apps.risks import RiskKind
from shoal.model.backups.app_definitions import OriginalApp
from shoal.model.backups.recreation import LaterApps, LaterDefinition
from shoal.model.backups.take_over import TAKE_OVER_COMMAND
from shoal.model.changes import Change, Group
from shoal.model.errors import ClusterError, FailedPrecondition, Unavailable
from shoal.model.rollouts import AppRollout

_ROLLOUT_SECONDS = 600.0


class _Later(Struct, frozen=True):
    """A definition, and the snapshots of volumes that belong to it."""

    backups: AppBackups
    snapshot: Snapshot
    definition: AppDefinition
    saved: list[Saved]


class LaterDefinitions:
    """Each request can be repeated after an interruption."""

    def __init__(
        self,
        operations: ClusterOperations,
        clock: Clock,
        deployer: Deployer,
        storages: Storages,
        nodes: NodeImages,
    ) -> None:
        self._operations = operations
        self._view = operations.memory
        self._now = clock.now
        self._deployer = deployer
        self._storages = storages
        self._nodes = nodes

    async def find(self) -> LaterApps:
        record = record_in(self._view)
        if self._storages.scheduled() is None:
            return LaterApps()
        changed = []
        async with self._storages.open(None) as repositories:
            definitions, _ = await repositories.images().contents()
            for app in changed_apps(self._view, record, definitions):
                try:
                    is_changed = await self._read(repositories, app) is not None
                except ClusterError:  # `bring_back` reports it, and the other apps go on
                    is_changed = True
                changed += [app] if is_changed else []
        apps = later_apps(self._view, record, definitions)
        return LaterApps(apps=apps, changed=tuple(changed))

    async def _read(self, repositories: Repositories, app: str) -> _Later | None:
        """Return None if the cluster's backup has the definition that fits the app's data."""
        view, record, repository = self._view, record_in(self._view), repositories.images()
        definitions, images = await repository.contents()
        backups = AppBackups(
            cluster=short_id(view.loaded_cluster().id),
            repository=repository,
            definitions=of_app(definitions, app),
            images=images,
        )
        if not backups.definitions:
            return None
        history = await volume_snapshots(repositories, app, backups)
        snapshot, saved = choose(history, app, backups, DefinitionRestoreRequest(at=record.at))
        if snapshot.time > (record.at or snapshot.time):
            return None
        may_stay = bool(view.services_of_app(app)) and app not in progress_in(view).replacing
        if may_stay and snapshot.time <= record.backup_taken_at:
            return None
        definition = decoded(await repository.read_definition(snapshot), app)
        if may_stay:
            present = read_definition(view, self._operations.sealer, app)
            if replaced_apps.is_same_release(present, definition):
                return None
        return _Later(backups, snapshot, definition, saved)

    async def bring_back(self, app: str) -> LaterDefinition:
        view, record = self._view, record_in(self._view)
        if app in progress_in(view).replaced:
            return LaterDefinition()
        if replaced_apps.is_deployed_by_user(view, record, app):
            return await self._keep(app)
        request_id = replaced_apps.request_id(record)
        async with self._storages.open(None) as repositories:
            if (later := await self._read(repositories, app)) is None:
                return LaterDefinition()
            if replaced_apps.is_in_use(view, record, app):
                if not awaits_take_over(view):
                    return await self._keep(app)
                return LaterDefinition(obstacles=(_already_in_use(app),))
            restored = {v.name for v in later.definition.volumes if not v.is_excluded}
            definition, notes = intents.fitted(view, later.definition, restored)
            await load_missing_images(self._nodes, later.backups, later.snapshot)
        if await self._deployer.repeated(app, request_id) is None:
            await self._deploy(
                definition, later.backups.original_of(later.snapshot), request_id
            )
        if not await wait_until(view, lambda: not running_rollout(view, app), _ROLLOUT_SECONDS):
            raise Unavailable(f"its deploy has not ended: see `shoal ps {app}`")
        rollout = view.keyed(AppRollout, app)
        if rollout is None or rollout.result is None or not rollout.result.succeeded:
            why = rollout.result.summary if rollout and rollout.result else "it was removed"
            await self._write(lambda: replaced_apps.removing(view, record_in(view), app))
            raise FailedPrecondition(why)
        await self._write(
            lambda: replaced_apps.awaiting_data(view, record_in(view), definition, later.saved)
        )
        return LaterDefinition(
            defined_at=later.snapshot.time, remarks=tuple(f"App {app}: {n}." for n in notes)
        )

    async def _keep(self, app: str) -> LaterDefinition:
        await self._write(lambda: replaced_apps.keeping(self._view, app))
        return LaterDefinition()

    async def _deploy(
        self, definition: AppDefinition, original: OriginalApp | None, request_id: str
    ) -> None:
        view, app, operations = self._view, definition.app, self._operations
        stopped = tuple(definition.services)
        intent = intents.restore_intent(
            definition, operations.sealer, self._now(), stopped, original=original
        )

        def removing() -> tuple[Change, ...]:
            return tuple(replaced_apps.removing(view, record_in(view), app))

        await self._deployer.check(intent, removing())  # a refusal must leave the app as it is
        await self._write(removing)
        await store_secrets(operations, definition, self._now())
        # The admin has asked for this definition, and the app that it replaces is gone already.
        intent = replace(intent, request_id=request_id, confirmed=tuple(RiskKind))
        await self._deployer.begin(intent, 0)

    async def _write(self, decide: Callable[[], Iterable[Change]]) -> None:
        reason = "a later backup has a newer definition"
        await self._operations.writer.write(lambda: (Group(tuple(decide()), reason), None))


def _already_in_use(app: str) -> str:
    return (
        f"App {app} was changed after this backup, but is already in use here, and stays as it"
        " is. Its data may be newer than its release and settings: deploy it again. Without its"
        f" project, before the take-over: `shoal rm {app} --volumes`, which deletes what it has"
        f" written here, and `{app_command('restore', app, ('--deploy',))}`. To go on as it"
        f" is: `{TAKE_OVER_COMMAND}`."
    )
