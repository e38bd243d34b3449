"""The agent's `/networks`, in front of a real manager's API, on a worker, and on its own."""

import asyncio
from pathlib import Path
from typing import Any

import msgspec
import pytest

from agent.api.cluster import NOT_IN_SWARM, WORKER
from agent.engine.events import EventBus
from agent.engine.networks.local_networks import HostNetworks
from agent.network.desired_state import GWBRIDGE, Endpoint, Interface
from shoal.common.clock import SystemClock
from shoal.model.assignment import (
    AssignedNetwork,
    Assignments,
    Backend,
    IngressPort,
    IngressSet,
    ManagerAddress,
    ManagerSet,
    MeshPart,
    Peer,
    Subnet,
)
from shoal.model.ids import NetworkID, NodeID
from shoal.model.spec.network import NetworkSpec
from tests.unit.agent.api.network_host import (
    BACK,
    TASK,
    TOLD,
    Host,
    Membership,
    SimulatedNetworking,
    create,
    filters,
    host,
    host_in_cluster,
)
from tests.unit.manager.api.control_loop import until
from tests.unit.manager.api.manager_api import Manager


async def test_manager_creates_inspects_and_removes_cluster_networks(tmp_path: Path) -> None:
    async with host_in_cluster(tmp_path) as (manager, found):
        identity = await create(found, "back", Labels={"a": "b"})
        await until(manager, lambda: _subnet(manager, identity) != "")
        assert sorted(await found.names()) == ["back", "bridge", "host", "ingress", "none"]
        assert await found.names(filters(name=["^ba"])) == ["back"]
        assert await found.names(filters(label=["a=b"])) == ["back"]
        assert sorted(await found.names(filters(scope=["local"]))) == ["bridge", "host", "none"]
        assert await found.names(filters(type=["builtin"], driver=["null"])) == ["none"]
        for text in ("back", identity, identity[:9]):
            shown = await found.get(f"/networks/{text}?verbose=true&scope=swarm")
            assert (shown["Id"], shown["Scope"]) == (identity, "swarm")
            assert shown["IPAM"]["Config"][0]["Subnet"] == _subnet(manager, identity)
            assert shown["Services"] == {}
            assert shown["Containers"] == {}
        await found.get("/networks/back?scope=local", 404)
        assert (await found.client.ask("DELETE", "/networks/back"))[0] == 204
        assert await found.refused("DELETE", "/networks/back") == (
            404,
            "network back not found",
        )


def _subnet(manager: Manager, identity: str) -> str:
    network = manager.memory.network(NetworkID(identity))
    return network.pools[0].subnet if network is not None and network.pools else ""


async def test_swarm_scope_defaults_to_overlay_driver(tmp_path: Path) -> None:
    async with host_in_cluster(tmp_path) as (_, found):
        await create(found, "back", Driver="", Scope="swarm")
        assert (await found.get("/networks/back"))["Driver"] == "overlay"


async def test_local_and_cluster_networks_share_one_namespace(tmp_path: Path) -> None:
    async with host_in_cluster(tmp_path) as (_, found):
        await create(found, "back")
        overlay = {"Name": "bridge", "Driver": "overlay"}
        assert await found.refused("POST", "/networks/create", overlay) == (
            403,
            "bridge is a pre-defined network and cannot be created",
        )
        assert await found.refused("POST", "/networks/create", {"Name": "back"}) == (
            409,
            "network with name back already exists",
        )
        again = {"Name": "back", "Driver": "overlay"}
        assert (await found.refused("POST", "/networks/create", again))[0] == 409


async def test_manager_errors_are_returned_to_the_client(tmp_path: Path) -> None:
    async with host_in_cluster(tmp_path) as (_, found):
        wrong = {"Name": "x", "Driver": "overlay", "IPAM": {"Config": [{"Subnet": "10.1.1.1"}]}}
        status, sentence = await found.refused("POST", "/networks/create", wrong)
        assert (status, "IPAM.Config[0].Subnet" in sentence) == (400, True)
        status, sentence = await found.refused("DELETE", "/networks/bridge")
        assert (status, "pre-defined" in sentence) == (403, True)


