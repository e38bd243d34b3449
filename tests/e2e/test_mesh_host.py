"""One host's side of the mesh: its API, left-over meshes, damaged files and autolock.

The tests share two hosts, and each leaves them outside any cluster.
"""

import asyncio
import re
import socket
from collections.abc import Iterator
from contextlib import aclosing
from pathlib import Path
from typing import Any

import pytest

from agent.network.encryption.wireguard import new_private_key, public_key
from shoal.cli.client.api import Client
from shoal.model.api.mesh import HostMesh, MeshCandidate, MeshHostOptions, MeshMembership
from shoal.model.api.routes import shoal_routes
from shoal.model.errors import ClusterError
from shoal.model.mesh import MeshPeer, MeshTopology
from tests.e2e.mesh_cluster import MeshCluster, running_mesh
from tests.e2e.mesh_network import ip
from tests.integration.network.lab import inside
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root]

STATUS = shoal_routes.MESH_HOST_STATUS.path()


@pytest.fixture(scope="module")
def two_hosts() -> Iterator[MeshCluster]:
    with running_mesh(1, 1, bare=True) as found:
        yield found


@pytest.fixture
def hosts(two_hosts: MeshCluster) -> Iterator[MeshCluster]:
    yield two_hosts
    for host in ("w1", "m1"):
        two_hosts.run(host, "swarm", "leave", "--force")
        assert traces(two_hosts, host) == []


def call(hosts: MeshCluster, host: str, method: str, path: str, model: Any, **more: Any) -> Any:
    async def send() -> Any:
        async with aclosing(Client(host, str(hosts.plan.host(host).socket))) as client:
            return await client.call(method, path, model, **more)

    return asyncio.run(send())


def prepare(hosts: MeshCluster, host: str) -> MeshCandidate:
    path = shoal_routes.MESH_HOST_PREPARE.path()
    return call(hosts, host, "POST", path, MeshCandidate, body=MeshHostOptions())


def apply(
    hosts: MeshCluster, host: str, membership: MeshMembership, wait: str = "0"
) -> HostMesh:
    return call(hosts, host, "PUT", STATUS, HostMesh, body=membership, query={"wait": wait})


def mesh_files(hosts: MeshCluster, host: str) -> Path:
    return hosts.plan.host(host).state / "mesh"


def traces(hosts: MeshCluster, host: str) -> list[str]:
    """Return what the host has of a mesh: devices, rules, routes and files."""
    shown = hosts.on(host, "sh", "-c", "ip link; ip route; nft list tables").stdout
    found = re.findall(r"\w+[-_]mesh\b|unreachable .*", shown)
    return found + [str(path) for path in mesh_files(hosts, host).glob("*")]


def test_failed_setup_names_the_port_and_plain_init_removes_it(hosts: MeshCluster) -> None:
    assert traces(hosts, "w1") == []
    namespace = f"/run/netns/{hosts.hosts['w1']['netns']}"
    with inside(namespace, lambda: socket.socket(type=socket.SOCK_DGRAM)) as other:
        other.bind(("", 51822))
        with pytest.raises(ClusterError, match=r"port 51822/udp \(mesh\) is taken by"):
            prepare(hosts, "w1")
    key = prepare(hosts, "w1").public_key
    assert prepare(hosts, "w1").public_key == key

    silent = f"{hosts.hosts['m1']['address']}:4500"
    manager = MeshPeer(
        address="10.63.0.1",
        public_key=public_key(new_private_key()),
        name="m1",
        is_manager=True,
        port=4500,
        given_endpoints=(silent,),
    )
    own = MeshPeer(address="10.63.0.2", public_key=key, name="w1")
    topology = MeshTopology(subnet="10.63.0.0/22", peers=(manager, own))
    membership = MeshMembership(address=own.address, topology=topology)
    with pytest.raises(ClusterError, match="belongs to another key"):
        apply(hosts, "w1", MeshMembership(address=manager.address, topology=topology))
    with pytest.raises(ClusterError, match=r"no response from a manager.*open port 4500/udp"):
        apply(hosts, "w1", membership, wait="0.5")
    vpn = ("route add default dev eth0 table 52", "rule add lookup 52 priority 5270")
    ip(hosts.hosts["w1"]["netns"], *vpn)
    with pytest.raises(ClusterError, match=r"another route.* `ip rule add to 10.63.0.0/22"):
        apply(hosts, "w1", membership)
    ip(hosts.hosts["w1"]["netns"], "rule add to 10.63.0.0/22 lookup main priority 100")
    assert apply(hosts, "w1", membership).error == ""
    ip(hosts.hosts["w1"]["netns"], "rule del priority 5270", "rule del priority 100")
    outside = ("--data-path-addr", hosts.hosts["w1"]["address"])
    refused = hosts.run("w1", "swarm", "init", "--advertise-addr", own.address, *outside)
    assert "uses the mesh address 10.63.0.2" in refused.stderr

    hosts.docker("w1", "swarm", "init")
    assert traces(hosts, "w1") == []
    with pytest.raises(ClusterError, match="cluster without a mesh"):
        apply(hosts, "w1", membership)


def test_node_recovers_from_lock_and_damage_and_remembers_removal(hosts: MeshCluster) -> None:
    hosts.form()
    hosts.await_ready()
    membership = call(hosts, "w1", "GET", STATUS, HostMesh).membership
    with pytest.raises(ClusterError, match="docker swarm leave"):
        call(hosts, "w1", "DELETE", STATUS, None)
    locked = hosts.docker("m1", "swarm", "update", "--autolock")
    (key,) = re.findall(r"SWMKEY-\S+", locked)

    hosts.on_all("kill")
    for name in ("membership.json", "membership.json.spare"):
        (mesh_files(hosts, "w1") / name).write_text("{")
    hosts.on_all("start")
    with pytest.raises(ClusterError, match="shoal node repair"):
        call(hosts, "w1", "GET", STATUS, HostMesh)
    assert "shoal node repair" in hosts.docker("w1", "info", "-f", "{{.Swarm.Error}}")
    assert "mtu 1310" in hosts.on("w1", "ip", "link", "show", "type", "vxlan").stdout
    assert "unreachable" in hosts.on("w1", "ip", "route").stdout
    assert hosts.docker("w1", "info", "-f", "{{.Swarm.NodeAddr}}").strip() == membership.address
    assert apply(hosts, "w1", membership, wait="90").paths[0].kind == "direct"
    assert "locked" in hosts.run("m1", "node", "ls").stderr
    hosts.docker("m1", "swarm", "unlock", stdin=key)
    hosts.await_ready()

    eventually(
        lambda: hosts.call("m1", shoal_routes.MESH_STATUS.path()),
        lambda status: status and not any(m["IsSilent"] for m in status["Members"]),
    )
    hosts.docker("m1", "node", "rm", "--force", "w1")
    link = ("ip", "link", "show", hosts.device("w1"))
    eventually(lambda: hosts.on("w1", *link).returncode, bool, 90)
    state = ("info", "-f", "{{.Swarm.LocalNodeState}}: {{.Swarm.Error}}")
    reason = hosts.docker("w1", *state)
    assert re.match("error: .*not a member", reason)
    hosts.sandbox("kill", "w1")
    hosts.sandbox("start", "w1")
    assert hosts.docker("w1", *state) == reason
    assert hosts.on("w1", *link).returncode != 0
