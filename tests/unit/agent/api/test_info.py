"""The cluster's part of `info`: from the manager, or from local state."""

from pathlib import Path

from aiohttp import web

from agent.api.cluster import ClusterGateway
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.model.errors import Unavailable
from tests.unit.agent.api.test_remote_containers import Node


async def told(call: Call) -> web.StreamResponse:
    return call.json({"Swarm": {"Nodes": 5, "Error": ""}, "Warnings": ["two managers"]})


async def failing(call: Call) -> web.StreamResponse:
    raise Unavailable(f"no leader for {call.path}")


async def test_info_includes_manager_data_or_its_error(tmp_path: Path) -> None:
    socket = tmp_path / "manager.sock"
    gateway = ClusterGateway(socket, Node(manager=True), Node(manager=True))
    gateway.stop_waiting()
    assert "does not respond" in (await gateway.info()).swarm["Error"]
    for handler, expected in (
        (told, ("", 5, ["two managers"])),
        (failing, ("no leader", 0, [])),
    ):
        router = Router()
        router.add("GET", "/internal/info", handler)
        async with EngineServer(router) as server:
            await server.serve_unix(socket)
            found = await gateway.info()
        assert expected[0] in found.swarm["Error"]
        assert (found.swarm.get("Nodes", 0), list(found.warnings)) == expected[1:]
        assert found.swarm["LocalNodeState"] == "active"


async def test_worker_builds_info_from_local_state(tmp_path: Path) -> None:
    worker = Node(manager=False)
    found = await ClusterGateway(tmp_path / "none.sock", worker, worker).info()
    assert (found.swarm["ControlAvailable"], found.warnings) == (False, [])
    worker.reached = ("10.129.7.0/24", "192.168.1.0/24")
    (said,) = (await ClusterGateway(tmp_path / "none.sock", worker, worker).info()).warnings
    assert "10.129.7.0/24" in said
    assert "overlaps 10.129.4.0/22 of this host's containers" in said
