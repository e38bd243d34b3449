"""A volume with a backup is listed as unused only if no service mounts it."""

from manager.backup.volumes.status import backup_status
from manager.backup.volumes.unused import unused_volumes
from shoal.model.changes import Create
from shoal.model.volumes.locations import AnonymousVolumes
from tests.unit.manager.backup.backed_up_apps import simulated


@simulated
async def test_anonymous_volume_of_a_service_is_not_unused(apps) -> None:
    await apps.deploy({"services": {"db": {"image": "app"}}})
    view = apps.memory
    node = next(iter(view.nodes()))
    key = AnonymousVolumes.id_for(view.service_named("shop_db").id)
    kept = AnonymousVolumes(id=key, node_id=node.id, hostname=node.name, names={"/d": "0a"})
    await apps.manager.write(Create(kept))
    await apps.disks.put(node.id, "0a", "rows")
    await apps.schedule()

    [volume] = backup_status(view, apps.now()).volumes
    assert not list(unused_volumes(view, [volume]))
    assert (volume.state, volume.volume, volume.name_on_node) == ("ok", "shop_db.d", "0a")
    [unused] = unused_volumes(view, [])
    assert (unused.name_on_node, unused.last_at) == ("0a", volume.last_at)
