"""Decides which volumes of a backup a `shoal rollback --with-data` replaces. Pure."""

from collections.abc import Collection, Iterable, Iterator, Sequence

from manager.apps.history.releases import History
from manager.backup.volume_restore.restore_plan import Restoration, plan_restore
from manager.backup.volumes.catalog import Saved
from manager.backup.volumes.coverage import FIRST_COPY, AppVolume
from manager.backup.volumes.restore_targets import (
    is_homeless,
    placed,
    targets_of,
    unused_volume,
)
from manager.backup.volumes.volume_users import services_using
from manager.state.view import View
from shoal.model.api.volume_backups import RestoreRequest
from shoal.model.apps.versions import AppVersion
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.local_volumes import may_be_same, volume_mounts


def is_only_read(volume: str, specs: Iterable[ServiceSpec]) -> bool:
    """Whether the specs mount a named volume, and none of them can write to it."""
    mounts = [m for spec in specs for m in volume_mounts(spec) if may_be_same(volume, m.source)]
    return bool(mounts) and all(mount.read_only for mount in mounts)


def unwritten_volumes(view: View, history: History, version: AppVersion) -> set[str]:
    """Return the volumes that the app has only read, from this version on."""
    later = (other for other in history.versions if other.number >= version.number)
    specs = [spec for other in later for spec in other.services.values()]
    specs += (service.spec for service in view.services_of_app(version.app))
    names = {target.name for target in targets_of(view, version.app)} | _mounted(version)
    return {name for name in names if is_only_read(name, specs)}


def plan_volumes(
    view: View, version: AppVersion, saved: Sequence[Saved], skipped: Collection[str]
) -> Restoration:
    """Pair the snapshots with the app's present volumes, and those that `version` had."""
    dropped = dict(_dropped(view, version, saved))
    planned = Restoration((), ())
    if others := [entry for entry in saved if entry not in dropped]:
        planned = plan_restore(view, version.app, RestoreRequest(), others, skipped)
    volumes = (*planned.volumes, *placed(view, list(dropped.items()), ""))
    return Restoration(volumes, planned.omissions)


def _mounted(version: AppVersion) -> set[str]:
    return {mount.source for spec in version.services.values() for mount in volume_mounts(spec)}


def _dropped(
    view: View, version: AppVersion, saved: Sequence[Saved]
) -> Iterator[tuple[Saved, AppVolume]]:
    """Yield the version's volumes that a node still has, but that no service mounts now.

    Of a volume with several copies, nothing records any longer which node has which.
    """
    names = _mounted(version) - {s.repository for s in saved if s.copy != FIRST_COPY}
    for entry in saved:
        if entry.repository in names and not services_using(view, entry.repository):
            target = unused_volume(view, version.app, entry.repository)
            if not is_homeless(view, target):
                yield entry, target
