"""Rebalancing onto new nodes: one task moves at a time, until balanced."""

from collections import Counter
from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.orchestration.scheduler.rebalance import STABLE_FOR
from shoal.model.objects import Node
from shoal.model.shoal_labels import REBALANCE
from shoal.model.spec.service import UpdateConfig
from shoal.model.spec.task import Placement, PlacementPreference, SpreadOver
from shoal.model.states import TaskState as S
from tests.builders import make_cluster, make_node, make_service, make_spec
from tests.properties.world import World

ZONES = Placement(
    preferences=(PlacementPreference(spread=SpreadOver(spread_descriptor="node.labels.zone")),)
)


def world(*nodes: Node, replicas: int = 6, **spec: object) -> World:
    """A service that has been running on these nodes for a while."""
    made = World()
    made.put(make_cluster())
    for node in nodes:
        made.put(node)
    fields: dict[str, object] = {"labels": {REBALANCE: "true"}, **spec}
    made.put(make_service(spec=make_spec(replicas=replicas, **fields)))  # type: ignore[arg-type]
    made.settle()
    made.wait(3600)
    return made


def join(there: World, node: Node) -> None:
    there.put(replace(node, updated_at=there.now))


def spread(there: World) -> dict[str | None, int]:
    return dict(Counter(task.node_id for task in there.running("s1")))


def test_a_new_node_gets_its_share() -> None:
    there = world(make_node("n1"), make_node("n2"))
    assert spread(there) == {"n1": 3, "n2": 3}
    join(there, make_node("n3"))
    there.settle()
    assert spread(there) == {"n1": 2, "n2": 2, "n3": 2}
    assert any("has fewer tasks" in task.reason for task in there.running("s1"))


def test_nothing_moves_without_rebalance_label() -> None:
    there = world(make_node("n1"), make_node("n2"), labels={})
    join(there, make_node("n3"))
    there.settle()
    assert spread(there) == {"n1": 3, "n2": 3}


def test_rebalance_waits_for_stable_node_and_moves_one_at_a_time() -> None:
    there = world(make_node("n1"), replicas=4)
    join(there, make_node("n2"))
    there.settle(STABLE_FOR - timedelta(seconds=1))
    assert spread(there) == {"n1": 4}
    fewest = 4
    for _ in range(200):
        there.decide()
        there.obey()
        there.wait(1)
        fewest = min(fewest, len(there.running("s1")))
    assert spread(there) == {"n1": 2, "n2": 2}
    assert fewest == 3


def test_start_first_keeps_every_slot_served() -> None:
    there = world(make_node("n1"), replicas=4, update=UpdateConfig(order="start-first"))
    join(there, make_node("n2"))
    for _ in range(200):
        there.decide()
        there.obey()
        there.wait(1)
        assert len(there.running("s1")) >= 4
    assert spread(there) == {"n1": 2, "n2": 2}


def test_spread_preferences_take_priority_over_node_balance() -> None:
    there = world(
        make_node("a1", labels={"zone": "a"}),
        make_node("a2", labels={"zone": "a"}),
        placement=ZONES,
    )
    join(there, make_node("b1", labels={"zone": "b"}))
    there.settle()
    assert spread(there) == {"a1": 2, "a2": 1, "b1": 3} or spread(there) == {
        "a1": 1,
        "a2": 2,
        "b1": 3,
    }


@pytest.mark.parametrize("availability", ["drain", "pause"])
def test_drained_or_paused_node_attracts_no_tasks(availability: str) -> None:
    there = world(make_node("n1"), replicas=3)
    join(there, make_node("n2", availability=availability))
    there.settle()
    assert spread(there) == {"n1": 3}


def test_rebalance_gives_up_on_node_where_tasks_fail() -> None:
    there = world(make_node("n1"), replicas=3, placement=Placement(max_replicas=3))
    there.fails = lambda task: task.node_id == "n2"
    join(there, make_node("n2"))
    there.settle(timedelta(minutes=20))
    assert spread(there) == {"n1": 3}
    tries = [task for task in there.tables.tasks() if task.status.state is S.FAILED]
    assert 0 < len(tries) <= 5
