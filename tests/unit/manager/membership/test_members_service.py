"""A change of role that ends late does not undo what a user has asked for meanwhile."""

import random

import pytest

from manager.membership.etcd_member import EtcdMembership
from manager.membership.members_service import ManagerList
from manager.store.commit import Commit
from manager.store.feed import Feed
from manager.store.memory import Memory
from manager.store.read_barrier import ReadBarrier
from manager.store.simulated import SimulatedEtcd
from shoal.common.background_loops import stoppable_group
from shoal.common.random_values import SeededIds
from shoal.model.changes import Create, Group
from shoal.model.objects import ManagerInfo
from shoal.model.states import NodeRole
from tests.builders import make_node
from tests.simulation.virtual_time import VirtualClock

INFO = ManagerInfo(addr="10.0.0.2:2377", join_addr="10.0.0.2:2378", member="2")


@pytest.mark.looptime
@pytest.mark.parametrize(
    ("wanted", "entry"), [(NodeRole.MANAGER, INFO), (NodeRole.WORKER, None)]
)
async def test_the_wanted_role_stays(wanted: NodeRole, entry: ManagerInfo | None) -> None:
    kv, memory, clock = SimulatedEtcd(random.Random(1)).client(), Memory(), VirtualClock()
    feed, commit = Feed(kv, memory, random.Random(2)), Commit(kv, memory, SeededIds(3))
    barrier = ReadBarrier(kv, memory.wait_for)
    managers = ManagerList(EtcdMembership(kv, clock), memory, commit, barrier, clock)
    node = make_node("changing", role=wanted, manager=entry)
    async with stoppable_group() as group:
        group.start(feed.run(), name="feed")
        await feed.ready()
        await commit.commit([Group((Create(node),), "a user has changed the role back")])
        await (managers.remove(node.id) if entry else managers.add(node.id, INFO))
        group.stop()
    [changed] = memory.nodes()
    assert changed.manager != entry
    assert changed.spec.role == wanted.value
