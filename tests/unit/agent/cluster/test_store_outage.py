"""A manager without a working etcd is unreachable, and does not count for the quorum."""

import asyncio
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from agent.cluster.store_outage import CHECK_SECONDS, RECOVERED_SECONDS, StoreOutage
from manager.api.engine.wire.nodes import reachability
from manager.monitoring.problems.quorum import quorum_of
from manager.nodes.membership.integrity.problems import unavailable
from shoal.common.host.host_problems import HostProblems
from shoal.model.objects import EngineDescription, ManagerInfo, Node, NodeDescription
from shoal.model.states import NodeState, Reachability
from shoal.model.store_health import COPIES_DIFFER, DAMAGED, ETCD_CRASHES, STORE_DOWN


@pytest.mark.looptime
@pytest.mark.parametrize(
    ("problem", "at_first", "later"),
    [(DAMAGED, True, True), (ETCD_CRASHES, True, False), (COPIES_DIFFER, False, False)],
)
async def test_outage_follows_the_problems(tmp_path: Path, problem, at_first, later) -> None:
    problems = HostProblems(tmp_path)
    outage = StoreOutage(problems)
    for crash in ("third crash", "fourth crash"):
        problems.report(replace(unavailable(crash), id=problem))
        await asyncio.sleep(CHECK_SECONDS)
        assert outage.is_ongoing() == at_first
        await asyncio.sleep(RECOVERED_SECONDS + 1)
        assert outage.is_ongoing() == later


def test_ready_manager_with_an_outage_is_unreachable_and_not_counted() -> None:
    info = ManagerInfo(addr="10.0.0.1:2377", join_addr="10.0.0.1:2378", member="1")
    well = Node(id="m1", state=NodeState.READY, manager=info)
    described = NodeDescription(engine=EngineDescription(plugins=(STORE_DOWN,)))
    sick = replace(well, id="m2", description=described)
    assert reachability(well) is Reachability.REACHABLE
    assert reachability(sick) is Reachability.UNREACHABLE
    assert quorum_of(Mock(nodes=lambda: [well, sick])).reachable == 1
