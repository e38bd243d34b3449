"""When a node avoids a silent peer, and which of its connections it ends when."""

import asyncio
from collections.abc import Callable
from contextlib import asynccontextmanager

import pytest

from agent.cluster.lost_peers.lost_addresses import Backends
from agent.cluster.lost_peers.watch import LostPeers, PeerLinks
from agent.network.desired_state import Peer
from agent.network.peer_path import Silence
from shoal.common.aio.concurrent import alongside
from shoal.common.clock import monotonic
from shoal.model.assignment import (
    AssignedNetwork,
    Assignments,
    Backend,
    IngressPort,
    IngressSet,
    NetworkEndpoint,
)
from shoal.model.ingress.delivery import Routing

pytestmark = pytest.mark.looptime
PEER = Peer(node="far", underlay="192.0.2.2", subnet="10.64.2.0/24")
OLD, NEW = "10.0.1.5", "10.0.1.6"
OLD_GATEWAY, NEW_GATEWAY = "10.64.2.5", "10.64.3.5"


def task(address, node, *, serving=True, slot=1, network="net"):
    return NetworkEndpoint(
        network_id=network,
        task_id=address,
        node_id=node,
        underlay="",
        addresses=(address,),
        mac="",
        service_id="db",
        serving=serving,
        slot=slot,
    )


def backends(*tasks, published=(), routed=()):
    networks = {
        "net": AssignedNetwork(id="net", name="net"),
        "lan": AssignedNetwork(id="lan", name="lan", driver="macvlan"),
    }
    targets = tuple(Backend(address=address, port=80) for address in published)
    assignments = Assignments(
        networks=networks,
        endpoints={task.key: task for task in tasks},
        ingress=IngressSet(
            ports=(IngressPort(protocol="tcp", published=80, backends=targets),)
        ),
    )
    servers = [{"url": f"http://{address}:80"} for address in routed]
    routing = Routing(
        http={"services": {"web": {"loadBalancer": {"servers": servers}}}},
        tasks={f"{address}:80": "" for address in routed},
    )
    return Backends(assignments, routing)


class Node:
    """A host whose peer's silences the test decides."""

    on_answer: Callable[..., None]
    on_change: Callable[[], None]

    def __init__(self, known, heartbeat):
        self.known, self.heartbeat = known, heartbeat
        self.silence, self.nodes, self.is_probing = None, {PEER.node}, True
        self.avoided, self.searches = [], []

    @property
    def silences(self):
        if self.silence and self.is_probing and not self.silence.has_ended:
            self.silence = Silence(self.silence.began, monotonic())
        return {PEER: self.silence} if self.silence and self.nodes else {}

    async def avoid(self, silent):
        self.avoided.append(set(silent.peers))

    async def end_connections(self, lost, _):
        self.searches.append(lost)
        return 1

    def has_ended(self, address):
        return any(lost.includes(address) for lost in self.searches)

    async def cut(self, seconds):
        self.on_answer(PEER)
        self.silence = Silence(monotonic(), monotonic())
        self.on_change()
        await asyncio.sleep(seconds)

    async def answer(self, seconds):
        self.silence = Silence(self.silence.began, monotonic(), has_ended=True)
        self.on_answer(PEER)
        self.on_change()
        await asyncio.sleep(seconds)

    async def assign(self, known):
        self.known = known
        await asyncio.sleep(1)


@asynccontextmanager
async def watching(known, heartbeat=1.0):
    node = Node(known, heartbeat)
    links = PeerLinks(
        backends=lambda: node.known,
        heartbeat=lambda: node.heartbeat,
        avoid=node.avoid,
        end_connections=node.end_connections,
    )
    peers = LostPeers(node, links)
    node.on_answer, node.on_change = peers.note_answer, peers.note_change
    async with alongside(peers.keep_routes()), alongside(peers.keep_connections()):
        await asyncio.sleep(2)
        assert node.avoided.pop() == set()  # the previous agent may have avoided a peer
        yield node


