"""Whether a task has failed before its program ran."""

import pytest

from agent.task.state_machine import with_progress
from manager.state.start_failures import start_error
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState
from tests.builders import make_task

STARTING = TaskStatus(state=TaskState.STARTING, message="starting")


@pytest.mark.parametrize(
    "before", [STARTING, with_progress(STARTING, "copied 3 files", STARTING.timestamp)]
)
def test_task_that_fails_while_starting_has_never_run(before: TaskStatus) -> None:
    failed = TaskStatus(state=TaskState.FAILED, message=before.message, err="runc failed")
    assert start_error(make_task(status=failed)) == "runc failed"
