"""Delays that started while the clock was a day ahead do not last a day."""

from manager.orchestration.nodes import node_health
from manager.orchestration.slots.held_tasks import start_held_tasks
from shoal.model.states import NodeState, TaskState
from tests.builders import Ids, at, make_node, make_service, make_task, settle, tables
from tests.unit.manager.orchestration.rollouts import Rollout, config

DAY = 86400


def test_update_continues_after_clock_is_set_back() -> None:
    rollout = Rollout(config(delay=10))
    rollout.step(DAY)
    rollout.run(DAY, 1)
    assert [rollout.step(now) for now in (DAY, 0, 9, 10)] == [[], [], [], [2]]


def test_task_is_restarted_after_clock_is_set_back() -> None:
    service, held = make_service(), TaskState.READY
    task = make_task(
        "t1", service, state=held, desired_state=held, created=DAY, start_after=at(DAY + 5)
    )
    view = tables(service, task)
    assert not start_held_tasks(view, "s1", at(DAY - 1), Ids()).groups
    assert start_held_tasks(view, "s1", at(0), Ids()).groups


def test_lost_node_is_marked_down_after_clock_is_set_back() -> None:
    view = tables(make_node(session=False, lost_since=at(DAY), answered_at=at(DAY)))
    for now, state in ((0, NodeState.READY), (15, NodeState.DOWN)):
        settle(view, node_health.decide(view, "n1", at(now), Ids()))
        assert [node.state for node in view.nodes()] == [state]
