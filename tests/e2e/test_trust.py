"""Node authentication: joins, tokens, foreign certificates, demoted and removed nodes.

The tests call the nodes' ports with identities copied from their state directories, as the
holder of a stolen, foreign or outdated certificate could.
"""

import asyncio
import json
import os
import ssl
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import aiohttp
import grpc.aio
import msgspec
import pytest

from proto import ca_pb2, ca_pb2_grpc, dispatcher_pb2, dispatcher_pb2_grpc, members_pb2
from proto.members_pb2_grpc import MembersStub
from shoal.common.cluster.rpc import channel, from_status, unary
from shoal.common.pki.certificates import Role, cluster_role_name, new_csr_pem, new_key_pem
from shoal.common.pki.identity import Identity, IdentityStore
from shoal.common.pki.tls import client_context
from shoal.model.errors import ClusterError, NotFound, PermissionDenied, Unavailable
from tests.e2e.cluster import Cluster
from tests.e2e.leftovers import paths_under
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(120)]

AT_ONCE = 2.0
"""Seconds allowed between a demotion or removal and the first rejection."""


class Doors:
    """Calls one node's ports with a given identity."""

    def __init__(self, cluster: Cluster, host: str) -> None:
        self.address = str(cluster.hosts[host]["address"])
        self.owner = identity(cluster, host)

    async def admit(self, who: Identity) -> None:
        """Call `Admit`, the managers' RPC that returns the store's data key."""
        request = members_pb2.AdmitRequest(peer_url=f"https://{self.address}:2384")
        await self._call(who, lambda to: unary(MembersStub(to).Admit, request, seconds=30))

    async def remove(self, who: Identity, node: str) -> None:
        request = members_pb2.RemoveRequest(node_id=node)
        await self._call(who, lambda to: unary(MembersStub(to).Remove, request, seconds=30))

    async def issue_etcd(self, who: Identity) -> None:
        request = ca_pb2.IssueEtcdPeerRequest(csr_pem=new_csr_pem(new_key_pem()))
        await self._call(
            who, lambda to: unary(ca_pb2_grpc.CAStub(to).IssueEtcdPeer, request, seconds=30)
        )

    async def renew(self, who: Identity) -> None:
        request = ca_pb2.RenewRequest(csr_pem=new_csr_pem(new_key_pem()))
        await self._call(
            who, lambda to: unary(ca_pb2_grpc.CAStub(to).Renew, request, seconds=30)
        )

    async def session(self, who: Identity) -> None:
        async def open_one(to: Any) -> None:
            stub: Any = dispatcher_pb2_grpc.DispatcherStub(to)  # its types lack `write`
            stream = stub.Session(timeout=5)
            try:
                await stream.write(
                    dispatcher_pb2.AgentMessage(register=dispatcher_pb2.Register())
                )
                await stream.read()
            except grpc.aio.AioRpcError as failure:
                raise from_status(failure) from failure
            finally:
                stream.cancel()

        await self._call(who, open_one)

    async def engine(self, who: Identity) -> int:
        """Call the agent's Engine API for managers and return the HTTP status."""
        connector = aiohttp.TCPConnector(ssl=client_context(self._trusting(who)))
        async with (
            aiohttp.ClientSession(connector=connector) as client,
            client.get(
                f"https://{self.address}:7946/containers/json",
                server_hostname=self.owner.node_id,
                timeout=aiohttp.ClientTimeout(5),
            ) as answer,
        ):
            await answer.read()
            return answer.status

    async def _call(self, who: Identity, call: Callable[[Any], Awaitable[object]]) -> None:
        name = cluster_role_name(Role.MANAGER, self.owner.cluster_id)
        async with channel(f"{self.address}:2377", self._trusting(who), name) as to:
            await call(to)

    def _trusting(self, who: Identity) -> Identity:
        return msgspec.structs.replace(who, roots_pem=self.owner.roots_pem)


def identity(cluster: Cluster, host: str) -> Identity:
    """Load a host's current identity."""
    return IdentityStore(cluster.run_directory(host).with_name("state") / "identity").load()


