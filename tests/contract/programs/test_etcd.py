"""Real etcd members under real supervisors: create, join, crash, remove, recover."""

import asyncio
import os
import re
import signal
import subprocess
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from pathlib import Path

import pytest

from manager.backup.cluster.temporary_etcd import scratch_member
from manager.nodes.membership.etcd_flags import PeerTLS
from manager.nodes.membership.etcd_member import EtcdMember
from manager.nodes.membership.etcd_membership import EtcdMembership
from manager.nodes.membership.upgrade.stored_promotions import store_promotions
from manager.store.etcd import EtcdKV, connect
from manager.store.kv import OutcomeUnknown, Put
from shoal.common.host.config import HostConfig
from shoal.common.host.daemon_problems import crashing_daemons
from shoal.common.host.etcd_programs import choose_etcd
from shoal.common.host.programs.etcd_known_bugs import find_version
from shoal.common.host.programs.raft_log_file import read_commit
from shoal.common.host.supervisor_messages import Pids, Reply
from shoal.model.errors import AlreadyExists, FailedPrecondition, Unavailable
from shoal.model.ids import ClusterID, NodeID
from tests.integration.supervisor.running import (
    RunningHost,
    command_line,
    environment,
    gone,
    host,
)
from tests.polling import any_result, until
from tests.tools import tool

pytestmark = pytest.mark.root


class AskedHost:
    """The `EtcdHost` of a running host, controlled through its agent."""

    def __init__(self, running: RunningHost) -> None:
        self._running = running

    async def start_etcd(
        self, argv: Sequence[str], env: dict[str, str] | None = None, once: Sequence[str] = ()
    ) -> Reply:
        order: dict[str, object] = {"start_etcd": list(argv), "env": env, "once": list(once)}
        return await self._ask(order)

    async def stop_etcd(self, *, purge_state: bool) -> Reply:
        return await self._ask({"stop_etcd": purge_state})

    async def status(self) -> Reply:
        return await self._ask({})

    async def _ask(self, order: dict[str, object]) -> Reply:
        answer = await asyncio.to_thread(self._running.ask, "agent", order)
        assert "error" not in answer, answer
        agent, manager, etcd = answer["pids"]
        pids = Pids(self._running.process.pid, agent, manager, etcd)
        return Reply(number=0, pids=pids, etcd_argv=tuple(answer["argv"]))


class Node:
    """One host, its etcd member and an etcd client."""

    def __init__(self, running: RunningHost, kv: EtcdKV, member: EtcdMember) -> None:
        self.running = running
        self.kv = kv
        self.member = member
        self.group = EtcdMembership(kv)
        self.said: list[str] = []

    async def join(self, at: Node) -> None:
        await self.member.join(at.group, self.said.append)


class Lab:
    """Hosts on 127.0.0.x, one etcd CA."""

    def __init__(self, directory: Path, hosts: ExitStack, clients: AsyncExitStack) -> None:
        self._directory = directory
        self._hosts = hosts
        self._clients = clients

    async def node(self, number: int, **settings: object) -> Node:
        address = f"127.0.0.{100 + number}"
        place = self._directory / f"h{number}"
        settings = {"address": address, "etcd_port": 21484, **settings}
        running = self._hosts.enter_context(host(place, **settings))
        tls = self._certificate(number, address)
        kv = await self._clients.enter_async_context(connect(place / "state/etcd"))
        member = EtcdMember(
            running.config,
            NodeID(f"node{number}"),
            ClusterID("lab"),
            tls,
            AskedHost(running),
            kv,
        )
        return Node(running, kv, member)

    def _certificate(self, number: int, address: str) -> PeerTLS:
        key, cert = self._directory / f"{number}.key", self._directory / f"{number}.crt"
        _openssl(
            f"req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 "
            f"-subj /CN=node{number} -addext subjectAltName=IP:{address} "
            f"-addext basicConstraints=critical,CA:FALSE "
            f"-CA {self._directory}/ca.crt -CAkey {self._directory}/ca.key "
            f"-keyout {key} -out {cert}"
        )
        return PeerTLS(str(cert), str(key), f"{self._directory}/ca.crt")


def _openssl(command: str) -> None:
    subprocess.run(["openssl", *command.split()], check=True, capture_output=True)


@pytest.fixture
def hosts() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@asynccontextmanager
async def lab(directory: Path, hosts: ExitStack) -> AsyncIterator[Lab]:
    _openssl(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 "
        f"-subj /CN=etcd-ca -keyout {directory}/ca.key -out {directory}/ca.crt"
    )
    async with AsyncExitStack() as clients:
        yield Lab(directory, hosts, clients)


async def remove(at: Node, member: int, reachable: set[str]) -> None:
    """Retry the removal until etcd has seen its members connected long enough."""
    await until(
        lambda: at.group.remove(member, reachable),
        any_result,
        seconds=None,
        pause=1,
        ignoring=Unavailable,
    )


async def write(node: Node, key: bytes, value: bytes) -> None:
    assert (await node.kv.txn((), (Put(key, value),))).succeeded


