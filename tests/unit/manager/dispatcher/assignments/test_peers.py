"""A change of one node costs the other nodes' sessions little or nothing."""

import asyncio

import pytest
from msgspec.structs import replace

from agent.cluster.session.assignments import merge
from manager.dispatcher.assignments.builder import difference
from manager.dispatcher.assignments.peers import peer_of, peers_in, with_peer, with_peer_changes
from manager.dispatcher.messages import encode_difference, encoded_port
from manager.store.codec import encode
from manager.store.keys import describe_key
from manager.store.kv import Put
from proto import types_pb2
from proto.convert import from_message
from shoal.model.assignment import Assignments, Difference, MeshPart, Peer
from shoal.model.ids import NodeID
from shoal.model.objects import Node, NodeReport, TunnelKey
from shoal.model.states import NodeState
from tests.builders import make_node, tables
from tests.unit.manager.dispatcher.simulated_managers import Agent, until, world

pytestmark = pytest.mark.looptime


def peer(name, address="192.0.2.1"):
    return Peer(node_id=NodeID(name), address=address, subnet=f"10.64.{name[1:]}.0/24")


A, B, C = peer("n1"), peer("n2"), peer("n3")


@pytest.mark.parametrize(
    ("before", "after", "sent", "removed"),
    [
        ((A, C), (A, B, C), 1, 0),
        ((A, B, C), (A, C), 0, 1),
        ((A, B), (peer("n1", "192.0.2.9"), C), 2, 1),
        ((A,), (), 0, 1),
    ],
)
def test_changed_peers_merge_into_the_new_list(before, after, sent, removed):
    old, new = (Assignments(mesh=MeshPart(subnet="s", peers=p)) for p in (before, after))
    change = with_peer_changes(difference(old, new), old.mesh)
    assert (change.mesh, len(change.peers), len(change.removed_peers)) == (None, sent, removed)
    assert merge(old, change, complete=False) == new


def test_mesh_is_sent_whole_if_more_than_peers_changed():
    change = Difference(mesh=MeshPart(subnet="new", peers=(A, B)))
    assert with_peer_changes(change, MeshPart(subnet="old", peers=(A,))) == change


@pytest.mark.parametrize(
    "peers", [(), (A, replace(B, tunnel=(TunnelKey(slot=0, public_key="k", port=1),)))]
)
def test_shared_encoding_decodes_to_the_same_difference(peers):
    change = Difference(mesh=MeshPart(subnet="s", port=4000, peers=peers), role="worker")
    message = types_pb2.Difference()
    encode_difference(change, message, encoded_port)
    assert from_message(message, Difference) == change


def test_unchanged_peers_keep_their_identity():
    before = peers_in(tables(make_node("n3"), make_node("n1")))
    after = with_peer(before, NodeID("n2"), peer_of(make_node("n2")))
    assert after == peers_in(tables(make_node("n3"), make_node("n1"), make_node("n2")))
    others = with_peer(after, NodeID("n2"), None)
    assert [id(found) for found in others] == [id(found) for found in before]
    assert with_peer(after, NodeID("n0"), None) == with_peer(after, NodeID("n9"), None) == after


async def test_reconnect_builds_no_assignments_for_other_nodes():
    async def builds_for_reconnect(others):
        async with world(1, 2) as made:
            for number in range(others):
                await made.add(Agent(f"n{number}"), "m1")
            moving = Agent("moving")
            await made.add(moving, "m2")
            await asyncio.sleep(1)
            before = made.managers["m1"].decryptions
            moving.hang_up()
            await asyncio.sleep(1)
            await made.connect(moving, "m2")
            await asyncio.sleep(1)
            return made.managers["m1"].decryptions - before

    assert await builds_for_reconnect(5) == 0


async def test_agent_gets_a_new_peer_without_the_known_ones():
    async with world(1, 1) as made:
        agent = Agent("n0")
        await made.add(agent, "m1")
        await made.commit(replace(made.memory.node("n0"), state=NodeState.READY), new=False)
        for count in (1, 2, 3):
            node = Node(id=NodeID(f"n{count}"), subnet=f"10.64.{count}.0/24")
            await made.commit(node)
            report = encode(NodeReport(addr="192.0.2.7"))
            await made.kv.txn((), (Put(describe_key(node.id).encode(), report),))
            await until(
                lambda count=count: len(agent.assignments.mesh.peers) == count, seconds=1
            )
        last = agent.differences[-1]
        assert (len(last.peers), last.mesh) == (1, None)
