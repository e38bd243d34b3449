"""The task state machine: the next step, and the task status during and after it."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.runtime.task_controller import ContainerState
from agent.task.state_machine import Outcome, TaskStep, accepted, begin, finish, step
from shoal.model.objects import ContainerStatus, TaskStatus
from shoal.model.spec.service import PortConfig
from shoal.model.states import TaskState, is_terminal
from shoal.model.states import TaskState as S
from tests.builders import at

STEPS = {
    S.READY: {
        S.ACCEPTED: TaskStep.PREPARE,
        S.PREPARING: TaskStep.PREPARE,
        S.READY: TaskStep.NOTHING,
        S.STARTING: TaskStep.START,
        S.RUNNING: TaskStep.WAIT,
        S.FAILED: TaskStep.NOTHING,
    },
    S.RUNNING: {
        S.ASSIGNED: TaskStep.PREPARE,
        S.PREPARING: TaskStep.PREPARE,
        S.READY: TaskStep.START,
        S.STARTING: TaskStep.START,
        S.RUNNING: TaskStep.WAIT,
        S.COMPLETE: TaskStep.NOTHING,
    },
    S.COMPLETE: {
        S.READY: TaskStep.START,
        S.RUNNING: TaskStep.WAIT,
        S.COMPLETE: TaskStep.NOTHING,
    },
    S.SHUTDOWN: {
        S.ACCEPTED: TaskStep.STOP,
        S.RUNNING: TaskStep.STOP,
        S.COMPLETE: TaskStep.NOTHING,
        S.SHUTDOWN: TaskStep.NOTHING,
        S.REJECTED: TaskStep.NOTHING,
    },
    S.REMOVE: {
        S.RUNNING: TaskStep.STOP,
        S.SHUTDOWN: TaskStep.REMOVE,
        S.FAILED: TaskStep.REMOVE,
    },
}


@pytest.mark.parametrize(
    ("desired", "state", "expected"),
    [(d, s, found) for d, row in STEPS.items() for s, found in row.items()],
)
def test_next_step_depends_on_desired_and_current_state(
    desired: S, state: S, expected: TaskStep
) -> None:
    assert step(desired, state) is expected


def status(state: S, message: str = "before", err: str = "") -> TaskStatus:
    return TaskStatus(state=state, timestamp=at(0), message=message, err=err)


def test_new_task_status_is_accepted() -> None:
    assert accepted(at(1)) == TaskStatus(state=S.ACCEPTED, timestamp=at(1), message="accepted")


@pytest.mark.parametrize(
    ("before", "step", "during"),
    [
        (S.ACCEPTED, TaskStep.PREPARE, S.PREPARING),
        (S.PREPARING, TaskStep.PREPARE, S.PREPARING),
        (S.READY, TaskStep.START, S.STARTING),
        (S.RUNNING, TaskStep.WAIT, S.RUNNING),
        (S.RUNNING, TaskStep.STOP, S.RUNNING),
        (S.SHUTDOWN, TaskStep.REMOVE, S.SHUTDOWN),
    ],
)
def test_only_prepare_and_start_set_an_in_progress_state(
    before: S, step: TaskStep, during: S
) -> None:
    after = begin(status(before, err="old"), step, at(5))
    assert after.state is during
    if during is before:
        assert after == status(before, err="old"), "nothing to say"
    else:
        assert (after.timestamp, after.err) == (at(5), "")


@pytest.mark.parametrize(
    ("before", "step", "after", "message"),
    [
        (S.PREPARING, TaskStep.PREPARE, S.READY, "prepared"),
        (S.STARTING, TaskStep.START, S.RUNNING, "started"),
        (S.RUNNING, TaskStep.WAIT, S.COMPLETE, "finished"),
        (S.RUNNING, TaskStep.STOP, S.SHUTDOWN, "shutdown"),
        (S.SHUTDOWN, TaskStep.REMOVE, S.SHUTDOWN, "before"),
    ],
)
def test_successful_step_sets_state_and_message(
    before: S, step: TaskStep, after: S, message: str
) -> None:
    found = finish(status(before), step, Outcome(), at(5))
    assert (found.state, found.message) == (after, message)


@pytest.mark.parametrize(
    ("before", "step", "after"),
    [
        (S.PREPARING, TaskStep.PREPARE, S.REJECTED),
        (S.STARTING, TaskStep.START, S.FAILED),
        (S.RUNNING, TaskStep.WAIT, S.FAILED),
    ],
)
def test_permanent_error_rejects_or_fails_task(before: S, step: TaskStep, after: S) -> None:
    found = finish(status(before), step, Outcome(error="no such image"), at(5))
    assert (found.state, found.err, found.timestamp) == (after, "no such image", at(5))


def test_retryable_error_keeps_state_and_is_reported_once() -> None:
    outcome = Outcome(error="registry is away", retryable=True)
    first = finish(status(S.PREPARING), TaskStep.PREPARE, outcome, at(5))
    assert first.state is S.PREPARING
    assert first.message == "will be tried again: registry is away"
    assert first.err == "registry is away"
    assert finish(first, TaskStep.PREPARE, outcome, at(9)) == first
    stop = finish(status(S.RUNNING), TaskStep.STOP, Outcome(error="stuck"), at(5))
    assert (stop.state, stop.message) == (S.RUNNING, "will be tried again: stuck")
    over = finish(status(S.SHUTDOWN), TaskStep.REMOVE, Outcome(error="stuck"), at(5))
    assert over == status(S.SHUTDOWN)


def test_status_records_container_and_keeps_addresses_and_ports_on_exit() -> None:
    container = ContainerState(
        container_id="c1", pid=7, addresses=("10.1.0.2",), ports=(("tcp", 80, 8080),)
    )
    running = finish(status(S.STARTING), TaskStep.START, Outcome(container=container), at(5))
    assert running.container == ContainerStatus(container_id="c1", pid=7)
    assert running.addresses == ("10.1.0.2",)
    assert running.ports == (
        PortConfig(protocol="tcp", target_port=80, published_port=8080, publish_mode="host"),
    )
    ended = ContainerState(container_id="c1", exit_code=3)
    failed = finish(running, TaskStep.WAIT, Outcome(error="exit 3", container=ended), at(9))
    assert failed.container == ContainerStatus(container_id="c1", exit_code=3)
    assert (failed.addresses, failed.ports) == (running.addresses, running.ports)


@given(
    st.sampled_from(S),
    st.sampled_from(TaskStep),
    st.booleans(),
    st.sampled_from(["", "broken"]),
)
def test_task_state_never_moves_backwards(
    state: S, done: TaskStep, retryable: bool, error: str
) -> None:
    before = status(state)
    during = begin(before, done, at(1))
    after = finish(during, done, Outcome(error=error, retryable=retryable), at(2))
    assert before.state <= during.state <= after.state
    if is_terminal(state) and done in (TaskStep.NOTHING, TaskStep.REMOVE):
        assert after.state is state


@given(
    st.sampled_from(
        [TaskState[name] for name in ("READY", "RUNNING", "COMPLETE", "SHUTDOWN", "REMOVE")]
    )
)
def test_successful_steps_reach_desired_state(desired: S) -> None:
    found = accepted(at(0))
    for _ in range(6):
        following = step(desired, found.state)
        if following in (TaskStep.NOTHING, TaskStep.REMOVE):
            break
        if following is TaskStep.WAIT and desired is not S.COMPLETE:
            break
        found = finish(begin(found, following, at(1)), following, Outcome(), at(2))
    else:
        raise AssertionError(f"{desired} is not reached: {found}")
    assert found.state is (min(S.SHUTDOWN, desired))
