"""Finds the cluster, the definition and the snapshots of volumes that a request means."""

from collections.abc import Mapping, Sequence

from msgspec import Struct

from manager.backup.definitions.catalog import app_created_at, of_app, valid_at, volume_names
from manager.backup.storage.image_repository import ImageRepository
from manager.backup.storage.repositories import Repositories
from manager.backup.storage.repository import WrongPassphrase
from manager.backup.volumes.catalog import Saved, newest_of_each, up_to
from manager.backup.volumes.storages import read_saved
from shoal.common.backup.restic import Snapshot
from shoal.model.api.definition_restore import DefinitionRestoreRequest
from shoal.model.api.volume_backups import app_command
from shoal.model.backups.app_definitions import OriginalApp
from shoal.model.errors import Conflict, FailedPrecondition, NotFound
from shoal.model.formats.wording import first_names, utc_text

_DATA_ONLY = "restore its volumes without --deploy, and then run `shoal deploy` in its project"


class AppBackups(Struct, frozen=True, kw_only=True):
    """One cluster's definitions of an app, the oldest first, and all its stored images."""

    cluster: str
    repository: ImageRepository
    definitions: Sequence[Snapshot]
    images: Sequence[Snapshot]

    def confirmed(self, definition: str) -> Snapshot:
        if (found := next((s for s in self.definitions if s.id == definition), None)) is None:
            raise Conflict("the definition of the plan has been deleted since: try again")
        return found

    def original_of(self, definition: Snapshot) -> OriginalApp | None:
        """Return the definition's app, unless some later backups are those of another app."""
        created = app_created_at(definition)
        existed_at = max(created, definition.time)
        if any(app_created_at(other) > existed_at for other in self.definitions):
            return None
        return OriginalApp(cluster=self.cluster, created_at=created)


async def find_backups(
    repositories: Repositories, app: str, wanted: str, preferred: str
) -> AppBackups:
    """Return the backups of the `wanted` cluster, the `preferred` one, or the only one."""
    clusters = await repositories.clusters()
    meant = [c for c in clusters if c.startswith(wanted) or wanted.startswith(c)]
    if wanted and not meant:
        known = f"it has {first_names(clusters, 10)}" if clusters else _DATA_ONLY
        raise NotFound(f"the storage has no apps of a cluster {wanted[:40]!r}: {known}")
    found, others, locked = dict[str, AppBackups](), set[str](), list[WrongPassphrase]()
    for cluster in sorted(meant, key=lambda cluster: not preferred.startswith(cluster)):
        repository = repositories.images(cluster)
        try:
            definitions, images = await repository.contents()
        except WrongPassphrase as error:  # clusters with other passphrases may share the place
            locked.append(error)
            continue
        others.update(snapshot.tags.get("app", "") for snapshot in definitions)
        if own := of_app(definitions, app):
            found[cluster] = AppBackups(
                cluster=cluster, repository=repository, definitions=own, images=images
            )
            if preferred.startswith(cluster):
                break
    if locked and len(locked) == len(meant):
        raise locked[0]
    return _the_only(app, found, sorted(others))


def _the_only(app: str, found: Mapping[str, AppBackups], apps: Sequence[str]) -> AppBackups:
    if not found:
        known = f" (it has those of {first_names(apps, 10)})" if apps else ""
        raise NotFound(
            f"the storage has no definition of app {app}{known}. Backups have one since Shoal"
            f" 0.4, if the schedule has --volumes. Otherwise {_DATA_ONLY}"
        )
    if len(found) > 1:
        lines = (
            f"  --from-cluster {cluster}    last changed {utc_text(one.definitions[-1].time)}"
            for cluster, one in found.items()
        )
        heading = f"{len(found)} clusters have backed up an app {app} there: choose one"
        raise FailedPrecondition("\n".join((heading, *lines)))
    return next(iter(found.values()))


async def volume_snapshots(
    repositories: Repositories, app: str, backups: AppBackups
) -> list[Saved]:
    """Return all snapshots that the definitions' cluster has taken of their volumes."""
    everything = await read_saved(repositories, app, volume_names(backups.definitions))
    return [entry for entry in everything if entry.cluster.startswith(backups.cluster)]


def choose(
    saved: Sequence[Saved], app: str, backups: AppBackups, request: DefinitionRestoreRequest
) -> tuple[Snapshot, list[Saved]]:
    """Return a definition, and the newest snapshot of each volume that it may need."""
    see = f"see `{app_command('backups', app)}`"
    if request.definition:
        confirmed = [entry for entry in saved if entry.snapshot in request.snapshots]
        if len(confirmed) < len(set(request.snapshots)):
            raise Conflict(f"a backup of the plan has been deleted since: {see}")
        return backups.confirmed(request.definition), newest_of_each(confirmed)
    of_run = [entry for entry in saved if entry.run == request.backup]
    if request.backup and not of_run:
        raise NotFound(
            f"app {app} of cluster {backups.cluster} has no backup {request.backup[:80]!r} with"
            f" a definition: {see}"
        )
    at = max((entry.taken_at for entry in of_run), default=request.at)
    if (newest := valid_at(backups.definitions, at)) is None:
        raise NotFound(
            f"app {app} has no definition that old; its first is of"
            f" {utc_text(backups.definitions[0].time)}. For earlier data, {_DATA_ONLY}"
        )
    replaced = {(entry.repository, entry.copy) for entry in of_run}
    others = [
        entry
        for entry in saved
        if not entry.is_replaced_data and (entry.repository, entry.copy) not in replaced
    ]
    chosen, names = newest_of_each([*up_to(others, at), *of_run]), volume_names([newest])
    # A later release may not run on this data, as when backups of volumes have been failing.
    times = [entry.taken_at for entry in chosen if entry.repository in names]
    if not times:
        return newest, chosen
    return valid_at(backups.definitions, max(times)) or backups.definitions[0], chosen
