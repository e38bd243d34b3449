"""A volume's removal ends when the managers know of it, so that the next deploy does too."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from shoal.model.changes import Update
from shoal.model.volumes.locations import NodeVolumes, VolumeReport
from tests.polling import until
from tests.simulation.app_model.connections import serving_agent
from tests.unit.manager.api.manager_api import WORKER, manager_api

REQUESTS = {
    "volume rm": "/shoal/v1/volume?name=shop_data&node=w1",
    "dashboard": f"/shoal/v1/nodes/{WORKER}/volumes/shop_data",
    "rm --volumes": "/shoal/v1/apps/shop?volumes=1",
}
LABELS = {"com.docker.stack.namespace": "shop"}
LISTED = {"Volumes": [{"Name": "shop_data", "Driver": "local", "Labels": LABELS}]}


@asynccontextmanager
async def cluster_with_volume(directory: Path, refusal: str = "") -> AsyncIterator:
    """Yield the manager, a client, and the deletions that the volume's node has got."""
    deletions: list[str] = []

    async def answer(node: str, target: str, _headers: object) -> tuple[int, bytes]:
        if "shop_data" in target:
            deletions.append(target)
            return (409, msgspec.json.encode({"message": refusal})) if refusal else (204, b"")
        if target.startswith("/volumes"):
            return 200, msgspec.json.encode(LISTED if node == WORKER else {"Volumes": []})
        return 200, b"[]"

    async with manager_api(directory) as (manager, client):
        manager.agents.connect = serving_agent(answer)
        report = VolumeReport(local=("shop_data",))
        await manager.create(NodeVolumes(id=NodeVolumes.id_for(WORKER), report=report))
        yield manager, client, deletions


@pytest.mark.parametrize("path", REQUESTS.values(), ids=REQUESTS)
async def test_removal_waits_for_the_report_of_the_node(tmp_path: Path, path: str) -> None:
    async with (
        cluster_with_volume(tmp_path) as (manager, client, deletions),
        asyncio.TaskGroup() as group,
    ):
        removal = group.create_task(client.ask("DELETE", path))
        await until(lambda: deletions or removal.done())
        ended, _ = await asyncio.wait([removal], timeout=0.3)
        assert not ended
        known = manager.memory.keyed(NodeVolumes, WORKER)
        await manager.write(Update(replace(known, report=VolumeReport())))
        assert (await removal)[0] in (200, 204)


async def test_refusal_of_the_node_is_passed_on_at_once(tmp_path: Path) -> None:
    async with (
        cluster_with_volume(tmp_path, "it is in use") as (_, client, _),
        asyncio.timeout(5),
    ):
        answer = await client.ask("DELETE", REQUESTS["volume rm"])
        assert answer == (409, {"message": "it is in use"})


async def test_removal_succeeds_if_no_report_is_stored(tmp_path: Path, monkeypatch) -> None:
    """Without a quorum, removing a volume may be the way to free a manager's disk."""
    monkeypatch.setattr("manager.cluster_objects.volume_reports._REPORT_SECONDS", 0.05)
    async with cluster_with_volume(tmp_path) as (_, client, _):
        assert (await client.ask("DELETE", REQUESTS["volume rm"]))[0] == 204
