"""Which failures of a task count against its image, and what their message says."""

from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from agent.engine.tasks.image_failures import ImageFailures
from agent.images.on_disk.suspects import COUNTED_IMAGES, TRUSTED_SECONDS, Suspect, Suspects
from agent.runtime.task_controller import OwnerEnded, RuntimeFailure
from manager.orchestration.tasks.readiness import trouble_of
from manager.state.start_failures import start_error
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why
from tests.builders import make_task
from tests.unit.agent.engine.test_task_containers import make_container, make_record

EXITED = RuntimeFailure("task: non-zero exit (1)", exit_code=1)


def failed(tmp_path, error, /, lost=(), **state):
    """Return the error that the task gets, and whether it has counted."""
    on_failure, container = Mock(return_value=lost), make_container(tmp_path, make_record())
    failures = ImageFailures(lambda: None, on_failure)
    container.change_state(**state)
    with pytest.raises(type(error)) as raised, failures.counted(container, "web:1"):
        raise error
    return raised.value, on_failure.called


async def test_failure_names_the_lost_file_of_its_image(tmp_path):
    assert failed(tmp_path, EXITED) == (EXITED, True)
    error, _ = failed(tmp_path, EXITED, [Path("/blob")])
    assert str(error) == f"{EXITED}; its image is damaged on this node, which has lost /blob"
    assert error.exit_code == 1


async def test_exit_with_a_damaged_image_is_still_an_exit(tmp_path):
    error, _ = failed(tmp_path, EXITED, [Path("/blob")])
    assert trouble_of(make_task(state=TaskState.FAILED, err=str(error))) == (
        "exited with status 1; its image is damaged on this node, which has lost /blob"
    )


async def test_unhealthy_task_with_a_damaged_image_has_still_been_started(tmp_path):
    error, _ = failed(tmp_path, RuntimeFailure(Why.STOPPED_UNHEALTHY().text), [Path("/blob")])
    task = make_task(state=TaskState.FAILED, err=str(error))
    assert start_error(replace(task, status=replace(task.status, message="starting"))) == ""


@pytest.mark.parametrize(
    ("error", "state"),
    [
        (EXITED, {"oom_killed": True}),
        (EXITED, {"error": Why.ENDED_BY_SHUTDOWN().text}),
        (RuntimeFailure("port in use", retryable=True), {}),
        (OwnerEnded("its owner has ended"), {}),
    ],
)
async def test_failure_with_another_cause_does_not_count(tmp_path, error, state):
    assert failed(tmp_path, error, **state) == (error, False)


def test_image_is_verified_at_second_failure_and_again_after_a_day():
    now = Mock(return_value=0.0)
    suspects, suspect = Suspects(now), Suspect(image_id="sha256:a", name="web:1")

    def fail():
        suspects.task_failed(suspect)
        return suspects.take()

    assert [fail() for _ in range(5)] == [None, suspect, None, None, None]
    now.return_value = TRUSTED_SECONDS
    assert [fail(), fail()] == [None, suspect]


def test_pulls_verify_an_image_once_a_day_and_do_not_hide_its_failures():
    now = Mock(return_value=0.0)
    suspects, suspect = Suspects(now), Suspect(image_id="sha256:a", name="web:1")

    def after(event):
        event(suspect)
        return suspects.take()

    assert [after(suspects.pulled_again) for _ in range(2)] == [suspect, None]
    assert [after(suspects.task_failed) for _ in range(2)] == [None, suspect]
    now.return_value = TRUSTED_SECONDS
    assert after(suspects.pulled_again) == suspect


def test_single_failures_of_old_images_are_forgotten():
    suspects = Suspects(lambda: 0.0)
    images = [Suspect(image_id=str(number), name="web") for number in range(COUNTED_IMAGES + 1)]
    for suspect in (*images, images[-1], images[0]):
        suspects.task_failed(suspect)
    assert [suspects.take(), suspects.take()] == [images[-1], None]
