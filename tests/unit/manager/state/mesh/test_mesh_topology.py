"""The topology that each node gets, and when it is built anew."""

from manager.dispatcher.assignments.topology_cache import TopologyAssignments
from manager.orchestration.allocator.pools import span_of, taken_by_others
from manager.state.mesh.topology import Topologies, topology_of
from shoal.model.changes import Delete
from shoal.model.formats.addresses import network_of
from shoal.model.ids import NetworkID, NodeID
from shoal.model.mesh import NodeMeshReport
from tests.unit.manager.api.manager_api import MANAGER2, ME, WORKER, node_of, running_manager
from tests.unit.manager.nodes.mesh.meshed import (
    ADDRESSES,
    NEXT,
    SUBNET,
    add_mesh,
    member,
    report_paths,
)

RELAY = NodeID("w2" + "0" * 23)


async def test_peer_has_the_endpoints_that_others_see_most_often_first() -> None:
    async with running_manager() as manager:
        await add_mesh(manager)
        await manager.create(node_of(RELAY), member("w2", NEXT, RELAY))
        worker = ADDRESSES[WORKER]
        for node, endpoint in ((ME, "192.0.2.9:2"), (MANAGER2, "192.0.2.1:1")):
            await report_paths(manager, node, {worker: endpoint})
        await report_paths(manager, RELAY, {worker: "192.0.2.9:2"})
        await report_paths(manager, WORKER, {worker: "192.0.2.5:5", NEXT: "192.0.2.4:4"})
        peer = topology_of(manager.memory).peers[2]
        assert peer.seen_endpoints == ("192.0.2.9:2", "192.0.2.1:1")
        assert peer.direct_peers == (NEXT,)


async def test_removed_host_stays_a_peer_of_managers_and_of_a_relay_that_it_needs() -> None:
    async with running_manager() as manager:
        await add_mesh(manager)
        await manager.create(node_of(RELAY), member("w2", NEXT, RELAY))
        removed = ADDRESSES[WORKER]
        await report_paths(manager, WORKER, {NEXT: "192.0.2.4:4"})
        await manager.write(Delete(manager.memory.node(WORKER)))
        assert manager.memory.keyed(NodeMeshReport, WORKER) is None

        def keeping() -> list[NodeID]:
            topologies = Topologies(manager.memory)
            return [
                node
                for node in (ME, MANAGER2, RELAY)
                if any(peer.address == removed for peer in topologies.of(node).peers)
            ]

        assert removed not in [peer.address for peer in topology_of(manager.memory).peers]
        assert keeping() == [ME, MANAGER2]
        await report_paths(manager, RELAY, {removed: "192.0.2.3:3"})
        assert keeping() == [ME, MANAGER2, RELAY]
        for node in (ME, MANAGER2):
            await report_paths(manager, node, {removed: "192.0.2.3:3"})
        assert keeping() == [ME, MANAGER2]


async def test_assignments_follow_members_reports_and_removed_nodes() -> None:
    async with running_manager() as manager:
        assignments = TopologyAssignments()
        manager.memory.listen(lambda events: [assignments.note(event) for event in events])
        assert assignments.of(manager.memory, ME) is None
        await add_mesh(manager)
        assert len(assignments.of(manager.memory, ME).peers) == 3
        await report_paths(manager, ME, {ADDRESSES[WORKER]: "192.0.2.3:3"})
        assert assignments.of(manager.memory, ME).peers[2].seen_endpoints == ("192.0.2.3:3",)
        await manager.write(Delete(manager.memory.node(MANAGER2)))
        assert [peer.name for peer in assignments.of(manager.memory, WORKER).peers] == [
            "m1",
            "w1",
        ]


async def test_automatic_subnets_avoid_the_mesh() -> None:
    async with running_manager() as manager:
        await add_mesh(manager)
        taken = taken_by_others(manager.memory, NetworkID("n"), manager.memory.cluster())
        assert span_of(network_of(SUBNET)) in taken
