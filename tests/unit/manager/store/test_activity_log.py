from msgspec.structs import replace

from manager.store.activity_log import of_change, of_status
from manager.store.codec import decode
from manager.store.kv import Put
from shoal.model.access.audit import Entry
from shoal.model.objects import TaskStatus, UpdateStatus
from shoal.model.states import NodeState, TaskState, UpdateState
from tests.builders import START, make_node, make_service, make_task


def actions(puts: list[Put]) -> list[str]:
    return [decode(put.value, Entry).action for put in puts]


def test_only_unexpected_exit_is_recorded_as_a_crash() -> None:
    task, node, ended = make_task(), make_node(), TaskStatus(state=TaskState.COMPLETE)
    assert actions(of_status(task, ended, node)) == ["exit"]
    assert not of_status(replace(task, job_iteration=0), ended, node)
    assert not of_status(replace(task, desired_state=TaskState.SHUTDOWN), ended, node)
    assert not of_status(replace(task, status=ended), ended, node)


def test_state_change_is_recorded_once() -> None:
    down = make_node(state=NodeState.DOWN)
    paused = make_service(
        update_status=UpdateStatus(state=UpdateState.PAUSED, started_at=START)
    )
    assert actions(of_change(make_node(), down) + of_change(make_service(), paused)) == [
        "down",
        "pause",
    ]
    assert of_change(down, down) == of_change(paused, paused) == []
