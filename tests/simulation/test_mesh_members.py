"""Agents receive the mesh's topology, and the leader deletes members that are no nodes."""

import asyncio

from manager.nodes.mesh.expiry import JOIN_SECONDS
from shoal.model.changes import Create, Group
from shoal.model.ids import NodeID
from tests.simulation.managers import Manager
from tests.simulation.scripted import play, until
from tests.simulation.world import World
from tests.unit.manager.nodes.mesh.meshed import candidate, member, settings


def leader(world: World) -> Manager:
    return world.managers[NodeID(world.truth.leader)]


def knowing(world: World, name: str) -> set[NodeID]:
    """Return the nodes whose topology has this host."""
    return {
        node
        for node, host in world.hosts.items()
        if (topology := host.assignments.mesh_topology) is not None
        and any(peer.name == name or peer.node_id == name for peer in topology.peers)
    }


async def add_mesh(world: World) -> None:
    members = (member(node, f"10.31.192.{node[1:]}", node) for node in world.hosts)
    group = Group(tuple(map(Create, (settings(), *members))))
    await leader(world).operations.writer.write(lambda: (group, None))
    await until(lambda: knowing(world, "n1") == set(world.hosts))


def test_removed_key_leaves_workers_at_once_and_managers_after_ten_seconds() -> None:
    async def script(world: World) -> None:
        await add_mesh(world)
        removed = max(world.hosts)
        world.lose_power(removed)
        world.expected.wants_node_removal(removed)
        await leader(world).operations.nodes.remove(removed, force=True)
        await asyncio.sleep(5)
        assert knowing(world, removed) == set(world.manager_nodes)
        await asyncio.sleep(7)
        assert knowing(world, removed) == set()

    play(3, script)


def test_host_that_never_joins_is_dropped_also_by_a_new_leader() -> None:
    async def script(world: World) -> None:
        await add_mesh(world)
        old = leader(world)
        await old.operations.mesh.admit(candidate("late"))
        world.kill_manager(old.node)
        await asyncio.sleep(10)
        world.start_manager(old.node)
        await asyncio.sleep(JOIN_SECONDS - 20)
        assert knowing(world, "late") == set(world.hosts)
        await asyncio.sleep(20)
        assert knowing(world, "late") == set()
        assert knowing(world, "n1") == set(world.hosts)

    play(3, script)
