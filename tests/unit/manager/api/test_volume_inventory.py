"""The volumes of a node that does not respond."""

from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from manager.agents import node_requests
from manager.agents.node_requests import remove_volume
from shoal.model.errors import Conflict, Unavailable
from shoal.model.volumes.locations import NodeVolumes, VolumeReport
from tests.unit.manager.api.manager_api import WORKER, manager_api


async def test_volumes_of_a_silent_node_are_listed_from_its_last_report(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (manager, client):
        report = VolumeReport(local=("shop_data",))
        now = manager.clock.now()
        await manager.create(
            NodeVolumes(id=NodeVolumes.id_for(WORKER), created_at=now, report=report)
        )
        labels = {"Labels": {"com.docker.stack.namespace": "shop"}}
        mount = {
            "Type": "volume",
            "Source": "shop_data",
            "Target": "/v",
            "VolumeOptions": labels,
        }
        container = {"Image": "busybox", "Mounts": [mount]}
        spec = {"Name": "shop_db", "TaskTemplate": {"ContainerSpec": container}}
        assert (await client.ask("POST", "/services/create", spec))[0] == 201

        assert (await client.get("/shoal/v1/inventory/volumes"))["Items"] == []
        found = await client.get("/shoal/v1/inventory/volumes?all=1&size=1")
        (item,) = found["Items"]
        shown = [item[key] for key in ("Name", "App", "Hostname", "State", "Size", "Services")]
        assert shown == ["shop_data", "shop", "w1", "node down", None, ["shop_db"]]
        assert any("volumes of w1 are missing" in notice for notice in found["Notices"])
        with pytest.raises(Unavailable):
            await remove_volume(manager.agents, manager.memory.node(WORKER), "shop_data")


async def test_volume_in_use_raises_the_error_that_a_removal_repeats(monkeypatch) -> None:
    refusal = 409, b'{"message": "remove shop_data: volume is in use"}'
    monkeypatch.setattr(node_requests, "ask_node", AsyncMock(return_value=refusal))
    with pytest.raises(Conflict, match="volume is in use"):
        await remove_volume(None, None, "shop_data")