async def test_prune_removes_unused_cluster_networks(tmp_path: Path) -> None:
    async with host_in_cluster(tmp_path) as (_, found):
        await create(found, "back")
        await create(found, "kept", Labels={"keep": "yes"})
        path = "/networks/prune" + filters(**{"label!": ["keep"]})
        assert await found.client.ask("POST", path) == (200, {"NetworksDeleted": ["back"]})
        assert await found.client.ask("POST", path) == (200, {"NetworksDeleted": None})
        assert "kept" in await found.names()


async def test_inspect_lists_local_running_containers(tmp_path: Path) -> None:
    async with host(tmp_path, Membership(node="n1")) as found:
        found.membership.assignments = TOLD
        found.engine.run(tmp_path, "c1" + "0" * 62, TASK)
        found.engine.run(tmp_path, "c2" + "0" * 62, "another")
        shown = await found.get("/networks/back")
        assert shown["Containers"] == {
            "c1" + "0" * 62: {
                "Name": f"web.1.{TASK}",
                "EndpointID": TASK,
                "MacAddress": "02:42::3",
                "IPv4Address": "10.0.1.3/24",
                "IPv6Address": "fd00::3/64",
            }
        }


async def test_worker_shows_networks_of_its_tasks_read_only(tmp_path: Path) -> None:
    async with host(tmp_path, Membership(node="n1")) as found:
        found.membership.assignments = TOLD
        assert sorted(await found.names()) == ["back", "bridge", "host", "none"]
        assert await found.names(filters(label=["a"], scope=["swarm"])) == ["back"]
        shown = await found.get("/networks/back?verbose=1")
        assert shown["Peers"] == [{"Name": "n1", "IP": "10.77.0.1"}]
        assert shown["Services"]["web"]["VIP"] == "10.0.1.2"
        assert shown["Services"]["web"]["Tasks"][0]["EndpointIP"] == "10.0.1.3"
        overlay = {"Name": "x", "Driver": "overlay"}
        assert await found.refused("POST", "/networks/create", overlay) == (503, WORKER)
        assert await found.refused("DELETE", "/networks/back") == (503, WORKER)
        assert await found.client.ask("POST", "/networks/prune") == (
            200,
            {"NetworksDeleted": None},
        )


async def test_worker_shows_ingress_and_gwbridge_networks(tmp_path: Path) -> None:
    """`ingress` lists the containers behind published ports; the bridge, all."""
    ingress = AssignedNetwork(
        id=NetworkID("in"), name="ingress", subnets=(Subnet(subnet="10.128.0.0/9"),)
    )
    told = msgspec.structs.replace(
        TOLD,
        mesh=MeshPart(
            subnet="10.129.3.0/24",
            ingress=ingress,
            peers=(Peer(node_id=NodeID("n2"), address="10.77.0.2", subnet="10.129.4.0/24"),),
        ),
        ingress=IngressSet(
            ports=(
                IngressPort(
                    protocol="tcp",
                    published=8080,
                    backends=(Backend(address="10.129.3.4", port=80),),
                ),
            )
        ),
    )
    async with host(tmp_path, Membership(node="n1")) as found:
        found.membership.assignments = told
        found.networks.in_cluster = lambda: True
        found.networks.assignments = lambda: told
        for name, last in (("c1", "4"), ("c2", "5")):
            (tmp_path / name).mkdir()
            found.engine.run(tmp_path / name, name, f"task-{name}")
            container = found.engine.registry.find(name)
            place = Interface(network=GWBRIDGE, addresses=(f"10.129.3.{last}/24",), mac="02:42")
            container.change(endpoint=Endpoint(container=name, interfaces=(place,)))
        assert "ingress" in await found.names(filters(scope=["swarm"]))
        shown = await found.get("/networks/ingress?verbose=true")
        assert (shown["Id"], shown["Ingress"], shown["Scope"]) == ("in", True, "swarm")
        assert shown["IPAM"]["Config"][0]["Subnet"] == "10.128.0.0/9"
        assert [*shown["Containers"]] == ["c1"]
        assert shown["Containers"]["c1"]["IPv4Address"] == "10.129.3.4/24"
        assert shown["Peers"] == [{"Name": "n2", "IP": "10.77.0.2"}]
        bridge = await found.get("/networks/docker_gwbridge")
        assert bridge["IPAM"]["Config"] == [
            {"Subnet": "10.129.3.0/24", "Gateway": "10.129.3.1"}
        ]
        assert sorted(bridge["Containers"]) == ["c1", "c2"]
        assert (await found.get("/networks/back"))["Ingress"] is False


