"""A deploy warns when an image's VOLUME would lose data."""

from collections.abc import Mapping

import pytest
from msgspec.structs import replace

from manager.apps.compose.conversion import convert
from manager.apps.volumes.image_volumes import image_volume_notices
from manager.store.codec import encode
from manager.store.tables import tables_of
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from shoal.model.objects import ContainerStatus
from shoal.model.volumes.locations import AnonymousVolumes
from tests.builders import make_service, make_task


async def notices(target: str, answer: bytes | None, *unchanged: str) -> list[str]:
    async def ask(node: NodeID, path: str, _: Mapping[str, str]) -> tuple[int, bytes]:
        assert (node, path) == ("n1", "/containers/c1/json")
        if answer is None:
            raise Unavailable("the node is down")
        return 200, answer

    db = {"image": "db", "volumes": [{"type": "volume", "source": "data", "target": target}]}
    app = convert("shop", {"services": {"db": db}, "volumes": {"data": {}}}, {}, {})
    service = make_service("db", app.services["db"].spec)
    task = make_task("t1", service)
    status = replace(task.status, container=ContainerStatus(container_id="c1"))
    kept = AnonymousVolumes(
        id=AnonymousVolumes.id_for(service.id),
        node_id=NodeID("n1"),
        hostname="w1",
        names={"/a": "1", "/b": "2"},
    )
    view = tables_of([service, replace(task, status=status), kept])
    return await image_volume_notices(view, ["shop_db", "shop_gone"], ask, unchanged)


async def test_only_mount_at_exact_volume_path_avoids_the_warning() -> None:
    kinds = {"/db/data": "volume", "/run/secrets/key": "bind"}
    answer = encode({"Mounts": [{"Destination": at, "Type": kinds[at]} for at in kinds]})
    assert await notices("/db/data/", answer) == []
    (notice,) = await notices("/db", answer)
    assert notice.startswith("service db: its image has VOLUME /db/data,")


async def test_changed_service_gets_one_notice_that_keeps_its_other_data_pinned() -> None:
    answer = encode({"Mounts": [{"Destination": at, "Type": "volume"} for at in ("/a", "/b")]})
    (notice,) = await notices("/db", answer)
    assert "VOLUME /a and /b, which is kept across updates on w1" in notice
    assert "pin=false" not in notice
    assert await notices("/db", answer, "shop_db") == []


@pytest.mark.parametrize("answer", [None, b"<html>", b'{"Mounts": null}'])
async def test_unresponsive_node_does_not_fail_the_deploy(answer: bytes | None) -> None:
    assert await notices("/db", answer) == []
