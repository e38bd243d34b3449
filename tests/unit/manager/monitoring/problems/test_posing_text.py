"""Text of users inside a task's error decides nothing."""

import pytest

from manager.apps.verdict.verdict import lacks_room
from manager.monitoring.problems.causes import cause_of
from manager.monitoring.problems.facts import TaskOutput
from manager.orchestration.tasks.readiness import trouble_of
from manager.orchestration.tasks.slots import awaits_reboot
from manager.state.app_policies.restart_policy import ended_by_itself
from shoal.model.api.problems import ProblemKind
from shoal.model.objects import Task
from shoal.model.states import TaskState
from tests.builders import make_task


def pending(error: str) -> Task:
    return make_task(state=TaskState.PENDING, node=None, err=error)


@pytest.mark.parametrize(
    "output",
    [
        "the exit code was lost",
        "ended when its host was shut down",
        "found an unhealthy container",
        "host-mode port 80/tcp in use",
        "Bind for 0.0.0.0:80 failed: port is already allocated",
    ],
)
def test_hook_that_prints_another_cause_is_still_a_failed_hook(output: str) -> None:
    error = f"post_start hook 1 (sh) exited with 1: {output}"
    task = make_task(state=TaskState.FAILED, err=error)
    assert ended_by_itself(task)
    assert trouble_of(task) == error
    assert cause_of(task, TaskOutput(), 1).kind is ProblemKind.CANNOT_START


@pytest.mark.parametrize(
    "value", ["not enough", "max replicas", "node is shutting down or rebooting"]
)
def test_constraint_that_quotes_a_refusal_is_still_a_constraint(value: str) -> None:
    task = pending(f"no suitable node (2 of 2: constraint node.labels.note=={value})")
    assert (lacks_room(task), awaits_reboot(task)) == (False, False)
    assert cause_of(task, TaskOutput(), 1).kind is ProblemKind.NO_HOST


def test_task_awaits_a_rebooting_node_that_its_error_does_not_name() -> None:
    places = " or ".join(f"w{number} (node is down)" for number in (1, 2, 3))
    error = f"waits for volume db on {places} or 1 more; it starts when the node is back"
    assert awaits_reboot(pending(error))


def test_lack_of_memory_for_a_sidecar_is_lack_of_room() -> None:
    task = pending(
        "no suitable node (1 of 1: with its sidecars, service log: not enough memory)"
    )
    assert lacks_room(task)
    assert cause_of(task, TaskOutput(), 1).kind is ProblemKind.NO_ROOM


def test_masked_address_is_not_taken_for_a_port_number() -> None:
    """The manager masks a stored value such as `LISTEN=0.0.0.0:8080` in a task's error."""
    error = (
        "failed to set up container networking: driver failed programming external connectivity"
        " on endpoint 0123456789ab: Bind for ${LISTEN} failed: port is already allocated"
    )
    task = make_task(state=TaskState.FAILED, err=error)
    assert cause_of(task, TaskOutput(), 1).kind is ProblemKind.CANNOT_START