async def test_overlay_outside_a_cluster_is_rejected_with_join_hint(tmp_path: Path) -> None:
    async with host(tmp_path, Membership()) as found:
        overlay = {"Name": "x", "Driver": "overlay"}
        assert await found.refused("POST", "/networks/create", overlay) == (503, NOT_IN_SWARM)
        assert sorted(await found.names()) == ["bridge", "host", "none"]
        assert await found.refused("GET", "/networks/x") == (404, "network x not found")


@pytest.mark.parametrize("text", ["back", BACK[:5]])
async def test_local_networks_are_listed_while_manager_is_down(
    tmp_path: Path, text: str
) -> None:
    async with host(tmp_path, Membership(node="n1", is_manager=True)) as found:
        found.gateway.stop_waiting()
        found.membership.assignments = TOLD
        assert sorted(await found.names()) == ["back", "bridge", "host", "none"]
        assert (await found.get(f"/networks/{text}"))["Name"] == "back"
        status, sentence = await found.refused("GET", "/networks/other")
        assert (status, "does not respond" in sentence) == (503, True)
        assert (await found.get("/networks/bridge"))["Name"] == "bridge"


async def test_ambiguous_id_prefix_is_rejected(tmp_path: Path) -> None:
    async with host(tmp_path, Membership(node="n1")) as found:
        bridge = found.engine.networks["bridge"]
        twin = msgspec.structs.replace(TOLD.networks[BACK], id=NetworkID(bridge[:5] + "x" * 20))
        found.membership.assignments = Assignments(networks={twin.id: twin})
        status, sentence = await found.refused("GET", f"/networks/{bridge[:5]}")
        assert (status, "2 matches found based on ID prefix" in sentence) == (400, True)
        assert (await found.get(f"/networks/{bridge}"))["Name"] == "bridge"


async def make(found: Host, name: str, **more: Any) -> str:
    status, answer = await found.client.ask("POST", "/networks/create", {"Name": name, **more})
    assert status == 201, answer
    identity: str = answer["Id"]
    return identity


async def test_host_creates_inspects_and_removes_local_networks(tmp_path: Path) -> None:
    async with host(tmp_path, Membership()) as found:
        identity = await make(found, "red", Labels={"a": "b"}, Internal=True)
        assert await found.names(filters(label=["a=b"], driver=["bridge"])) == ["red"]
        assert await found.names(filters(type=["custom"], dangling=["true"])) == ["red"]
        shown = await found.get(f"/networks/{identity[:9]}")
        assert (shown["Name"], shown["Scope"], shown["Internal"]) == ("red", "local", True)
        assert shown["IPAM"]["Config"] == [{"Subnet": "172.18.0.0/16", "Gateway": "172.18.0.1"}]
        status, sentence = await found.refused("POST", "/networks/create", {"Name": "red"})
        assert (status, sentence) == (409, "network with name red already exists")
        subnet = {"Config": [{"Subnet": "172.18.1.0/24"}]}
        wrong = {"Name": "x", "IPAM": subnet}
        status, sentence = await found.refused("POST", "/networks/create", wrong)
        assert (status, "Pool overlaps" in sentence) == (403, True)
        assert (await found.client.ask("DELETE", "/networks/red"))[0] == 204
        assert await found.refused("DELETE", "/networks/red") == (404, "network red not found")


async def test_networks_survive_a_restart(tmp_path: Path) -> None:
    async with host(tmp_path, Membership()) as found:
        identity = await make(found, "red", EnableIPv6=True)
        clock, networking = SystemClock(), SimulatedNetworking()
        again = HostNetworks(
            tmp_path / "networks",
            "i",
            networking,
            found.engine.registry,
            EventBus(clock),
            clock,
        )
        await again.restore()
        assert [network.id for network in networking.networks] == [identity]
        assert again.find("red") == (identity, "red")


