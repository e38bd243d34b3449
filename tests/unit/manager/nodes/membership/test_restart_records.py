"""A node that still waits for its upgrade from an old release keeps its tasks for a while."""

from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from manager.nodes.membership.restart_records import RestartRecords
from manager.store.tables import Tables
from tests.builders import at, make_cluster, make_node
from tests.unit.manager.monitoring.problems.test_absent_nodes import too_old
from tests.unit.shoal.common.trusted import FixedClock

STOPPED = make_node("w1", session=False, lost_since=at(1), answered_at=at(2))


@pytest.mark.parametrize(
    ("node", "writes"),
    [(too_old(STOPPED), 1), (STOPPED, 0), (replace(too_old(STOPPED), answered_at=None), 0)],
    ids=["too old", "current", "host is silent"],
)
async def test_restart_is_presumed_for_an_old_node_whose_host_answers(node, writes) -> None:
    view, commit = Tables(), AsyncMock()
    view.put(make_cluster())
    view.put(node)
    await RestartRecords(view, commit, FixedClock(at(3))).reconcile()
    assert commit.write_each.await_count == writes
