"""A backup's mesh: its summary in the header, and its members after a restore."""

import pytest

from manager.backup.cluster.snapshot import take_snapshot
from manager.backup.cluster_restore import mesh_members
from shoal.cli.backup.restore import mesh_in
from shoal.model.api.mesh import MeshMembership
from shoal.model.errors import FailedPrecondition
from shoal.model.ids import NodeID
from shoal.model.mesh import MeshMember, MeshTopology
from tests.unit.manager.api.manager_api import MANAGER2, ME, WORKER, running_manager
from tests.unit.manager.nodes.mesh.meshed import ADDRESSES, SUBNET, add_mesh, candidate, key_of


def membership(subnet: str = SUBNET, **addresses: str) -> MeshMembership:
    peers = tuple(candidate(name).as_peer(address) for name, address in addresses.items())
    return MeshMembership(address="", topology=MeshTopology(subnet=subnet, peers=peers))


async def test_header_lists_the_hosts_of_a_mesh_for_the_restore_command() -> None:
    async with running_manager() as manager:

        async def snapshot() -> bytes:
            chunks = take_snapshot(manager.kv, b"key", manager.clock.now())
            return b"".join([chunk async for chunk in chunks])

        assert mesh_in(await snapshot()) is None
        await add_mesh(manager)
        assert mesh_in((await snapshot())[:20]) is None
        mesh = mesh_in(await snapshot())
        assert mesh.subnet == SUBNET
        assert [(peer.public_key, peer.is_manager) for peer in mesh.peers] == [
            (key_of("m1"), True),
            (key_of("m2"), True),
            (key_of("w1"), False),
        ]


async def test_running_hosts_replace_the_members_of_their_nodes_and_addresses() -> None:
    """A new machine replaces m1, and `later` got the address of w1, which was removed."""
    later, new = NodeID("later"), "10.31.192.9"
    own = membership(machine=new, later=ADDRESSES[WORKER], silent="10.31.192.8")
    peers = mesh_members.current_peers(own, {ME: new, later: ADDRESSES[WORKER]})
    async with running_manager() as manager:
        await add_mesh(manager)
        await manager.write(*mesh_members.remove_replaced(manager.memory, peers))
        await manager.write(*mesh_members.add_running(peers, manager.clock.now()))
        members = manager.memory.all_keyed(MeshMember)
        assert {m.node_id: (m.address, m.public_key) for m in members} == {
            ME: (new, key_of("machine")),
            MANAGER2: (ADDRESSES[MANAGER2], key_of("m2")),
            later: (ADDRESSES[WORKER], key_of("later")),
        }


async def test_host_and_backup_must_agree_about_the_mesh() -> None:
    async with running_manager() as manager:
        mesh_members.check_host(manager.memory, None)
        with pytest.raises(FailedPrecondition, match="has no mesh, and this host is in one"):
            mesh_members.check_host(manager.memory, membership())
        await add_mesh(manager)
        mesh_members.check_host(manager.memory, membership())
        for other in (None, membership("10.191.192.0/22")):
            with pytest.raises(FailedPrecondition, match="this host is not in it"):
                mesh_members.check_host(manager.memory, other)
