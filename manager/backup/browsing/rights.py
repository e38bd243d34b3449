"""Checks that a caller may read a volume's backup: restore it, and copy from its service."""

from datetime import UTC, datetime

from msgspec.structs import replace

from manager.backup.volume_restore.rights import check_caller
from manager.backup.volumes.catalog import Saved
from manager.backup.volumes.node_volumes import NodeVolumes
from manager.backup.volumes.restore_targets import NOWHERE, is_homeless, restored_as, targets_of
from manager.operations.store_writer import WriteChecks
from manager.state.view import View
from shoal.common.engine_http.callers import caller_is_limited
from shoal.model.apps.versions import AppVersion
from shoal.model.errors import ErrorCode, PermissionDenied


async def check_reader(
    view: View, app: str, saved: Saved, nodes: NodeVolumes, checks: WriteChecks
) -> None:
    """The rule of restores, that no service of the volume is privileged, covers `cp` too."""
    if not caller_is_limited():
        return
    mounted = [target for target in targets_of(view, app) if target.name == saved.repository]
    if not mounted:
        raise PermissionDenied(
            f"no service of app {app} mounts volume {saved.repository} any more, so only an"
            " admin can read its backups"
        ).with_code(ErrorCode.NEEDS_ADMIN)
    if saved.taken_at < _first_seen(view, app):
        raise PermissionDenied(
            f"backup {saved.run} is of an earlier app named {app}, whose services were removed,"
            " so only an admin can read it"
        ).with_code(ErrorCode.NEEDS_ADMIN)
    target = next((target for target in mounted if target.copy == saved.copy), mounted[0])
    if is_homeless(view, target):
        target = replace(target, node_id=NOWHERE)
    await check_caller(view, [restored_as(saved, target)], nodes, checks)


def _first_seen(view: View, app: str) -> datetime:
    """Return since when an app with services exists. Its versions outlast a renamed service."""
    versions = (v for v in view.all_keyed(AppVersion) if v.app == app)
    times = [service.created_at for service in view.services_of_app(app)]
    times += (version.created_at for version in versions)
    return min(times, default=datetime.max.replace(tzinfo=UTC))
