"""Restores an app that the cluster lacks: its volumes first, then an ordinary deploy."""

from collections.abc import Iterator, Sequence
from datetime import datetime
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from manager.apps.commands.deployer import Deployer, patience_of
from manager.apps.history.versions import followed_version
from manager.apps.intents.kinds import Restore
from manager.apps.services.shared_objects import payload_changes
from manager.backup.definitions import intent as intents
from manager.backup.definitions.choice import AppBackups, choose, find_backups, volume_snapshots
from manager.backup.definitions.definition import AppDefinition, decoded
from manager.backup.definitions.volume_plan import needed_volumes, plan_volumes, restored_paths
from manager.backup.images.nodes import NodeImages
from manager.backup.images.to_node import load_images
from manager.backup.storage.image_repository import names_in, sources_of
from manager.backup.storage.repositories import Repositories
from manager.backup.volume_restore import restore_plan, restore_requests
from manager.backup.volume_restore.cautions import about_doubts, unconfirmed_doubt
from manager.backup.volume_restore.restore_plan import Restoration
from manager.backup.volume_restore.room import RestoreRoom
from manager.backup.volume_restore.room_advice import way_to_room
from manager.backup.volumes.node_volumes import NodeVolumes
from manager.backup.volumes.storages import Storages
from manager.cluster_objects.operations import ClusterOperations
from manager.cluster_objects.secrets_and_configs import new_secret
from shoal.common.backup.restic import Snapshot
from shoal.common.clock import Clock
from shoal.model.api.apps.deploys import Plan
from shoal.model.api.definition_restore import (
    DefinitionDeploy,
    DefinitionRestorePlan,
    DefinitionRestoreRequest,
)
from shoal.model.api.volume_backups import RestoreRequest, RestoreState, RestoreStatus
from shoal.model.apps.domains import served_domains
from shoal.model.apps.versions import short_name
from shoal.model.backups.volume_backups import AppRestore
from shoal.model.changes import Group
from shoal.model.errors import FailedPrecondition, NotFound, Unavailable
from shoal.model.formats.wording import counted, first_names, utc_text
from shoal.model.ids import SecretID
from shoal.model.spec.secrets_and_configs import PayloadSpec
from shoal.model.spec.service import ServiceSpec

_NAMED = 10


class _Planned(Struct, frozen=True):
    plan: DefinitionRestorePlan
    restoration: Restoration


