"""Volumes that mount something else, such as an NFS export."""

from collections import Counter
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import aiohttp
import pytest

from agent.api.system import SystemHandlers
from agent.api.volumes import handlers as volumes
from agent.disk.tree_sizes import TreeSizes
from agent.engine.engine import Engine
from agent.volumes.local_driver import Volumes
from shoal.common.clock import SystemClock
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.common.host.damaged_files import DamagedFiles
from shoal.model.assignment import AssignedVolumes, ClaimedVolume
from tests.containers import make_plugins


@pytest.fixture
def engine(tmp_path: Path) -> Engine:
    kept = Volumes(tmp_path / "volumes", SystemClock())
    kept.ensure("own")
    kept.ensure("far", options={"type": "nfs", "o": "addr=192.0.2.1", "device": ":/"})
    return cast(
        "Engine",
        SimpleNamespace(
            volumes=kept,
            registry=(),
            damaged_files=DamagedFiles(tmp_path, tmp_path),
            plugins=make_plugins(tmp_path),
            sizes=TreeSizes(),
            users_of=lambda _: (),
            volume_users=Counter,
            events=SimpleNamespace(publish=lambda *_: None),
        ),
    )


async def test_volumes_with_options_are_neither_measured_nor_pruned(
    engine: Engine, tmp_path: Path
) -> None:
    clock, router = SystemClock(), Router()
    router.bind_all(volumes.VolumeHandlers(engine, clock))
    nothing = cast("Any", None)
    router.bind_all(SystemHandlers(engine, nothing, nothing, nothing, nothing, clock))
    connector = aiohttp.UnixConnector(str(tmp_path / "s"))
    async with EngineServer(router) as server, aiohttp.ClientSession(connector=connector) as us:
        await server.serve_unix(tmp_path / "s")
        async with us.get("http://d/system/df?type=volume") as answer:
            assert [volume["Name"] for volume in (await answer.json())["Volumes"]] == ["own"]
        async with us.post("http://d/volumes/prune", params={"filters": '{"all":["1"]}'}) as it:
            assert (await it.json())["VolumesDeleted"] == ["own"]
        async with us.get("http://d/volumes") as answer:
            assert [volume["Name"] for volume in (await answer.json())["Volumes"]] == ["far"]


async def test_plain_prune_spares_a_service_s_volume_after_the_host_has_left(
    engine: Engine, tmp_path: Path
) -> None:
    kept, other = (engine.volumes.ensure().name for _ in "ab")
    claim = ClaimedVolume(name=kept, service="shop_db", adopted_at="/data")
    engine.volumes.assign(AssignedVolumes(claimed=(claim,)))
    engine.volumes.keep_adopted()
    engine.volumes = Volumes(tmp_path / "volumes", SystemClock())
    router = Router()
    router.bind_all(volumes.VolumeHandlers(engine, SystemClock()))
    connector = aiohttp.UnixConnector(str(tmp_path / "s"))
    async with EngineServer(router) as server, aiohttp.ClientSession(connector=connector) as us:
        await server.serve_unix(tmp_path / "s")
        async with us.post("http://d/volumes/prune") as answer:
            assert (await answer.json())["VolumesDeleted"] == [other]
        engine.volumes.assign(AssignedVolumes(claimed=(claim,)))
        assert engine.volumes.adopted_by("shop_db") == {"/data": kept}
        engine.volumes.assign(AssignedVolumes())
        async with us.post("http://d/volumes/prune", params={"filters": '{"all":["1"]}'}) as it:
            assert kept in (await it.json())["VolumesDeleted"]


def test_removal_of_a_named_volume_is_reported_without_waiting_for_a_heartbeat(tmp_path):
    reports = []
    kept = Volumes(tmp_path, SystemClock(), report_now=lambda: reports.append(kept.report))
    kept.ensure("data")
    kept.remove("data")
    assert [report.lacks("data") for report in reports] == [False, True]