def run(call: Awaitable[Any]) -> Any:
    async def inside() -> Any:
        return await call

    return asyncio.run(inside())


def refusal(call: Awaitable[Any]) -> ClusterError | None:
    try:
        run(call)
    except ClusterError as error:
        return error
    return None


def join(cluster: Cluster, host: str, token: str, check: bool = True) -> str:
    remote = f"{cluster.hosts['m1']['address']}:2377"
    return cluster.docker(host, "swarm", "join", "--token", token, remote, check=check)


def token(cluster: Cluster, role: str, *flags: str) -> str:
    return cluster.docker("m1", "swarm", "join-token", "-q", *flags, role)


@pytest.fixture(scope="module")
def two() -> Iterator[Cluster]:
    """m1 and m4 each have their own cluster; m2, m3 and w1 are in none."""
    made = Cluster(f"t{os.getpid() % 100000}")
    try:
        made.up(4, 1, "--bare")
        for host in ("m1", "m4"):
            address = made.hosts[host]["address"]
            made.docker(host, "swarm", "init", "--advertise-addr", address)
        yield made
    finally:
        made.sandbox("down")


def set_roles(cluster: Cluster, **wanted: str | None) -> None:
    """Give hosts these roles in m1's cluster, unless they have them; None is no member."""
    nodes = cluster.call("m1", "/nodes")
    roles = {node["Description"]["Hostname"]: node["Spec"]["Role"] for node in nodes}
    for host, role in wanted.items():
        if role and roles.get(host) == role:
            continue
        if host in roles:
            remove_node(cluster, host)
        if cluster.call(host, "/info")["Swarm"]["LocalNodeState"] != "inactive":
            cluster.docker(host, "swarm", "leave", "--force")
        if role:
            join(cluster, host, token(cluster, role))
            eventually(partial(cluster.node_state, "m1", host), lambda state: state == "Ready")


def remove_node(cluster: Cluster, host: str) -> None:
    cluster.docker("m1", "node", "demote", host)
    cluster.docker("m1", "node", "rm", "--force", host)


@pytest.fixture
def joined(two: Cluster) -> None:
    set_roles(two, w1="worker", m2="manager", m3="manager")


def test_invalid_rotated_and_foreign_join_tokens_are_rejected(two: Cluster) -> None:
    set_roles(two, w1=None)
    old = token(two, "worker")
    new = token(two, "worker", "--rotate")
    assert new != old
    assert "token" in join(two, "w1", old, check=False)
    foreign = two.docker("m4", "swarm", "join-token", "-q", "worker")
    assert "remote CA does not match fingerprint" in join(two, "w1", foreign, check=False)
    assert "token" in join(two, "w1", "SWMTKN-1-nonsense", check=False)
    wrong = new.rpartition("-")[0] + "-" + "1" * 25
    assert "token" in join(two, "w1", wrong, check=False)
    assert two.docker("w1", "info", "-f", "{{.Swarm.LocalNodeState}}") == "inactive"
    join(two, "w1", new)
    eventually(lambda: two.node_state("m1", "w1"), lambda state: state == "Ready")


@pytest.mark.slow
def test_two_managers_join_at_once(two: Cluster) -> None:
    set_roles(two, m2=None, m3=None)
    manager = token(two, "manager")
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(lambda host: join(two, host, manager), ("m2", "m3")))
    form = "{{.Hostname}} {{.Status}} {{.ManagerStatus}}"
    eventually(
        lambda: sorted(two.docker("m3", "node", "ls", "--format", form).splitlines()),
        lambda rows: (
            [r.split(" ", 1)[1] for r in rows[:3]]
            == ["Ready Leader", "Ready Reachable", "Ready Reachable"]
        ),
    )


