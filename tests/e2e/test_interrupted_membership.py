"""No interrupted change of membership costs the quorum, and the repeated command finishes it.

The commands run in this process, on real hosts. Each is interrupted at each of its writes in
turn. With one manager and then two, the quorum can spare nobody.
"""

import asyncio
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from enum import Enum, auto
from unittest.mock import AsyncMock

import pytest

from shoal.cli.__main__ import main
from shoal.cli.client.api import Client
from shoal.cli.cluster import enrollment
from shoal.model.api.routes import docker_routes as docker
from shoal.model.api.routes import shoal_routes as api
from shoal.model.api.routes.route import Route, RouteIndex
from shoal.model.errors import FailedPrecondition, Unavailable
from tests.e2e.mesh_cluster import MeshCluster, running_mesh
from tests.e2e.mesh_network import nft
from tests.e2e.ssh_hosts import needs_ssh_hosts, ssh_hosts
from tests.e2e.test_mesh_membership import await_nodes
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, needs_ssh_hosts, pytest.mark.timeout(900)]

CREATION = (api.MESH_HOST_PREPARE, api.MESH_HOST_APPLY, docker.SWARM_INIT)
JOIN = (api.MESH_HOST_PREPARE, api.MESH_MEMBER_ADD, api.MESH_HOST_APPLY, docker.SWARM_JOIN)
REMOVAL = (docker.NODE_UPDATE, api.NODE_SET_AVAILABILITY, docker.NODE_REMOVE)
NO_RAFT = """table ip cut {
  chain input { type filter hook input priority 0; tcp dport 2384 drop; }
  chain output { type filter hook output priority 0; tcp dport 2384 drop; }
}
"""


class Fault(Enum):
    REFUSED = auto()
    CTRL_C_DURING = auto()
    CTRL_C_AFTER = auto()
    ANSWER_LOST = auto()


class Owner:
    """Runs commands, whose writes can be made to fail."""

    def __init__(self, hosts: MeshCluster, monkeypatch: pytest.MonkeyPatch) -> None:
        self.hosts = hosts
        self._faults: list[tuple[Route, Fault]] = []
        send = Client.send

        async def faulty_send(client: Client, method: str, path: str, **more) -> bytes:
            if not self._faults or not RouteIndex([self._faults[0][0]]).find(method, path):
                return await send(client, method, path, **more)
            _, fault = self._faults.pop(0)
            if fault is Fault.REFUSED:
                raise FailedPrecondition("refused")
            if fault is Fault.CTRL_C_DURING:
                timer = asyncio.get_running_loop().call_later(0.3, _interrupt)
                await send(client, method, path, **more)
                timer.cancel()
            else:
                await send(client, method, path, **more)
            if fault is Fault.ANSWER_LOST:
                raise Unavailable("the connection was lost")
            _interrupt()
            return await asyncio.Future()

        monkeypatch.setattr(Client, "send", faulty_send)

    def repeat(self, command: str, writes: tuple[Route, ...], fault: Fault) -> None:
        """Run a command until it has met a refusal and `fault` at each write; finish it."""
        self._faults = [(route, kind) for route in writes for kind in (Fault.REFUSED, fault)]
        while left := len(self._faults):
            main(command.split())
            assert len(self._faults) < left, f"{command} has not reached {self._faults[0]}"
            if self.hosts.call("m1", "/info")["Swarm"]["NodeID"]:
                self.check_quorum()
        assert main(command.split()) == 0
        self.check_quorum()

    def check_quorum(self) -> None:
        write = ("node", "update", "--label-add", "works=yes", "m1")
        eventually(lambda: self.hosts.run("m1", *write), lambda done: not done.returncode, 60)


def _interrupt() -> None:
    signal.raise_signal(signal.SIGTERM)


@pytest.fixture
def owner(monkeypatch: pytest.MonkeyPatch) -> Iterator[Owner]:
    with running_mesh(1, 1, bare=True) as hosts, ssh_hosts(hosts.plan) as laptop:
        monkeypatch.setenv("PATH", laptop.environment["PATH"])
        monkeypatch.setenv("XDG_CONFIG_HOME", str(laptop.home / ".config"))
        monkeypatch.delenv("DOCKER_HOST", raising=False)
        monkeypatch.setattr(enrollment, "run_self_test", AsyncMock(return_value=[]))
        yield Owner(hosts, monkeypatch)


@pytest.mark.parametrize("fault", [Fault.CTRL_C_DURING, Fault.CTRL_C_AFTER, Fault.ANSWER_LOST])
def test_each_interrupted_step_keeps_the_quorum_and_is_finished(
    owner: Owner, fault: Fault
) -> None:
    leader = "m1 Ready manager"
    for command, writes, nodes in (
        ("cluster create root@m1", CREATION, [leader]),
        ("node add --manager root@w1", JOIN, [leader, "w1 Ready manager"]),
        ("node demote w1", (docker.NODE_UPDATE,), [leader, "w1 Ready"]),
        ("node promote w1", (docker.NODE_UPDATE,), [leader, "w1 Ready manager"]),
        ("node rm w1 --yes", REMOVAL, [leader]),
    ):
        owner.repeat(command, writes, fault)
        await_nodes(owner.hosts, "m1", *nodes)


def test_manager_that_leaves_just_after_its_join_gives_up_its_vote() -> None:
    """etcd removes no voter for 5 s after one has connected."""
    with running_mesh(1, 1, bare=True) as hosts:
        hosts.docker("m1", "swarm", "init", "--advertise-addr", hosts.hosts["m1"]["address"])
        token = hosts.docker("m1", "swarm", "join-token", "-q", "manager")
        hosts.docker("w1", "swarm", "join", "--token", token, hosts.hosts["m1"]["address"])
        hosts.docker("w1", "swarm", "leave", "--force")
        await_nodes(hosts, "m1", "m1 Ready manager", "w1 Down")


def test_managers_join_at_once_and_a_lost_one_is_removed() -> None:
    """etcd takes one learner at a time, and one that is lost must not keep that place."""
    with running_mesh(1, 3, bare=True) as hosts:
        address = hosts.hosts["m1"]["address"]
        hosts.docker("m1", "swarm", "init", "--advertise-addr", address)
        token = hosts.docker("m1", "swarm", "join-token", "-q", "manager")
        join = ("swarm", "join", "--token", token, address)
        with ThreadPoolExecutor() as pool:
            nft(hosts.hosts["w3"]["netns"], NO_RAFT)  # so it stays a learner
            pool.submit(hosts.run, "w3", *join)
            eventually(lambda: hosts.daemons("w3"), lambda pids: len(pids) > 1)  # its etcd runs
            hosts.sandbox("kill", "w3")
            await_nodes(hosts, "m1", "m1 Ready manager", "w3 Down")
            assert not hosts.run_shoal("m1", "node", "rm", "w3", "--yes").returncode
            list(pool.map(lambda host: hosts.run(host, *join), ("w1", "w2")))
        await_nodes(hosts, "m1", "m1 Ready manager", "w1 Ready manager", "w2 Ready manager")
        hosts.sandbox("kill", "w2")
        eventually(lambda: hosts.node_state("m1", "w2"), "Down".__eq__)
        done = hosts.run_shoal("m1", "node", "rm", "w2", "--yes")
        assert not done.returncode, done.stderr
        await_nodes(hosts, "m1", "m1 Ready manager", "w1 Ready manager")
