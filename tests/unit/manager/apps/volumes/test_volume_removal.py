"""Which volumes `shoal rm --volumes` deletes."""

import msgspec
import pytest

from manager.api.live.inventory import HostAnswer, _volumes
from manager.apps.commands.removal import AppRemover
from manager.apps.volumes.volume_removal import VolumeNodes
from shoal.cli.apps.remove import _summary
from shoal.model.api.hosts import NODE_DOWN, Inventory, InventoryItem
from shoal.model.apps.records import ExternalVolumes
from shoal.model.errors import Conflict, NotFound
from shoal.model.stack_labels import APP_LABEL
from tests.unit.manager.api.manager_api import WORKER
from tests.unit.manager.apps.app_cluster import APP, project, simulated


def app_with(**volumes):
    mounts = [{"type": "volume", "source": key, "target": f"/{key}"} for key in volumes]
    return project(db={"image": "db", "volumes": mounts}) | {"volumes": volumes}


def volume(name, hostname="w1", app=APP, **fields):
    return InventoryItem(
        id=f"{hostname}/{name}", name=name, hostname=hostname, app=app, **fields
    )


class Nodes:
    """The volumes on the nodes. The first `busy` removals are refused."""

    def __init__(self, cluster, *items, busy=0):
        self.items, self.busy = list(items), busy
        manager = cluster.manager
        nodes = VolumeNodes(self._inventory, self._remove)
        self.remover = AppRemover(manager.operations, manager.clock, APP, nodes)

    async def _inventory(self):
        return Inventory(items=tuple(self.items))

    async def _remove(self, item):
        self.busy -= 1
        if self.busy >= 0:
            raise Conflict("volume is in use")
        self.items.remove(item)


@simulated
async def test_only_the_volumes_that_are_the_apps_alone_are_deleted(cluster):
    given = {"external": True, "name": "given"}
    await cluster.deploy(
        app_with(data={}, given=given, shared={}, mounted={}, theirs={}, restored={})
    )
    await cluster.deploy(app_with(shared={"external": True, "name": "shop_shared"}), app="blog")
    nodes = Nodes(
        cluster,
        volume("shop_data", services=("shop_db",)),
        volume("shop_data", "w2"),
        volume("shop_dropped_long_ago"),
        volume("shop_restored", app=""),
        volume("given", app=""),
        volume("shop_shared", services=("blog_db", "shop_db")),
        volume("shop_mounted", containers=("debug",)),
        volume("shop_theirs", app="other"),
        volume("shop_x_data", app="shop_x"),
        busy=3,
    )
    planned = await nodes.remover.plan()
    assert len(nodes.items) == 9
    assert await nodes.remover.remove() == planned
    assert planned.volumes == (
        "shop_data on w1",
        "shop_data on w2",
        "shop_dropped_long_ago on w1",
        "shop_restored on w1",
    )
    assert planned.volume_notes == {
        "given": "it is external",
        "shop_shared": "service blog_db uses it",
        "shop_mounted": "container debug uses it",
        "shop_theirs": "another app has created it",
    }
    assert {item.name for item in nodes.items} == {*planned.kept_volumes, "shop_x_data"}
    assert not planned.is_incomplete
    assert not cluster.memory.all_keyed(ExternalVolumes)


@simulated
async def test_volume_of_an_app_that_can_be_rolled_back_is_spared(cluster):
    await cluster.deploy(app_with(data={}))
    await cluster.deploy(app_with(data={"external": True, "name": "shop_data"}), app="blog")
    await cluster.manager.operations.services.remove("blog_db")
    removal = await Nodes(cluster, volume("shop_data")).remover.remove()
    assert removal.volume_notes == {"shop_data": "app blog uses it"}


@simulated
async def test_repeated_removal_deletes_what_a_node_kept_but_never_an_external_volume(cluster):
    await cluster.deploy(app_with(data={}, old={"name": "precious"}))
    await cluster.deploy(app_with(data={}, old={"name": "precious", "external": True}))
    nodes = Nodes(cluster, volume("shop_data", state=NODE_DOWN), volume("precious"))
    removal = await nodes.remover.remove()
    assert removal.is_incomplete
    assert removal.volume_notes["shop_data"] == (
        "node w1 does not respond; run `shoal rm shop --volumes` when it is back,"
        " to delete that copy"
    )
    nodes.items[0] = volume("shop_data")
    assert (await nodes.remover.remove()).volumes == ("shop_data on w1",)
    assert nodes.items == [volume("precious")]
    with pytest.raises(NotFound, match="app shop not found"):
        await nodes.remover.remove()


@simulated
async def test_volume_that_a_node_refuses_to_delete_is_reported(cluster):
    await cluster.deploy(app_with(data={}))
    removal = await Nodes(cluster, volume("shop_data"), busy=99).remover.remove()
    assert (removal.is_incomplete, removal.volumes) == (True, ())
    assert removal.volume_notes["shop_data"].startswith("on w1: volume is in use")


@simulated
async def test_name_of_a_service_removes_nothing(cluster):
    await cluster.deploy(app_with(data={}))
    remover = AppRemover(cluster.manager.operations, cluster.manager.clock, "shop_db")
    with pytest.raises(NotFound, match="that is a service of app shop"):
        await remover.remove()


@simulated
async def test_files_of_plugins_shares_and_host_paths_are_not_said_to_be_deleted(cluster):
    """Only the node knows: `data` existed before the file gave it the options of a share."""
    nfs = {"type": "nfs", "o": "addr=10.9.9.9", "device": ":/srv"}
    await cluster.deploy(app_with(data={"driver_opts": nfs}))
    on_node = [
        {
            "Name": f"shop_{key}",
            "Driver": driver,
            "Options": options,
            "Labels": {APP_LABEL: APP},
        }
        for key, driver, options in (
            ("data", "local", None),
            ("nas", "local", nfs),
            ("memory", "local", {"type": "tmpfs", "device": "tmpfs"}),
            ("cloud", "rclone", None),
        )
    ]
    items = msgspec.json.encode({"Volumes": on_node})
    answer = HostAnswer(node=WORKER, items=items, containers=b"[]")
    nodes = Nodes(cluster, *_volumes(cluster.memory, [answer]))
    assert [
        line for line in _summary(await nodes.remover.plan(), "remove", "") if "volume" in line
    ] == [
        "- remove volume shop_data on w1 with its data",
        (
            "- remove volume shop_nas on w1; its files stay on the share, device or host path"
            " that it mounts"
        ),
        "- remove volume shop_memory on w1 with its data",
        "- remove volume shop_cloud on w1; its plugin rclone decides whether its files stay",
    ]