@pytest.mark.slow
@pytest.mark.usefixtures("joined")
def test_a_locked_manager_serves_once_it_is_unlocked(two: Cluster) -> None:
    """A shutdown or power cut locks a manager; a process crash does not."""
    two.docker("m1", "swarm", "update", "--autolock")
    key = two.docker("m1", "swarm", "unlock-key", "-q")
    state, run = two.run_directory("m3").with_name("state"), two.run_directory("m3")
    eventually(lambda: (state / "manager/data.key").exists(), lambda there: not there)
    two.sandbox("kill", "m3", "manager")
    nodes = partial(two.docker, "m3", "node", "ls", "-q", check=False)
    eventually(nodes, lambda ids: len(ids.split()) == 4)
    for end in ("stop", "kill"):
        two.sandbox(end, "m3")
        two.sandbox("start", "m3")
        assert not (run / "data.key").exists()
        assert "needs to be unlocked" in two.docker("m3", "node", "ls", check=False)
        assert "unlock it first or use" in two.docker("m3", "swarm", "leave", check=False)
        assert two.docker("m3", "info", "-f", "{{.Swarm.LocalNodeState}}") == "locked"
        wrong = key[:-2] + ("AA" if key[-2:] != "AA" else "BA")
        assert "invalid key" in two.docker("m3", "swarm", "unlock", check=False, stdin=wrong)
        eventually(lambda: two.node_state("m1", "m3"), lambda state: state == "Ready")
        two.docker("m3", "swarm", "unlock", stdin=key)
        assert "m3" in two.docker("m3", "node", "ls")
        eventually(nodes, lambda ids: len(ids.split()) == 4)
    two.docker("m1", "swarm", "update", "--autolock=false")
    eventually(lambda: (state / "manager/data.key").exists(), bool)
    assert "not locked" in two.docker("m3", "swarm", "unlock", check=False, stdin=key)


@pytest.mark.usefixtures("joined")
def test_ca_rotation_keeps_nodes_ready_and_containers_running(two: Cluster) -> None:
    """The Docker CLI waits until all nodes have rotated; no node is lost."""
    two.load("demo-sleep-1")
    two.docker("m1", "service", "create", "-d", "--name", "s", "--mode", "global",
               "demo/sleep:1")  # fmt: skip
    two.await_running("m1", "s", 4)
    before, old = two.containers_of("s", ("m1", "m2", "m3", "w1")), token(two, "worker")
    root = two.docker("m1", "swarm", "ca")
    two.docker("m1", "swarm", "ca", "--rotate", "-q")
    assert two.call("m1", "/swarm")["RootRotationInProgress"] is False
    changed = two.docker("m1", "swarm", "ca")
    assert changed != root
    for node in two.call("m2", "/nodes"):
        assert node["Status"]["State"] == "ready", node
        assert node["Description"]["TLSInfo"]["TrustRoot"].strip() == changed
    assert two.containers_of("s", ("m1", "m2", "m3", "w1")) == before
    two.docker("w1", "swarm", "leave")
    assert "does not match fingerprint" in join(two, "w1", old, check=False)
    node = two.docker("m1", "node", "ls", "-q", "--filter", "name=w1")
    two.docker("m1", "node", "rm", "--force", node)
    join(two, "w1", token(two, "worker"))
    two.await_running("m1", "s", 4)
    two.docker("m1", "service", "rm", "s")


@pytest.mark.usefixtures("joined")
def test_certificate_of_another_cluster_is_rejected(two: Cluster) -> None:
    stranger = identity(two, "m4")
    for host in ("m1", "m2"):
        doors = Doors(two, host)
        for knock in (doors.admit, doors.issue_etcd, doors.renew, doors.session):
            assert isinstance(refusal(knock(stranger)), Unavailable)
        with pytest.raises((aiohttp.ClientError, ssl.SSLError)):
            run(doors.engine(stranger))


@pytest.mark.usefixtures("joined")
def test_worker_cannot_call_manager_apis(two: Cluster) -> None:
    worker = identity(two, "w1")
    doors = Doors(two, "m1")
    victim = identity(two, "m3").node_id
    for knock in (doors.admit(worker), doors.issue_etcd(worker), doors.remove(worker, victim)):
        error = refusal(knock)
        assert isinstance(error, PermissionDenied)
        assert "is a worker and may not call" in str(error)
    for host in ("m1", "m2", "w1"):
        assert run(Doors(two, host).engine(worker)) == 403
    assert run(Doors(two, "w1").engine(identity(two, "m2"))) == 200


