"""A mesh's members change: by a join token, by roles, by a forced cluster and by a restore.

One test takes these steps in turn. w1 is behind NAT, and its container must keep running.
"""

import asyncio
import re
from collections.abc import Iterator
from contextlib import aclosing
from functools import partial
from pathlib import Path

import pytest

from shoal.cli.backup.restore_mesh import inside_mesh
from shoal.cli.client.api import Client
from shoal.cli.cluster.forming import create_cluster, prepare_host
from shoal.cli.sandbox.mesh_cluster import default_options
from shoal.model.api.mesh import HostMesh, MeshHostOptions
from shoal.model.api.routes import shoal_routes
from shoal.model.errors import FailedPrecondition
from tests.e2e.backup_client import PASSPHRASE, shoal
from tests.e2e.mesh_cluster import MeshCluster, running_mesh
from tests.e2e.ssh_hosts import needs_ssh_hosts, ssh_hosts
from tests.e2e.test_returning_hosts import shoal_in_the_past
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, needs_ssh_hosts, pytest.mark.timeout(900)]


@pytest.fixture
def hosts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[MeshCluster]:
    """A cluster of m1 alone. Until a host restarts, its clock is four months back."""
    monkeypatch.setenv("SHOAL_SANDBOX_PROGRAM", str(shoal_in_the_past(tmp_path)))
    with running_mesh(1, 2, ("w1",), bare=True) as found:
        monkeypatch.delenv("SHOAL_SANDBOX_PROGRAM")
        first = found.plan.host("m1")

        async def create() -> None:
            async with aclosing(Client("m1", str(first.socket))) as client:
                candidate = await prepare_host(client, default_options(first))
                await create_cluster(client, candidate, other_routes=())

        asyncio.run(create())
        yield found


def has_mesh_files(hosts: MeshCluster, host: str) -> bool:
    return any((hosts.plan.host(host).state / "mesh").glob("*"))


def printed_join(hosts: MeshCluster, role: str) -> list[str]:
    printed = hosts.docker("m1", "swarm", "join-token", role)
    return re.findall(r"docker (swarm join .*)", printed)[0].split()


def await_nodes(hosts: MeshCluster, manager: str, *wanted: str) -> None:
    listing = ("node", "ls", "--format", "{{.Hostname}} {{.Status}} {{.ManagerStatus}}")

    def look() -> list[str]:
        lines = hosts.run(manager, *listing).stdout.splitlines()
        return sorted(re.sub("Leader|Reachable", "manager", line).strip() for line in lines)

    eventually(look, lambda nodes: nodes == sorted(wanted), 180)


def join_with_tokens(hosts: MeshCluster) -> None:
    outside = hosts.hosts["m1"]["address"]
    *command, token, _ = printed_join(hosts, "worker")
    assert "shoal node add" in hosts.run("w1", *command, token, outside).stderr

    assert "is open" in shoal(hosts, "m1", "cluster", "join-port", "open")
    eventually(lambda: printed_join(hosts, "worker")[-1], lambda at: at == f"{outside}:2377")
    wrong = token[:-1] + ("a" if token[-1] != "a" else "b")
    eventually(
        lambda: hosts.run("w1", *command, wrong, outside).stderr,
        lambda said: "valid join token" in said,
    )
    assert not has_mesh_files(hosts, "w1")
    hosts.docker("w1", *printed_join(hosts, "worker"))
    own = hosts.hosts["w2"]["address"]
    hosts.docker("w2", *command, token, f"--advertise-addr={own}", f"{outside}:2378")
    peers = hosts.call("m1", shoal_routes.MESH_TOPOLOGY.path())["Peers"]
    assert [peer["GivenEndpoints"] for peer in peers[1:]] == [[], [f"{own}:51822"]]

    assert "is closed" in shoal(hosts, "m1", "cluster", "join-port", "close")
    connect = ("curl", "-sk", "--max-time", "1", f"https://{outside}:2378/v1/roots")
    eventually(lambda: hosts.on("w2", *connect).returncode, bool)


def force_new_cluster_on_promoted_node(hosts: MeshCluster) -> None:
    """m1 is lost and w2 takes over. m1 then returns as a worker, and leaves."""
    hosts.docker("m1", "node", "promote", "w2")
    await_nodes(hosts, "w2", "m1 Ready manager", "w1 Ready", "w2 Ready manager")
    eventually(lambda: hosts.call("w1", "/info")["Swarm"]["RemoteManagers"], lambda m: m[1:])
    hosts.sandbox("kill", "m1")
    hosts.docker("w2", "swarm", "init", "--force-new-cluster")
    hosts.sandbox("start", "m1")
    await_nodes(hosts, "w2", "m1 Ready", "w1 Ready", "w2 Ready manager")

    hosts.docker("m1", "swarm", "leave", "--force")
    eventually(lambda: hosts.run("w2", "node", "rm", "m1").returncode, lambda code: not code)