async def test_peer_is_used_again_once_it_has_answered_for_a_while():
    async with watching(backends()) as node:
        await node.cut(0.01)
        assert node.avoided == [{PEER}]
        for _ in range(3):
            await node.answer(1)
            await node.cut(1)
        assert node.avoided == [{PEER}]
        await node.answer(2.1)
        assert node.avoided == [{PEER}, set()]


@pytest.mark.parametrize(("heartbeat", "seconds"), [(1, 28), (5, 28), (20, 100)])
async def test_node_is_given_up_once_after_the_owners_tolerance(heartbeat, seconds):
    known = backends(task(OLD, "far"), task(NEW, "near"), task("lan", "far", network="lan"))
    async with watching(known, heartbeat) as node:
        await node.cut(seconds - 1)
        assert not node.searches
        await asyncio.sleep(600)
    (lost,) = node.searches
    assert lost.addresses == {OLD}
    assert lost.includes(OLD_GATEWAY)
    assert not lost.includes(NEW_GATEWAY)
    assert not lost.includes(PEER.underlay)


@pytest.mark.parametrize("way", ["published", "routed"])
async def test_connections_end_when_the_task_is_replaced(way):
    async with watching(backends(task(OLD, "far"), **{way: [OLD_GATEWAY]})) as node:
        await node.cut(5)
        await node.assign(backends(task(OLD, "far", serving=False)))
        assert not node.searches
        down = task(OLD, "far", serving=False)
        await node.assign(backends(down, task(NEW, "near"), **{way: [NEW_GATEWAY]}))
        await asyncio.sleep(10)
    assert [lost.addresses for lost in node.searches] == [{OLD, OLD_GATEWAY}]


async def test_pinned_database_keeps_its_connections_over_ten_seconds():
    member = task(NEW, "near", slot=2)
    known = backends(task(OLD, "far"), member, published=[OLD_GATEWAY])
    async with watching(known) as node:
        await node.cut(5)
        await node.assign(backends(task(OLD, "far", serving=False), member))
        await asyncio.sleep(4)
        await node.answer(1)
        await node.assign(known)
        await asyncio.sleep(100)
        await node.assign(backends(task("10.0.1.7", "far"), member))  # an update
    assert not node.searches


async def test_node_is_not_given_up_while_no_probe_is_sent():
    async with watching(backends(task(OLD, "far"))) as node:
        await node.cut(3)
        node.is_probing = False
        await asyncio.sleep(100)
    assert not node.searches


async def test_silent_node_is_given_up_when_it_is_removed():
    async with watching(backends(task(OLD, "far"))) as node:
        await node.cut(8)
        node.nodes = set()
        node.on_change()
        await node.assign(backends())
        await asyncio.sleep(100)
    assert [lost.addresses for lost in node.searches] == [{OLD}]


async def test_update_after_a_silence_ends_no_connection_of_the_draining_task():
    async with watching(backends(task(OLD, "far"), routed=[OLD_GATEWAY])) as node:
        await node.cut(3)
        await node.answer(5)
        draining = task(OLD, "far", serving=False)
        await node.assign(backends(draining, task(NEW, "near"), routed=[NEW_GATEWAY]))
    assert not node.searches


async def test_connections_end_after_a_quick_reboot():
    async with watching(backends(task(OLD, "far"))) as node:
        await node.cut(20)
        await node.answer(5)
        await node.assign(backends(task(NEW, "far")))
        assert node.has_ended(OLD)
        assert not node.has_ended(NEW)


async def test_draining_task_keeps_its_connections_over_a_moment_of_silence():
    async with watching(backends(task(OLD, "far"))) as node:
        await node.cut(0.5)
        await node.assign(backends(task(OLD, "far", serving=False), task(NEW, "near")))
        await node.answer(100)
    assert not node.searches
