"""The mesh routes of a manager, on a simulated store."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp import web
from msgspec.structs import replace

from manager.audit.descriptions import describe
from manager.state.mesh import admission
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.model.api.mesh import HostMesh, MeshHostOptions, MeshMembership, MeshPath
from shoal.model.api.routes import shoal_routes
from shoal.model.changes import Group
from shoal.model.mesh import MeshMember, MeshTopology
from shoal.model.nodes.public_addresses import NodeAddresses
from tests.unit.manager.api.manager_api import MANAGER2, ME, WORKER, manager_api
from tests.unit.manager.nodes.mesh.meshed import (
    ADDRESSES,
    NEXT,
    SUBNET,
    add_mesh,
    candidate,
    key_of,
    together,
)

MEMBERS = shoal_routes.MESH_MEMBER_ADD.path()
TOPOLOGY = shoal_routes.MESH_TOPOLOGY.path()
JOIN_PORT = shoal_routes.MESH_JOIN_PORT.path()


@pytest.fixture
async def api(tmp_path: Path) -> AsyncIterator:
    async with manager_api(tmp_path) as (manager, client):
        await add_mesh(manager)
        yield manager, client


async def test_cluster_without_a_mesh_has_no_members_and_admits_none(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):
        assert await client.get(shoal_routes.MESH_STATUS.path()) == {
            "Subnet": "",
            "Members": [],
        }
        for method, path, body in (
            ("POST", MEMBERS, candidate("new")),
            ("PUT", JOIN_PORT, {"IsOpen": True}),
            ("GET", TOPOLOGY, None),
        ):
            status, answer = await client.ask(method, path, body)
            assert status in (400, 404)
            assert "docker swarm join-token" in answer["message"]


async def test_repeated_admission_keeps_the_address_and_takes_new_options(api) -> None:
    _, client = api
    for endpoint, stored in (("A.example.com", "a.example.com:51822"), ("b:1", "b:1")):
        _, membership = await client.ask("POST", MEMBERS, candidate("new", endpoint))
        assert membership["Address"] == NEXT
        *others, own = membership["Topology"]["Peers"]
        assert [peer["IsManager"] for peer in others] == [True, True, False]
        assert (own["PublicKey"], own["GivenEndpoints"]) == (key_of("new"), [stored])


async def test_admission_of_a_node_changes_its_endpoints_and_keeps_its_node(api) -> None:
    manager, client = api
    await client.ask("POST", MEMBERS, candidate("w1", "192.0.2.9"))
    stored = manager.memory.keyed(MeshMember, ADDRESSES[WORKER])
    assert (stored.node_id, stored.given_endpoints) == (WORKER, ("192.0.2.9:51822",))


async def test_concurrent_admissions_get_one_address_for_each_key(api) -> None:
    _, client = api
    names = [f"new{number % 8}" for number in range(16)]
    answers = await together(client.ask("POST", MEMBERS, candidate(n)) for n in names)
    addresses = [membership["Address"] for _, membership in answers]
    assert addresses[:8] == addresses[8:]
    assert len({*addresses, *ADDRESSES.values()}) == 8 + len(ADDRESSES)


async def test_host_with_a_route_into_the_mesh_subnet_is_refused(api) -> None:
    _, client = api
    status, answer = await client.ask("POST", MEMBERS, candidate("n", routes=("10.31.0.0/16",)))
    assert status == 400
    assert "n has a route to 10.31.0.0/16" in answer["message"]


async def test_only_a_member_without_a_node_can_be_removed(api) -> None:
    _, client = api
    await client.ask("POST", MEMBERS, candidate("new"))
    statuses = [
        (await client.ask("DELETE", shoal_routes.MESH_MEMBER_REMOVE.path(address=address)))[0]
        for address in (NEXT, NEXT, ADDRESSES[WORKER])
    ]
    assert statuses == [204, 404, 409]


async def test_network_may_not_overlap_the_mesh(api) -> None:
    _, client = api
    body = {"Name": "n", "Driver": "overlay", "IPAM": {"Config": [{"Subnet": "10.31.0.0/16"}]}}
    status, answer = await client.ask("POST", "/networks/create", body)
    assert status >= 400
    assert f"{SUBNET} of the mesh" in answer["message"]


async def test_join_token_gets_the_outside_address_only_while_the_port_is_open(api) -> None:
    manager, client = api
    await manager.create(
        NodeAddresses(id=NodeAddresses.id_for(ME), node_id=ME, contact="fd::1")
    )
    for is_open, address in ((True, "[fd::1]:2377"), (False, "10.0.0.1:2377")):
        await client.ask("PUT", JOIN_PORT, {"IsOpen": is_open})
        assert (await client.get(TOPOLOGY))["IsJoinPortOpen"] is is_open
        assert (await client.get(f"/nodes/{ME}"))["ManagerStatus"]["Addr"] == address


async def test_status_has_the_paths_of_agents_and_why_others_are_silent(api, tmp_path) -> None:
    manager, client = api

    async def host_status(call: Call) -> web.StreamResponse:
        path = MeshPath(peer=ADDRESSES[ME], kind="direct", mtu=1360 if call.flag("mtu") else 0)
        membership = MeshMembership(address="", topology=MeshTopology(subnet=SUBNET))
        return call.json(
            HostMesh(membership=membership, public_key="", device="mesh", paths=(path,))
        )

    router = Router()
    router.bind(shoal_routes.MESH_HOST_STATUS, host_status)
    await client.ask("POST", MEMBERS, candidate("new"))
    async with EngineServer(router) as agent:
        manager.agents.sockets[WORKER] = tmp_path / "agent.sock"
        await agent.serve_unix(tmp_path / "agent.sock")
        for query, mtu in (("", 0), ("?mtu=1", 1360)):
            status = await client.get(shoal_routes.MESH_STATUS.path() + query)
            _, silent, worker, new = status["Members"]
            assert [path["Mtu"] for path in worker["Paths"]] == [mtu]
            assert (worker["IsSilent"], silent["IsSilent"]) == (False, True)
            assert MANAGER2 in silent["Error"]
            assert new["Error"] == "it has not joined yet"


async def test_audit_log_names_the_admitted_key_and_the_state_of_the_join_port(api) -> None:
    manager, _ = api
    view, now = manager.memory, manager.clock.now()
    changes = (
        *admission.admit(view, candidate("new"), now)[0],
        *admission.set_join_port(view, now, is_open=True),
    )
    admitted, opened = describe(view, Group(changes))
    assert (admitted.kind, admitted.action, admitted.name) == ("mesh-member", "create", "new")
    assert admitted.detail == f"address {NEXT}, public key {key_of('new')}"
    assert opened.detail == "join port closed -> open"


async def test_wireguard_ports_are_reserved_only_on_a_mesh(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (manager, client):
        hosts, published = manager.host_resources, {443, 4500, 51822}
        assert hosts.reserved_ports(published) == []
        await add_mesh(manager)
        options = MeshHostOptions(port=4500)
        await client.ask("POST", MEMBERS, replace(candidate("new"), options=options))
        assert hosts.reserved_ports(published) == ["Shoal's port 4500", "Shoal's port 51822"]