def join_with_copied_key_and_leave(hosts: MeshCluster) -> None:
    """m1 has the key of w1, as if its disk were a copy, and must not take that node's place."""
    source, copy = (hosts.plan.host(host).state / "mesh/private-key" for host in ("w1", "m1"))
    copy.parent.mkdir(exist_ok=True)
    copy.write_bytes(source.read_bytes())
    hosts.join("m1", "w2", role="worker")
    await_nodes(hosts, "w2", "m1 Ready", "w1 Ready", "w2 Ready manager")
    key = hosts.public_key("m1")
    assert key != hosts.public_key("w1")
    eventually(lambda: hosts.peer_keys("w1"), lambda keys: key in keys)
    hosts.docker("m1", "swarm", "leave", "--force")
    assert not has_mesh_files(hosts, "m1")
    for host in ("w1", "w2"):
        eventually(lambda host=host: hosts.peer_keys(host), lambda keys: key not in keys)
    eventually(lambda: hosts.run("w2", "node", "rm", "m1").returncode, lambda code: not code)


async def fail_inside_mesh(hosts: MeshCluster) -> None:
    """Connect m1 to w1 as a restore does, and fail as a refused one does."""
    new, node = (Client(host, str(hosts.plan.host(host).socket)) for host in ("m1", "w1"))
    async with aclosing(new), aclosing(node):
        mesh = await node.get(shoal_routes.MESH_HOST_STATUS.path(), HostMesh)
        topology = mesh.membership.topology
        with pytest.raises(FailedPrecondition, match="refused"):
            async with inside_mesh(new, topology, [node], MeshHostOptions(), force=False):
                raise FailedPrecondition("refused")


def restore_on_new_machine(hosts: MeshCluster, file: Path) -> None:
    """w2 is lost too, and m1, which has no key any more, restores its backup."""
    shoal(hosts, "w2", "backup", str(file))
    lost_key, lost_id = hosts.public_key("w2"), hosts.call("w2", "/info")["Swarm"]["NodeID"]
    assert "add --node USER@HOST" in shoal(hosts, "m1", "restore", str(file), status=1)
    with ssh_hosts(hosts.plan) as laptop:
        restore = ("shoal", "-H", hosts.hosts["m1"]["docker_host"], "restore", str(file))
        run = partial(laptop.run, *restore, "--node=w1", SHOAL_BACKUP_PASSPHRASE=PASSPHRASE)
        assert "w1 still has a working manager" in run().stderr
        hosts.sandbox("kill", "w2")
        state = shoal_routes.HOST_STATE.path()
        eventually(lambda: hosts.call("w1", state), lambda found: not found["manager"])
        asyncio.run(fail_inside_mesh(hosts))
        assert not has_mesh_files(hosts, "m1")
        eventually(lambda: hosts.peer_keys("w1"), lambda keys: keys == {lost_key})
        done = run()
    assert f"this host is manager {lost_id}" in done.stdout, done.stderr
    assert "running tasks adopted: 1" in done.stdout
    await_nodes(hosts, "m1", "m1 Ready manager", "w1 Ready")
    eventually(lambda: hosts.peer_keys("w1"), lambda keys: lost_key not in keys)

    # In place: the backup still has the lost key.
    assert "running tasks adopted: 1" in shoal(hosts, "m1", "restore", "--force", str(file))
    await_nodes(hosts, "m1", "m1 Ready manager", "w1 Ready")
    peers = hosts.call("m1", shoal_routes.MESH_TOPOLOGY.path())["Peers"]
    assert {peer["PublicKey"] for peer in peers} == set(map(hosts.public_key, ("m1", "w1")))


def test_mesh_survives_changes_of_its_members(hosts: MeshCluster, tmp_path: Path) -> None:
    join_with_tokens(hosts)
    for driver in ("bridge", "overlay"):
        subnet = f"--subnet={hosts.mesh_address('m1').rpartition('.')[0]}.0/24"
        refused = hosts.run("m1", "network", "create", "-d", driver, subnet, "clash")
        assert "overlaps with" in refused.stderr
    hosts.on_all("kill")
    hosts.on_all("start")  # all certificates have expired
    await_nodes(hosts, "m1", "m1 Ready manager", "w1 Ready", "w2 Ready")
    service = ("-d", "--name=kept", "--no-resolve-image", "--constraint=node.hostname==w1")
    hosts.docker("m1", "service", "create", *service, "--init", "busybox", "sleep", "9999")
    hosts.await_running("m1", "kept", 1)
    container = hosts.containers_on("w1", "kept")

    force_new_cluster_on_promoted_node(hosts)
    join_with_copied_key_and_leave(hosts)
    hosts.await_running("w2", "kept", 1)
    assert hosts.containers_on("w1", "kept") == container
    restore_on_new_machine(hosts, tmp_path / "cluster.backup")
    hosts.await_running("m1", "kept", 1)
    assert hosts.containers_on("w1", "kept") == container


def test_repair_reconnects_a_node_that_knows_no_current_manager() -> None:
    with running_mesh(1, 2) as hosts:
        hosts.sandbox("kill", "w1")
        hosts.docker("m1", "node", "promote", "w2")
        await_nodes(hosts, "w2", "m1 Ready manager", "w1 Down", "w2 Ready manager")
        hosts.docker("w2", "node", "demote", "m1")
        await_nodes(hosts, "w2", "m1 Ready", "w1 Down", "w2 Ready manager")
        hosts.sandbox("start", "w1")
        manager = hosts.hosts["w2"]["docker_host"]
        with ssh_hosts(hosts.plan) as laptop:
            done = laptop.run("shoal", "-H", manager, "node", "repair", "w1")
        assert done.returncode == 0, done.stderr
        await_nodes(hosts, "w2", "m1 Ready", "w1 Ready", "w2 Ready manager")
