"""Checks that a caller may read a volume's backup: restore it, and copy from its service."""

from msgspec.structs import replace

from manager.backup import earlier_apps
from manager.backup.volume_restore.rights import check_caller
from manager.backup.volumes.catalog import Saved
from manager.backup.volumes.node_volumes import NodeVolumes
from manager.backup.volumes.restore_targets import NOWHERE, is_homeless, restored_as, targets_of
from manager.cluster_objects.store_writer import WriteChecks
from manager.state.view import View
from shoal.common.engine_http.callers import caller_is_limited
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
    if not earlier_apps.own_snapshots(view, app, [saved]):
        raise earlier_apps.refusal(app, "read")
    target = next((target for target in mounted if target.copy == saved.copy), mounted[0])
    if is_homeless(view, target):
        target = replace(target, node_id=NOWHERE)
    await check_caller(view, [restored_as(saved, target)], nodes, checks)