class DefinitionRestore:
    """One request of an admin, on the leader. Each can be repeated after an interruption."""

    def __init__(
        self,
        operations: ClusterOperations,
        clock: Clock,
        deployer: Deployer,
        storages: Storages,
        nodes: tuple[NodeImages, NodeVolumes],
        app: str,
        request: DefinitionRestoreRequest,
    ) -> None:
        self._operations = operations
        self._view = operations.memory
        self._now = clock.now
        self._deployer = deployer
        self._storages = storages
        self._nodes, volumes = nodes
        way = partial(way_to_room, self._view)
        self._room = RestoreRoom(volumes, storages, request.source, way)
        self._app = app
        self._request = request
        self._of_volumes = volume_request(request)
        cluster = self._view.cluster()
        self._cluster = cluster.id if cluster is not None else ""

    async def plan(self) -> DefinitionRestorePlan:
        """Return what would happen, or raise what the deploy or the restore would."""
        return (await self._plan()).plan

    async def restore_volumes(self) -> RestoreStatus:
        restoration = (await self._plan()).restoration
        write = self._operations.writer.write
        if not restoration.volumes:
            raise FailedPrecondition(f"app {self._app} has no volume to restore")
        await write(lambda: (self._ending_earlier(), None))

        def decide() -> tuple[Group, RestoreStatus]:
            self._check_absent()
            return restore_requests.start_restore(
                self._operations, self._app, self._of_volumes, restoration, self._now()
            )

        return await write(decide)

    async def deploy(self) -> DefinitionDeploy:
        """Load the images, and store the deploy, which the leader then carries out."""
        view, app, request = self._view, self._app, self._request
        patience_of(request.timeout)
        is_repeated = await self._deployer.repeated(app, request.request_id) is not None
        async with self._storages.open(request.source) as repositories:
            backups = await self._backups(repositories)
            snapshot = backups.confirmed(request.definition)
            definition = decoded(await backups.repository.read_definition(snapshot), app)
            needed = needed_volumes(definition, request.skipped_volumes)
            if not is_repeated:
                self._check_absent()
                restored_paths(view, app, needed, request.snapshots)
                await load_missing_images(self._nodes, backups, snapshot)
        definition, _ = intents.fitted(view, definition, {volume.name for volume in needed})
        intent = self._intent(backups, definition)
        if not is_repeated:
            self._check_absent()
            await self._deployer.dry_run(intent)  # a refusal must leave the secrets as they are
            await store_secrets(self._operations, definition, self._now())
            paths = restored_paths(view, app, needed, request.snapshots)
            sealer = self._operations.sealer
            original = backups.original_of(snapshot)
            intent = replace(
                intents.restore_intent(
                    definition, sealer, self._now(), intent.stopped, paths, original
                ),
                confirmed=request.confirmed,
                request_id=request.request_id or self._operations.ids.new(),
            )
            await self._deployer.begin(intent, request.timeout)
        return DefinitionDeploy(
            version=followed_version(view, app, request.request_id or intent.request_id),
            stopped=tuple(short_name(definition.services[n].spec) for n in intent.stopped),
        )

    async def _plan(self) -> _Planned:
        view, app, request = self._view, self._app, self._request
        self._check_absent()
        earlier = self._ending_earlier()
        async with self._storages.open(request.source) as repositories:
            backups = await self._backups(repositories)
            history = await volume_snapshots(repositories, app, backups)
            snapshot, saved = choose(history, app, backups, request)
            definition = decoded(await backups.repository.read_definition(snapshot), app)
        await _missing_images(self._nodes, backups, snapshot)
        needed = needed_volumes(definition, request.skipped_volumes)
        definition, notes = intents.fitted(view, definition, {v.name for v in needed})
        intent = self._intent(backups, definition)
        deploy = await self._deployer.dry_run(intent)
        restoration = plan_volumes(
            view, definition, needed, saved, request.node, self._operations.ids
        )
        room = tuple(await self._room.check(restoration.volumes))
        restoration = replace(restoration, room=room)
        volumes = restore_plan.describe(
            view, app, self._of_volumes, restoration, self._now(), will_deploy=True
        )
        fate = "is replaced" if needed else "goes on"
        before = [
            *_contents(backups.cluster, snapshot, definition),
            *([f"the restore that waits for a deploy {fate}"] if earlier.changes else []),
        ]
        after = [
            *about_doubts(app, self._of_volumes, restoration.volumes, history, _flags(request)),
            *notes,
            *intents.replaced_settings(view, self._operations.sealer, definition),
            *await self._privileges(definition),
            *self._beside_the_original(backups, definition),
            *intents.shared_with_others(view, definition),
            *_warnings(deploy),
        ]
        plan = DefinitionRestorePlan(
            app=app,
            cluster=backups.cluster,
            definition=snapshot.id,
            volumes=volumes.volumes,
            effects=(*map(_sentence, before), *volumes.effects, *map(_sentence, after)),
            risks=deploy.risks,
            refusal=unconfirmed_doubt(self._of_volumes, restoration.volumes, history),
        )
        return _Planned(plan, restoration)

    def _check_absent(self) -> None:
        if self._view.services_of_app(app := self._app):
            raise FailedPrecondition(
                f"app {app} has services. Leave out --deploy to restore only its volumes, or"
                f" remove it first with `shoal rm {app}`, which keeps the volumes and deletes"
                " the app's history"
            )

    def _ending_earlier(self) -> Group:
        """End a restore that waits for a deploy: it may be of another time, or lack volumes."""
        restore = self._view.keyed(AppRestore, self._app)
        if restore is not None and restore.state == RestoreState.WAITING:
            self._check_absent()
            return restore_requests.cancel_restore(self._view, self._app, self._now())
        restore_requests.check_idle(self._view, self._app)
        return Group(())

    async def _backups(self, repositories: Repositories) -> AppBackups:
        preferred = self._cluster if self._request.source is None else ""
        return await find_backups(repositories, self._app, self._request.cluster, preferred)

    def _is_foreign(self, backups: AppBackups) -> bool:
        return not self._cluster.startswith(backups.cluster)

    def _intent(self, backups: AppBackups, definition: AppDefinition) -> Restore:
        stopped = intents.cron_jobs(definition) if self._is_foreign(backups) else ()
        return intents.restore_intent(definition, self._operations.sealer, self._now(), stopped)

    async def _privileges(self, definition: AppDefinition) -> list[str]:
        return [
            f"service {short_name(spec)} is privileged: it has {first_names(found, _NAMED)}"
            for spec in definition.specs
            if (found := await self._privileges_of(spec))
        ]

    async def _privileges_of(self, spec: ServiceSpec) -> list[str]:
        checks = self._operations.checks
        try:
            return await checks.privileges(spec)
        except Unavailable:  # a lost node is a usual reason for a restore
            return checks.known_privileges(self._operations.memory, spec)

    def _beside_the_original(
        self, backups: AppBackups, definition: AppDefinition
    ) -> Iterator[str]:
        if not self._is_foreign(backups):
            return
        if jobs := [
            short_name(definition.services[n].spec) for n in intents.cron_jobs(definition)
        ]:
            yield (
                "these cron jobs stay stopped, because the original may still run them:"
                f" {first_names(jobs, _NAMED)}"
            )
        if domains := sorted(served_domains(definition.specs)):
            yield f"visitors come once the DNS points here: {first_names(domains, _NAMED)}"


