"""`shoal node ls`: its tables, and what it reads from a manager."""

import asyncio
from collections.abc import Sequence
from contextlib import aclosing

import msgspec
import pytest
from aiohttp import web

from shoal.cli.client.api import Client
from shoal.cli.client.command import socket_directory
from shoal.cli.cluster.node_listing import NodeOverview, print_overview, read_overview
from shoal.model.api.live_state import ClusterRow, NodeRow, StateChange
from shoal.model.api.mesh import MeshStatus
from shoal.model.mesh_health.report import health_of
from tests.mesh_statuses import at_home, mesh_status, server

CLUSTER = ClusterRow(
    id="c", manager="id-a", leader="id-a", quorum=True, known_at=None, release="0.3.0"
)


def node(name: str, **fields) -> NodeRow:
    sizes = {f.name: 0 for f in msgspec.structs.fields(NodeRow) if f.type is int}
    texts = {"role": "worker", "state": "ready", "availability": "active", "release": "0.3.0"}
    texts |= {"id": f"id-{name}", "name": name, "address": "192.0.2.1"}
    return NodeRow(message="", platform="", labels={}, **(sizes | texts | fields))


def overview_of(status: MeshStatus) -> NodeOverview:
    nodes = (
        node(
            m.peer.name, public_addresses=() if m.peer.seen_endpoints else m.peer.own_addresses
        )
        for m in status.members
    )
    return NodeOverview(cluster=CLUSTER, nodes=tuple(nodes), mesh=health_of(status))


def test_small_mesh_lists_nodes_pairs_and_findings(capsys: pytest.CaptureFixture[str]) -> None:
    peers = [server("a", 1), at_home("x", 2), at_home("y", 3)]
    print_overview(overview_of(mesh_status(peers, {"x y": "via a", "a y": 1220})))
    nodes, paths, hole, relay = capsys.readouterr().out.split("\n\n")
    assert nodes.splitlines()[:3] == [
        "NODE  ROLE    STATE  AVAILABILITY  VERSION  PUBLIC IP    MESH IP",
        "a     leader  ready  active        0.3.0    203.0.113.1  10.63.0.1",
        "x     worker  ready  active        0.3.0    -            10.63.0.2",
    ]
    assert paths.splitlines() == [
        "NODE  PEER  PATH           ROUND TRIP  MTU",
        "a     x     direct         12 ms       1360",
        "a     y     direct         12 ms       1220 (too small)",
        "x     y     relayed via a  12 ms       1360",
    ]
    assert hole.startswith("Error: The path between a and y has an MTU hole.")
    assert relay.startswith("Warning: Node a is the only relay between x and y.")


def test_large_mesh_has_one_summary_line_for_each_node(
    capsys: pytest.CaptureFixture[str],
) -> None:
    overview = overview_of(mesh_status([server(f"s{n:02}", n) for n in range(1, 51)]))
    print_overview(overview)
    _, summary, hint = capsys.readouterr().out.split("\n\n")
    assert summary.splitlines()[50].split() == ["s50", "49", "0", "0", "-", "12", "ms", "1360"]
    assert "--paths" in hint
    print_overview(overview, all_paths=True)
    assert capsys.readouterr().out.count("direct") == 1225


async def read_as_limited_user(lines: Sequence[StateChange]) -> NodeOverview:
    async def state(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        for line in lines:
            await response.write(msgspec.json.encode(line) + b"\n")
        await done.wait()
        return response

    async def refuse(_: web.Request) -> web.Response:
        return web.json_response({"message": "you are limited to shop"}, status=403)

    done, app = asyncio.Event(), web.Application()
    app.router.add_get("/shoal/v1/state", state)
    app.router.add_get("/shoal/v1/mesh", refuse)
    runner = web.AppRunner(app)
    await runner.setup()
    with socket_directory() as directory:
        await web.UnixSite(runner, directory / "api").start()
        try:
            async with aclosing(Client("manager", str(directory / "api"))) as client:
                return await read_overview(client)
        finally:
            done.set()
            await runner.cleanup()


async def test_nodes_are_listed_once_they_have_reported_their_versions(
    capsys: pytest.CaptureFixture[str],
) -> None:
    first = (node("b", release=""), node("a"), node("off", release="", state="down"))
    lines = [
        StateChange(reset=True, cluster=CLUSTER, nodes=first),
        StateChange(nodes=(node("b", release="0.2.0"),)),
    ]
    print_overview(await read_as_limited_user(lines))
    assert capsys.readouterr().out.splitlines() == [
        "NODE  ROLE    STATE  AVAILABILITY  VERSION  IP ADDRESS",
        "a     leader  ready  active        0.3.0    192.0.2.1",
        "b     worker  ready  active        0.2.0    192.0.2.1",
        "off   worker  down   active        -        192.0.2.1",
    ]


async def test_node_that_never_reports_a_version_is_listed_without_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("shoal.cli.cluster.node_listing._VERSION_SECONDS", 0.05)
    line = StateChange(reset=True, cluster=CLUSTER, nodes=(node("a", release=""),))
    assert (await read_as_limited_user([line])).nodes == line.nodes
