"""What stays after `docker service rm` and `docker stack rm`, which sends the same requests."""

from manager.apps.commands.version_recorder import VersionRecorder
from shoal.model.volumes.locations import AnonymousVolumes, OutdatedCopy
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated


@simulated
async def test_anonymous_volume_that_was_kept_as_data_stays(shop: AppCluster) -> None:
    await shop.deploy(project(web="web", db="db"))
    db = shop.service("db")
    (task,) = shop.memory.tasks_of_service(db.id)
    identity = AnonymousVolumes.id_for(db.id)
    await shop.manager.create(
        AnonymousVolumes(id=identity, node_id=task.node_id, hostname="", names={"/data": "f00"})
    )
    recorder = VersionRecorder(shop.manager.operations, shop.manager.clock)
    for name in ("shop_db", "shop_web"):
        await recorder.remove(name)
    assert not shop.memory.services_of_app("shop")
    (copy,) = shop.memory.all_keyed(OutdatedCopy)
    assert (copy.volume, copy.node_id, copy.path) == ("f00", task.node_id, "/data")
