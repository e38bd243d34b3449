"""What `shoal node add`, `rm` and `repair` check before they change a host."""

import argparse
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from pathlib import Path

import pytest
from aiohttp import web

from shoal.cli.__main__ import build_parser
from shoal.cli.client.api import Client
from shoal.cli.client.command import socket_directory
from shoal.cli.client.endpoint import ssh_endpoint
from shoal.cli.client.saved_clusters import SavedCluster, SavedNode, edit_clusters
from shoal.cli.cluster.enrollment import Enrollment
from shoal.cli.cluster.progress import open_progress
from shoal.cli.node import removal, repair
from shoal.model.api.mesh import MeshHostOptions
from shoal.model.api.routes import docker_routes
from shoal.model.errors import FailedPrecondition, Unavailable
from shoal.model.mesh import MeshPeer, MeshTopology
from tests.unit.manager.api.manager_api import manager_api


@pytest.fixture(autouse=True)
def own_saved_clusters(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))


@asynccontextmanager
async def host_in(swarm: Mapping[str, object]) -> AsyncIterator[Client]:
    """Yield a client of a host that has this `Swarm` section, and no other route."""

    async def info(_: web.Request) -> web.Response:
        return web.json_response({"Name": "a", "Swarm": swarm})

    app = web.Application()
    app.router.add_get(docker_routes.INFO.path(), info)
    runner = web.AppRunner(app)
    await runner.setup()
    with socket_directory() as directory:
        await web.UnixSite(runner, directory / "api").start()
        try:
            async with aclosing(Client("ssh://a", str(directory / "api"))) as client:
                yield client
        finally:
            await runner.cleanup()


class RunningHost:
    """Stands for an SSH login to a host on which Shoal runs."""

    name, address, endpoint = "a", "192.0.2.1", ssh_endpoint("a")
    api: Callable[[], object]

    async def run(self, *_: object, **__: object) -> str:
        return "\n@@running\nyes"


def node_command(*words: str) -> argparse.Namespace:
    return build_parser({"node"}).parse_args(["node", *words])


async def test_rm_warns_of_a_ready_node_that_does_not_list_its_volumes(
    tmp_path: Path,
) -> None:
    async with (
        manager_api(tmp_path),
        aclosing(Client("manager", str(tmp_path / "manager.sock"))) as client,
    ):
        nodes = await removal.find_nodes(client, ["w1"])
        (risk,) = await removal.removal_risks(client, nodes)
    assert risk.message.startswith("w1 did not list its volumes")


@pytest.mark.parametrize(("cluster", "is_kept"), [("restored", True), ("", False)])
async def test_removed_node_that_is_a_working_manager_again_is_not_taken(
    cluster: str, is_kept: bool
) -> None:
    with edit_clusters() as saved:
        saved.clusters.append(SavedCluster(name="old", id="restored", removed=["n"]))
    swarm = {"NodeID": "n", "ControlAvailable": True, "Cluster": {"ID": cluster}}
    async with host_in(swarm) as client:
        with open_progress("Adding", "plain") as progress:
            enrollment = Enrollment(node_command("add", "a"), progress)
            recruit = await enrollment.survey(RunningHost(), client, MeshHostOptions())
    assert (recruit.is_node, recruit.was_removed) == (is_kept, not is_kept)


async def test_repair_does_not_take_the_peers_from_a_worker() -> None:
    async with host_in({"NodeID": "n", "LocalNodeState": "active"}) as client:
        with pytest.raises(FailedPrecondition, match="ssh://a is not a manager"):
            await repair._repair(client, node_command("repair", "b"))


@pytest.mark.parametrize(("saved_id", "is_used"), [("m", True), ("other", False)])
async def test_repair_falls_back_only_to_a_manager_of_the_named_cluster(saved_id, is_used):
    saved = SavedCluster(name="prod", nodes=[SavedNode(node_id=saved_id, url="ssh://gone")])
    host = RunningHost()
    host.api = lambda: host_in({"NodeID": "m", "ControlAvailable": True})
    async with AsyncExitStack() as stack:
        finding = repair._manager_among([host], saved, stack, Unavailable("no response"))
        if is_used:
            assert (await finding).url == "ssh://a"
        else:
            with pytest.raises(Unavailable, match="a is not a known node of cluster prod"):
                await finding


def test_repair_without_a_quorum_changes_only_the_named_peers() -> None:
    one = MeshPeer(address="10.63.0.1", public_key="a", given_endpoints=("192.0.2.1:51822",))
    other = MeshPeer(address="10.63.0.2", public_key="b")
    moved = repair.with_endpoints(one, ("home.example.com",), "192.0.2.51")
    assert moved.given_endpoints == ("home.example.com:51822", "192.0.2.51:51822")
    known = MeshTopology(subnet="10.63.0.0/22", peers=(one, other))
    assert repair.with_peers(known, [moved]).peers == (moved, other)
