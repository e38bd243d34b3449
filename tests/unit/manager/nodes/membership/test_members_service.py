"""A role change in progress yields to a newer role change by a user."""

import pytest

from manager.nodes.membership.etcd_flags import peer_url
from manager.nodes.membership.etcd_membership import EtcdMembership
from manager.nodes.membership.members_service import ManagerList, is_abandoned
from manager.store.commit import Commit
from manager.store.kv import Member
from manager.store.read_barrier import ReadBarrier
from shoal.model.objects import ManagerInfo
from shoal.model.states import NodeRole
from tests.builders import make_node
from tests.simulation.virtual_time import VirtualClock
from tests.unit.manager.store.simulated_store import ManagerStore, simulated_store

pytestmark = pytest.mark.looptime

INFO = ManagerInfo(addr="10.0.0.2:2377", join_addr="10.0.0.2:2378", member="2")


def manager_list(store: ManagerStore) -> ManagerList:
    kv, memory, clock = store.kv, store.memory, VirtualClock()
    commit, barrier = Commit(kv, memory, store.ids), ReadBarrier(kv, memory.wait_for)
    return ManagerList(EtcdMembership(kv), memory, commit, barrier, clock)


@pytest.mark.parametrize(
    ("wanted", "entry"), [(NodeRole.MANAGER, INFO), (NodeRole.WORKER, None)]
)
async def test_manager_list_change_keeps_desired_role(
    wanted: NodeRole, entry: ManagerInfo | None
) -> None:
    node = make_node("changing", role=wanted, manager=entry)
    async with simulated_store() as store:
        await store.create(node)
        managers = manager_list(store)
        await (managers.remove(node.id) if entry else managers.add(node.id, INFO))
        [changed] = store.memory.nodes()
    assert changed.manager != entry
    assert changed.spec.role == wanted.value


@pytest.mark.parametrize("wanted", NodeRole)
async def test_voter_whose_promotion_was_interrupted_writes_its_entry(wanted: NodeRole) -> None:
    node = make_node("changing", role=wanted, manager=None)
    async with simulated_store() as store:
        await store.create(node)
        await manager_list(store).update_address(node.id, INFO)
        [changed] = store.memory.nodes()
    assert changed.manager == (INFO if wanted is NodeRole.MANAGER else None)


@pytest.mark.parametrize("started", [True, False])
@pytest.mark.parametrize("wanted", NodeRole)
def test_the_learner_of_a_demoted_node_is_abandoned(wanted: NodeRole, started: bool) -> None:
    node = make_node(role=wanted)
    url = peer_url("192.0.2.1" if started else node.addr, 2384)
    learner = Member(2, node.id if started else "", (url,), is_learner=True)
    assert is_abandoned(learner, [node]) == (wanted is NodeRole.WORKER)


def test_a_learner_whose_node_was_removed_is_abandoned() -> None:
    urls = ("https://10.0.0.9:2384",)
    assert is_abandoned(Member(2, "gone", urls, is_learner=True), [])
    assert not is_abandoned(Member(2, "gone", urls, is_learner=False), [])
