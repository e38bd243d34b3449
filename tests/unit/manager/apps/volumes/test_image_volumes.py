"""A deploy says once what happens to the data in an image's VOLUME."""

import asyncio
from collections.abc import Mapping

import pytest
from msgspec.structs import replace

from manager.apps.compose.conversion import convert
from manager.apps.volumes.image_volumes import image_volume_notices, unannounced_volumes
from manager.store.codec import encode
from manager.store.tables import tables_of
from shoal.model.changes import Create, Delete
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from shoal.model.objects import ContainerStatus
from shoal.model.volumes.locations import AnonymousVolumes, OutdatedCopy, VolumeClaim
from shoal.model.volumes.written_volumes import AppImageVolumes, NodeWrittenVolumes
from tests.builders import make_service, make_task
from tests.unit.manager.apps.app_cluster import AppCluster, simulated
from tests.unit.manager.apps.placed_apps import app, node_named, service


async def notices(target: str, answer: bytes | None, *unchanged: str) -> list[str]:
    """Return the notices for a service with two replicas."""

    async def ask(node: NodeID, path: str, _: Mapping[str, str]) -> tuple[int, bytes]:
        assert (node, path) == ("n1", "/containers/c1/json")
        if answer is None:
            raise Unavailable("the node is down")
        return 200, answer

    db = service({"type": "volume", "source": "data", "target": target}, deploy={"replicas": 2})
    converted = convert("shop", {"services": {"db": db}, "volumes": {"data": {}}}, {}, {})
    stored = make_service("db", converted.services["db"].spec)
    task = make_task("t1", stored)
    status = replace(task.status, container=ContainerStatus(container_id="c1"))
    deployed = AppImageVolumes(id=AppImageVolumes.id_for("shop"))
    view = tables_of([stored, replace(task, status=status), deployed])
    volumes = await unannounced_volumes(view, ["shop_db", "shop_gone"], ask, unchanged)
    return list(image_volume_notices(view, volumes))


async def test_only_mount_at_exact_volume_path_avoids_the_notice() -> None:
    kinds = {"/db/data": "volume", "/run/secrets/key": "bind", "/tmp": "volume"}
    answer = encode({"Mounts": [{"Destination": at, "Type": kinds[at]} for at in kinds]})
    assert await notices("/db/data/", answer) == []
    assert await notices("/db", answer, "shop_db") == []
    (notice,) = await notices("/db", answer)
    assert notice.startswith("anonymous volumes of db (/db/data): each new task gets an empty")


@pytest.mark.parametrize("answer", [None, b"<html>", b'{"Mounts": null}'])
async def test_unresponsive_node_does_not_fail_the_deploy(answer: bytes | None) -> None:
    assert await notices("/db", answer) == []


@simulated
async def test_first_deploy_after_an_upgrade_pins_and_says_so_once(shop: AppCluster) -> None:
    document = app(db=service(on="w1"), queue=service(on="w1"))
    await shop.deploy(document)
    node = node_named(shop, "w1").id
    kept = [
        AnonymousVolumes(
            id=AnonymousVolumes.id_for(shop.service(name).id),
            node_id=node,
            hostname="w1",
            names={"/data": name, "/tmp": f"{name}-tmp"},
        )
        for name in ("db", "queue")
    ]
    written = NodeWrittenVolumes(id=NodeWrittenVolumes.id_for(node), names=("db",))
    await shop.manager.write(*map(Delete, shop.memory.all_keyed(AppImageVolumes)))
    await shop.manager.write(*map(Create, (*kept, written)))
    await asyncio.sleep(10)
    assert not shop.memory.all_keyed(VolumeClaim)

    before = shop.running("db"), shop.versions()
    assert not (await shop.deploy(document)).changed
    assert shop.notices.count("anonymous volumes of") == 1
    assert "of db (/data), queue (/data): once a service has written" in shop.notices
    await asyncio.sleep(10)
    assert [claim.volume for claim in shop.memory.all_keyed(VolumeClaim)] == ["db"]
    assert (shop.running("db"), shop.versions()) == before

    await shop.deploy(app(db=service(on="w1", image="app:2"), queue=service(on="w1")))
    assert "anonymous volumes of" not in shop.notices


@simulated
async def test_deploy_that_renames_a_service_keeps_its_written_volume(shop: AppCluster) -> None:
    await shop.deploy(app(db=service(on="w1"), cache=service(on="w1")))
    node = node_named(shop, "w1").id
    kept = [
        AnonymousVolumes(
            id=AnonymousVolumes.id_for(shop.service(name).id),
            node_id=node,
            hostname="w1",
            names={"/data": f"of-{name}"},
        )
        for name in ("db", "cache")
    ]
    written = NodeWrittenVolumes(id=NodeWrittenVolumes.id_for(node), names=("of-db",))
    await shop.manager.write(*map(Create, (*kept, written)))
    await asyncio.sleep(10)
    await shop.deploy(app(postgres=service(on="w1")), remove_orphans=True)
    await asyncio.sleep(10)
    assert [copy.volume for copy in shop.memory.all_keyed(OutdatedCopy)] == ["of-db"]
    assert not shop.memory.all_keyed(VolumeClaim)
    assert "Its data in /data stays in volume of-db" in shop.notices