async def store_secrets(
    operations: ClusterOperations, definition: AppDefinition, now: datetime
) -> None:
    """Store the secrets ahead of the deploy, because the settings name them by their IDs."""

    def storing(spec: PayloadSpec) -> tuple[Group, None]:
        secret = new_secret(operations.sealer, spec, SecretID(operations.ids.new()), now)
        changes = payload_changes(operations.memory, secret, operations.sealer)
        return Group(changes, f"restore of {definition.app}"), None

    for spec in intents.stored_secrets(definition):
        await operations.writer.write(partial(storing, spec))


async def _missing_images(
    nodes: NodeImages, backups: AppBackups, definition: Snapshot
) -> dict[str, Snapshot]:
    """Return the images that no node has, each with the snapshot to load."""
    names = names_in(definition)
    missing = {d: n for d, n in names.items() if not await nodes.is_on_a_node(n)}
    sources = sources_of(backups.images, missing)
    for digest, name in missing.items():
        if digest not in sources:
            raise NotFound(
                f"{backups.repository.location} lacks the image {name.partition('@')[0]}:"
                " choose another backup with --at, or restore without --deploy and run"
                " `shoal deploy` in the app's project"
            )
    return {missing[digest]: snapshot for digest, snapshot in sources.items()}


async def load_missing_images(
    nodes: NodeImages, backups: AppBackups, definition: Snapshot
) -> None:
    missing = await _missing_images(nodes, backups, definition)
    for snapshot in {snapshot.id: snapshot for snapshot in missing.values()}.values():
        names = [name for name, source in missing.items() if source.id == snapshot.id]
        await load_images(nodes, backups.repository, snapshot, names)


def volume_request(request: DefinitionRestoreRequest) -> RestoreRequest:
    return RestoreRequest(
        at=request.at,
        backup=request.backup,
        node=request.node,
        skip_backup=request.skip_backup,
        source=request.source,
    )


def _flags(request: DefinitionRestoreRequest) -> list[str]:
    flags = ["--deploy"]
    flags += ["--from-cluster", request.cluster] if request.cluster else []
    flags += (word for volume in request.skipped_volumes for word in ("--skip-volume", volume))
    return flags


def _contents(cluster: str, snapshot: Snapshot, definition: AppDefinition) -> Iterator[str]:
    services = first_names(sorted(map(short_name, definition.specs)), _NAMED)
    yield (
        f"the app is deployed as cluster {cluster} had it on {utc_text(snapshot.time)}:"
        f" {services}"
    )
    counts = {
        "image": len(names_in(snapshot)),
        "variable": len(definition.settings.values),
        "secret": len(definition.secrets),
        "config": len(definition.configs),
    }
    if parts := [counted(count, noun) for noun, count in counts.items() if count]:
        yield f"the backup also has {', '.join(parts)}"


def _warnings(deploy: Plan) -> Sequence[str]:
    return [
        *deploy.notices,
        *(
            f"warning: service {change.name}: {text}"
            for change in deploy.changes
            for text in (*([change.reason] if change.unplaced else []), *change.obstacles)
        ),
        *(risk.warning for risk in deploy.risks),
    ]


def _sentence(text: str) -> str:
    return f"{text[0].upper()}{text[1:].rstrip('.')}."