async def read(node: Node, key: bytes) -> bytes:
    return (await node.kv.range(key)).kvs[0].value


async def test_members_join_concurrently_survive_a_kill_and_rejoin(
    tmp_path: Path, hosts: ExitStack
) -> None:
    async with lab(tmp_path, hosts) as made, asyncio.timeout(90):
        one, two, three = [await made.node(number) for number in (1, 2, 3)]
        await one.member.create()
        await write(one, b"k", b"1")
        async with asyncio.TaskGroup() as group:
            group.create_task(two.join(one))
            group.create_task(three.join(one))
        members = await one.kv.member_list()
        assert sorted(m.name for m in members) == ["node1", "node2", "node3"]
        assert not any(m.is_learner for m in members)
        assert any("one joins at a time" in line for line in two.said + three.said)
        assert await read(three, b"k") == b"1"

        etcd = two.running.wait_pid("etcd")
        os.kill(etcd, signal.SIGKILL)
        await asyncio.to_thread(two.running.wait_pid, "etcd", etcd)
        await two.member.start()
        await write(one, b"k", b"2")
        assert await read(two, b"k") == b"2"

        with pytest.raises(AlreadyExists, match="is a member at"):
            await one.group.add_learner("node3", "https://127.0.0.103:21484")
        with pytest.raises(FailedPrecondition, match="node3 is a member at"):
            await one.group.add_learner("reinstalled", "https://127.0.0.103:21484")
        third = await one.group.find(NodeID("node3"))
        with pytest.raises(FailedPrecondition, match="leaves 1 managers out of 3"):
            await one.group.remove(third.id, {"node1"})
        await remove(one, third.id, {"node1", "node2"})
        await three.member.stop(purge_state=True)
        assert not three.member.has_data
        await three.join(two)
        assert await read(three, b"k") == b"2"


def packaged_etcd() -> Path:
    return tool("etcd", installed_in="packaged-etcd/usr")


async def learners_in_file(node: Node) -> list[bytes]:
    """Return the URLs of the members that etcd 3.6 would take for learners on this node."""
    await read(node, b"k")  # the member has caught up
    await node.kv.defragment()  # the file keeps no replaced records
    content = (node.member.data_directory / "member/snap/db").read_bytes()
    return re.findall(rb'"peerURLs":\["([^"]+)"\],"isLearner":true', content)


@pytest.mark.slow
async def test_promotions_are_stored_after_a_rolling_upgrade_to_the_packaged_etcd(
    tmp_path: Path, hosts: ExitStack
) -> None:
    links = [tmp_path / f"etcd{number}" for number in (1, 2, 3)]
    for link in links:
        link.symlink_to(tool("etcd", installed_in="old-etcd/usr"))
    async with lab(tmp_path, hosts) as made, asyncio.timeout(120):
        nodes = [await made.node(n, etcd=str(link)) for n, link in enumerate(links, 1)]
        one, two, three = nodes
        await one.member.create()
        await write(one, b"k", b"1")
        await two.join(one)
        await three.join(one)
        for node, link in zip(nodes, links, strict=True):
            await read(node, b"k")
            argv = (await node.member.process()).etcd_argv
            await node.member.stop(purge_state=False)
            link.unlink()
            link.symlink_to(packaged_etcd())
            await node.member.run_as_before(argv)
            await until(lambda n=node: read(n, b"k"), seconds=None, ignoring=Unavailable)
        assert await learners_in_file(three) != []
        members = await one.kv.member_list()
        for node in nodes:
            assert await store_promotions(node.kv) is None
        assert [await learners_in_file(node) for node in nodes] == [[], [], []]
        assert await one.kv.member_list() == members


@pytest.mark.slow
@pytest.mark.parametrize("is_packaged", [False, True])
async def test_removed_member_exits_without_counting_as_a_crash(
    tmp_path: Path, hosts: ExitStack, is_packaged: bool
) -> None:
    etcd = str(packaged_etcd()) if is_packaged else "etcd"
    async with lab(tmp_path, hosts) as made, asyncio.timeout(60):
        one, two = [await made.node(number, etcd=etcd) for number in (1, 2)]
        await one.member.create()
        await two.join(one)
        await remove(one, (await two.kv.status()).member, {"node1", "node2"})

        async def starts() -> int:
            return sum(e["child"] == "etcd" for e in two.running.events("child started"))

        await until(starts, lambda count: count > 3, seconds=None, pause=0.05)
        assert not two.running.events("child exited unexpectedly")
        assert not crashing_daemons(two.running.config.run)


@pytest.mark.slow
async def test_lost_quorum_is_recovered_and_other_member_rejoins(
    tmp_path: Path, hosts: ExitStack
) -> None:
    async with lab(tmp_path, hosts) as made, asyncio.timeout(60):
        one, two = [await made.node(number) for number in (1, 2)]
        await one.member.create()
        await two.join(one)
        await write(two, b"k", b"1")
        await two.member.stop(purge_state=False)
        await one.member.recover()
        assert [m.name for m in await one.kv.member_list()] == ["node1"]
        assert await read(one, b"k") == b"1"
        etcd = one.running.wait_pid("etcd")
        assert "--force-new-cluster" in command_line(etcd)
        await two.join(one)
        await one.kv.defragment()
        assert await read(two, b"k") == b"1"