@pytest.mark.usefixtures("joined")
def test_demoted_manager_loses_access_immediately(two: Cluster) -> None:
    before = identity(two, "m3")
    others = [Doors(two, host) for host in ("m1", "m2", "w1")]
    assert [run(doors.engine(before)) for doors in others] == [200] * 3
    two.docker("m1", "node", "demote", "m3")
    for doors in others[:2]:
        for knock in (doors.admit, doors.issue_etcd):
            eventually(
                lambda knock=knock: refusal(knock(before)),  # type: ignore[misc]
                lambda error: isinstance(error, PermissionDenied),
                AT_ONCE,
            )
    eventually(
        lambda: [run(doors.engine(before)) for doors in others],
        lambda answers: answers == [403] * 3,
        AT_ONCE,
    )
    eventually(lambda: identity(two, "m3").role, lambda role: role is Role.WORKER)
    eventually(lambda: two.pids("m3"), lambda pids: not pids["manager"] and not pids["etcd"])
    assert len(members(two, "m1")) == 2
    eventually(lambda: managers_secrets(two, "m3"), lambda left: left == [])


def test_removed_nodes_are_rejected_by_every_api(two: Cluster) -> None:
    set_roles(two, w1="worker", m2="manager", m3="worker")
    worker, was_manager = identity(two, "w1"), identity(two, "m2")
    doors = Doors(two, "m1")
    refused = two.docker("m1", "node", "rm", "w1", check=False)
    assert "not down" in refused
    two.docker("m1", "node", "rm", "--force", "w1")
    remove_node(two, "m2")
    assert len(members(two, "m1")) == 1
    for who in (worker, was_manager):
        assert isinstance(refusal(doors.session(who)), PermissionDenied)
        assert isinstance(refusal(doors.renew(who)), NotFound)
        for knock in (doors.admit, doors.issue_etcd):
            assert isinstance(refusal(knock(who)), PermissionDenied | NotFound)
        assert run(doors.engine(who)) == 403
    form = "{{.Swarm.LocalNodeState}} {{.Swarm.Error}}"
    eventually(
        lambda: two.docker("w1", "info", "-f", form),
        lambda said: said.startswith("error") and "not a member" in said,
    )
    two.docker("w1", "swarm", "leave")
    join(two, "w1", token(two, "worker"))
    eventually(lambda: two.node_state("m1", "w1"), lambda state: state == "Ready")


@pytest.mark.slow
def test_host_that_left_can_join_another_cluster_as_a_manager(two: Cluster) -> None:
    state = "{{.Swarm.LocalNodeState}}"
    if two.docker("m2", "info", "-f", state) != "error":
        set_roles(two, m2="manager")
        remove_node(two, "m2")
    eventually(lambda: two.docker("m2", "info", "-f", state), lambda s: s == "error")
    assert not two.pids("m2")["manager"]
    two.docker("m2", "swarm", "leave")
    assert managers_secrets(two, "m2") == []
    remote = f"{two.hosts['m4']['address']}:2377"
    other = two.docker("m4", "swarm", "join-token", "-q", "manager")
    two.docker("m2", "swarm", "join", "--token", other, remote)
    form = "{{.Hostname}} {{.ManagerStatus}}"
    eventually(
        lambda: sorted(two.docker("m2", "node", "ls", "--format", form).splitlines()),
        lambda rows: rows == ["m2 Reachable", "m4 Leader"],
    )
    two.docker("m4", "node", "demote", "m2")  # so that m4 keeps its quorum if m2 leaves
    eventually(lambda: members(two, "m4"), lambda names: len(names) == 1)


def managers_secrets(cluster: Cluster, host: str) -> list[str]:
    """List the files that only a manager may have on disk."""
    directory = cluster.run_directory(host).with_name("state") / "manager"
    return sorted(path.name for path in paths_under(directory))


def members(cluster: Cluster, host: str) -> list[str]:
    """List the etcd member names as seen from this host."""
    directory = cluster.etcd_directory(host)
    said = cluster.etcdctl(directory, "member", "list", "-w", "json")
    return [member.get("name", "") for member in json.loads(said)["members"]]
