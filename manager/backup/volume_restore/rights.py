"""Checks that a caller who is not an admin may replace the data of volumes."""

from collections.abc import Iterable, Iterator, Sequence

from manager.backup import earlier_apps
from manager.backup.volume_restore.restore_plan import chosen_snapshots
from manager.backup.volumes.catalog import Saved
from manager.backup.volumes.node_volumes import NodeVolumes
from manager.backup.volumes.restore_targets import NOWHERE
from manager.backup.volumes.volume_users import services_using
from manager.cluster_objects.store_writer import WriteChecks
from manager.state.view import View
from shoal.common.engine_http.callers import caller_apps, caller_is_limited, caller_sees
from shoal.model.access.privileges import refuse
from shoal.model.api.volume_backups import RestoreRequest
from shoal.model.apps.data_upgrades import DataSwitch
from shoal.model.apps.versions import AppVersion, app_of
from shoal.model.backups.volume_backups import RestoredVolume
from shoal.model.errors import Conflict, NotFound, PermissionDenied
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.local_volumes import may_be_same, volume_mounts


def specs_using(view: View, volume: str) -> Iterator[ServiceSpec]:
    """Yield the specs that mount a volume now, or would after a rollback."""
    yield from (service.spec for service in services_using(view, volume))
    earlier = [service.previous_spec for service in view.services()]
    earlier += (spec for v in view.all_keyed(AppVersion) for spec in v.services.values())
    for spec in filter(None, earlier):
        if any(may_be_same(volume, mount.source) for mount in volume_mounts(spec)):
            yield spec


def usable_snapshots(
    view: View, source: str, request: RestoreRequest, saved: list[Saved]
) -> list[Saved]:
    """Return the snapshots that the caller may restore; raise if the request needs others."""
    visible = earlier_apps.visible_snapshots(view, source, saved)
    if _has_choice(source, request, saved) and not _has_choice(source, request, visible):
        raise earlier_apps.refusal(source, "restore")
    return visible


def _has_choice(source: str, request: RestoreRequest, saved: Sequence[Saved]) -> bool:
    try:
        chosen_snapshots(source, request, saved)
    except NotFound, Conflict:
        return False
    return True


async def check_caller(
    view: View,
    volumes: Sequence[RestoredVolume | DataSwitch],
    nodes: NodeVolumes,
    checks: WriteChecks,
) -> None:
    if caller_apps():
        await check_own(view, volumes, nodes)
    if caller_is_limited():
        await check_unprivileged(view, volumes, checks)


async def check_unprivileged(
    view: View, volumes: Iterable[RestoredVolume | DataSwitch], checks: WriteChecks
) -> None:
    for volume in volumes:
        for spec in list(specs_using(view, volume.volume)):
            subject = f"volume {volume.name} is for service {spec.name}, which has"
            refuse(subject, await checks.privileges(spec))


async def check_own(
    view: View, volumes: Iterable[RestoredVolume | DataSwitch], nodes: NodeVolumes
) -> None:
    """Refuse volumes that belong to, or are mounted by, an app that the caller may not use."""
    for volume in volumes:
        apps = {app_of(spec.labels) for spec in specs_using(view, volume.volume)}
        if volume.node_id != NOWHERE:
            use = await nodes.use(volume.node_id, volume.hostname, volume.volume)
            if use.exists and (app_of(use.labels) or not apps):
                apps.add(app_of(use.labels))
        if not all(map(caller_sees, apps)):
            raise PermissionDenied(
                f"volume {volume.name} is also used outside of your apps: ask an admin"
            )
