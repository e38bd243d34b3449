"""The cluster's part of `info`: from the manager, or from local state."""

from pathlib import Path

from aiohttp import web

from agent.api.cluster import ClusterGateway
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.model.api.quorum import HostQuorum, ManagerContact
from shoal.model.errors import Unavailable
from tests.unit.agent.api.containers.test_remote_containers import Node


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


async def test_silent_manager_is_explained_by_a_missing_quorum(tmp_path: Path) -> None:
    gateway = ClusterGateway(tmp_path / "none.sock", Node(manager=True), Node(manager=True))
    gateway.stop_waiting()
    silent = ManagerContact(node_id="2", name="m2", tried=("192.0.2.2:51822",))
    quorum = HostQuorum(
        managers=(ManagerContact(node_id="1", name="m1", responds=True), silent)
    )

    async def why_no_quorum() -> str:
        return quorum.explanation

    gateway.why_no_quorum = why_no_quorum
    error = (await gateway.info()).swarm["Error"]
    assert error.startswith("no quorum: the cluster needs 2 of its 2 managers")
    assert "no response from m2 (tried 192.0.2.2:51822)" in error
    assert not await gateway.has_quorum()