async def test_network_can_be_created_from_config_only_network(tmp_path: Path) -> None:
    async with host(tmp_path, Membership()) as found:
        config = {"Subnet": "10.5.0.0/24", "IPRange": "10.5.0.128/25"}
        said = {
            "Options": {"parent": "eth0"},
            "Labels": {"a": "b"},
            "IPAM": {"Config": [config]},
        }
        identity = await make(found, "mv-config", ConfigOnly=True, **said)
        shown = await found.get("/networks/mv-config")
        assert (shown["Driver"], shown["ConfigOnly"]) == ("null", True)
        assert shown["IPAM"]["Config"] == [config]
        of_it = {"Driver": "macvlan", "ConfigFrom": {"Network": "mv-config"}}
        await make(found, "mv", **of_it)
        shown = await found.get("/networks/mv")
        assert (shown["Driver"], shown["Labels"]) == ("macvlan", {"a": "b"})
        assert shown["ConfigFrom"] == {"Network": "mv-config"}
        assert shown["IPAM"]["Config"][0]["Subnet"] == "10.5.0.0/24"
        for body, status, sentence in (
            ({**of_it, "Labels": {"x": "y"}}, 403, "user-specified configurations"),
            ({**of_it, "Options": {"x": "y"}}, 403, "driver options are not supported"),
            ({"ConfigFrom": {"Network": "mv"}}, 404, "does not exist"),
            ({"ConfigOnly": True, "Internal": True}, 403, "Network operator fields"),
            ({"ConfigOnly": True, **of_it}, 403, "cannot depend on another"),
        ):
            refused = await found.refused("POST", "/networks/create", {"Name": "x", **body})
            assert (refused[0], sentence in refused[1]) == (status, True)
        status, sentence = await found.refused("DELETE", f"/networks/{identity}")
        assert (status, "is in use" in sentence) == (403, True)
        clock, networking = SystemClock(), SimulatedNetworking()
        again = HostNetworks(
            tmp_path / "networks",
            "i",
            networking,
            found.engine.registry,
            EventBus(clock),
            clock,
        )
        await again.restore()
        assert sorted(network.name for network in again) == ["mv", "mv-config"]
        assert [network.name for network in networking.networks] == ["mv"]
        for name in ("mv", "mv-config"):
            assert (await found.client.ask("DELETE", f"/networks/{name}"))[0] == 204


async def test_prune_removes_unused_local_networks(tmp_path: Path) -> None:
    async with host(tmp_path, Membership()) as found:
        await make(found, "red")
        await make(found, "kept", Labels={"keep": ""})
        path = "/networks/prune" + filters(**{"label!": ["keep"]})
        assert await found.client.ask("POST", path) == (200, {"NetworksDeleted": ["red"]})
        assert "kept" in await found.names()


async def test_concurrent_prunes_delete_each_network_once(tmp_path: Path) -> None:
    async with host(tmp_path, Membership()) as found:
        made = [f"n{number}" for number in range(4)]
        for name in made:
            await make(found, name)
        async with asyncio.TaskGroup() as group:
            prunes = [
                group.create_task(found.client.ask("POST", "/networks/prune")) for _ in "ab"
            ]
        answers = [prune.result() for prune in prunes]
        assert [status for status, _ in answers] == [200, 200]
        assert sorted(n for _, body in answers for n in body["NetworksDeleted"] or ()) == made


async def test_bridge_subnet_avoids_addresses_of_other_nodes(tmp_path: Path) -> None:
    peer = Peer(node_id=NodeID("w1"), address="172.18.5.5", subnet="10.64.4.0/22")
    managers = tuple(
        ManagerAddress(node_id=NodeID("m"), address=address)
        for address in ("172.19.5.5:2377", "[fd00::1]:2377", "manager.lan:2377")
    )
    async with host(tmp_path, Membership(node="n1")) as found:
        found.networks.assignments = lambda: Assignments(
            mesh=MeshPart(peers=(peer,)), managers=ManagerSet(managers=managers)
        )
        network = await found.networks.create(NetworkSpec(name="app", driver="bridge"))
    assert network.network.pools[0].subnet == "172.20.0.0/16"