@pytest.mark.slow
async def test_members_agree_after_a_recovery_that_follows_a_power_cut(
    tmp_path: Path, hosts: ExitStack
) -> None:
    async with lab(tmp_path, hosts) as made, asyncio.timeout(120):
        one, two = [await made.node(number) for number in (1, 2)]
        await one.member.create()
        await two.join(one)
        await write(one, b"k", b"1")
        await two.member.stop(purge_state=False)
        await asyncio.sleep(0.2)  # etcd writes its data every 0.1 s
        os.kill(one.running.wait_pid("etcd"), signal.SIGKILL)
        entries = await one.member.snapshot_entries()
        await one.member.recover()
        await one.member.ensure_snapshot()
        assert [m.name for m in await one.kv.member_list()] == ["node1"]
        await two.join(one)
        assert await two.kv.range(b"k") == await one.kv.range(b"k")
        assert await one.member.snapshot_entries() == entries


async def test_a_restarted_manager_finds_its_member_running(
    tmp_path: Path, hosts: ExitStack
) -> None:
    async with lab(tmp_path, hosts) as made, asyncio.timeout(60):
        one = await made.node(1)
        with pytest.raises(FailedPrecondition, match="holds no data"):
            await one.member.start()
        await one.member.create()
        etcd = one.running.wait_pid("etcd")
        assert {"GOGC=50", "GOMAXPROCS=1"} <= {*environment(etcd)}
        await one.member.start()
        assert one.running.wait_pid("etcd") == etcd
        await one.member.start(snapshot_entries=5000)
        etcd = one.running.wait_pid("etcd")
        assert "--snapshot-count=5000" in command_line(etcd)
        await one.member.start()
        assert (one.running.wait_pid("etcd"), await one.member.snapshot_entries()) == (
            etcd,
            5000,
        )
        await one.member.stop(purge_state=False)
        assert gone(etcd, 0)
        with pytest.raises(FailedPrecondition, match="an earlier cluster"):
            await one.member.create()
        await one.member.start()
        with pytest.raises(FailedPrecondition, match="the last manager"):
            await one.group.remove((await one.kv.status()).member, {"node1"})


@pytest.mark.slow
async def test_version_metrics_and_raft_log_are_readable(
    tmp_path: Path, hosts: ExitStack
) -> None:
    async with lab(tmp_path, hosts) as made:
        one = await made.node(1, store_quota="64m")
        status, config = await one.member.create(), one.running.config
        assert choose_etcd(config).version == find_version(status.version)[:2]
        before, _ = read_commit(config.state)
        for _ in range(20):
            await write(one, b"k", bytes(10_000))
        usage = await one.kv.usage()
        assert usage.quota == 64 << 20
        assert min(usage.file, usage.data, usage.heap) > 0
        assert usage.log >= 200_000
        await one.member.stop(purge_state=False)
        assert before + 20 <= read_commit(config.state)[0] <= before + 30


@pytest.mark.slow
async def test_write_without_a_quorum_is_known_to_have_failed(
    tmp_path: Path, hosts: ExitStack
) -> None:
    async with lab(tmp_path, hosts) as made, asyncio.timeout(60):
        one, two = [await made.node(number) for number in (1, 2)]
        await one.member.create()
        await two.join(one)
        await two.member.stop(purge_state=False)
        await until(one.kv.status, lambda status: not status.leader, seconds=None, pause=0.05)
        with pytest.raises(Unavailable, match="no leader") as raised:
            await write(one, b"k", b"1")
        assert not isinstance(raised.value, OutcomeUnknown)


@pytest.mark.slow
async def test_recovery_removes_a_learner_that_is_in_a_snapshot(
    tmp_path: Path, hosts: ExitStack
) -> None:
    """https://github.com/etcd-io/etcd/issues/20893."""
    async with lab(tmp_path, hosts) as made, asyncio.timeout(90):
        one, two = [await made.node(number) for number in (1, 2)]
        await one.member.create()
        await one.group.add_learner("lost", "https://127.0.0.103:21484")
        await one.member.ensure_snapshot()
        await one.member.recover()
        assert [m.name for m in await one.kv.member_list()] == ["node1"]
        await two.join(one)


@pytest.mark.slow
async def test_temporary_member_runs_without_a_tcp_port(tmp_path: Path) -> None:
    async with scratch_member(HostConfig(state=str(tmp_path))) as kv:
        assert (await kv.txn((), (Put(b"k", bytes(3 << 20)),))).succeeded
        assert [m.peer_urls for m in await kv.member_list()] == [("unix://localhost:2380",)]
    assert not (tmp_path / "scratch").exists()
