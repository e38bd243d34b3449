"""Updates that fail: they pause, continue or roll back."""

import pytest
from msgspec.structs import replace

from shoal.model.changes import NOTHING
from shoal.model.spec.task import (
    ConfigReference,
    NetworkAttachmentConfig,
    RestartPolicy,
    SecretReference,
)
from shoal.model.states import TaskState as S
from shoal.model.states import UpdateState
from tests.unit.manager.orchestration.rollouts import Rollout, config, failed_at


def test_early_task_exit_pauses_update() -> None:
    rollout = Rollout()
    rollout.step(0)
    failed_at(rollout, 1, 1)
    assert rollout.state() is UpdateState.PAUSED
    status = rollout.service.update_status
    assert status is not None
    task = rollout.new(1).id
    assert status.message == (
        f"update paused due to failure or early termination of task {task}"
    )
    assert status.completed_at is None
    assert rollout.decide(99) == NOTHING


@pytest.mark.parametrize("state", [S.COMPLETE, S.FAILED, S.REJECTED])
def test_exit_within_monitor_period_is_a_failure(state: S) -> None:
    rollout = Rollout(config(monitor=10))
    rollout.step(0)
    rollout.run(1, 1)
    rollout.step(1)
    rollout.report(1, state, 10.9)
    rollout.step(10.9)
    assert rollout.state() is UpdateState.PAUSED


def test_exit_after_monitor_period_is_not_a_failure() -> None:
    rollout = Rollout(config(monitor=2, delay=30))
    rollout.step(0)
    rollout.run(1, 1)
    rollout.step(1)
    failed_at(rollout, 1, 3)
    assert rollout.state() is UpdateState.UPDATING


def test_failures_within_max_failure_ratio_are_tolerated() -> None:
    rollout = Rollout(config(parallelism=0, max_failure_ratio=0.34))
    rollout.step(0)
    failed_at(rollout, 1, 1)
    assert rollout.state() is UpdateState.UPDATING
    failed_at(rollout, 2, 2)
    assert rollout.state() is UpdateState.PAUSED


def test_failures_of_exactly_max_failure_ratio_are_tolerated() -> None:
    rollout = Rollout(config(parallelism=0, max_failure_ratio=0.5), replicas=2)
    rollout.step(0)
    failed_at(rollout, 1, 1)
    assert rollout.state() is UpdateState.UPDATING
    failed_at(rollout, 2, 2)
    assert rollout.state() is UpdateState.PAUSED


def test_failure_action_continue_completes_the_update() -> None:
    rollout = Rollout(
        config(failure_action="continue"), restart=RestartPolicy(condition="none")
    )
    assert rollout.step(0) == [1]
    rollout.report(1, S.FAILED, 1)
    assert rollout.step(1) == [2]
    rollout.run(2, 2)
    assert rollout.step(2) == [3]
    rollout.run(3, 3)
    rollout.step(3)
    rollout.step(60)
    assert rollout.state() is UpdateState.COMPLETED


def test_impossible_rollback_pauses_update_with_reason() -> None:
    """The previous spec names a network that was removed meanwhile, so it cannot be written."""
    rollout = Rollout(config(failure_action="rollback"))
    rollout.step(0)
    rollout.run(1, 1)
    assert rollout.step(1) == [2]
    previous = rollout.service.previous_spec
    assert previous is not None
    template = replace(
        previous.task_template, networks=(NetworkAttachmentConfig(target="net"),)
    )
    before = replace(previous, task_template=template)
    rollout.view.put(replace(rollout.service, previous_spec=before))
    failed_at(rollout, 2, 2)
    assert rollout.state() is UpdateState.PAUSED
    assert rollout.service.update_status is not None
    assert rollout.service.update_status.message.endswith(
        "; it cannot be rolled back: network net was removed"
    )


@pytest.mark.parametrize(
    ("references", "missing"),
    [
        ({"configs": (ConfigReference(config_id="c1", config_name="site"),)}, "config site"),
        ({"secrets": (SecretReference(secret_id="k1", secret_name="key"),)}, "secret key"),
    ],
)
def test_rollback_to_a_removed_config_or_secret_pauses_update(references, missing) -> None:
    rollout = Rollout(config(failure_action="rollback"))
    rollout.step(0)
    previous = rollout.service.previous_spec
    container = replace(previous.task_template.container_spec, **references)
    template = replace(previous.task_template, container_spec=container)
    before = replace(previous, task_template=template)
    rollout.view.put(replace(rollout.service, previous_spec=before))
    failed_at(rollout, 1, 1)
    assert rollout.state() is UpdateState.PAUSED
    assert rollout.service.update_status.message.endswith(
        f"; it cannot be rolled back: {missing} was removed"
    )


def test_rollback_uses_previous_spec_and_rollback_config() -> None:
    rollout = Rollout(config(failure_action="rollback"), config(2, order="start-first"))
    rollout.step(0)
    rollout.run(1, 1)
    assert rollout.step(1) == [2]
    previous = rollout.service.previous_spec
    failed_at(rollout, 2, 2)
    service = rollout.service
    assert rollout.state() is UpdateState.ROLLBACK_STARTED
    assert (service.spec, service.spec_version, service.previous_spec) == (previous, 3, None)
    assert service.update_status is not None
    assert service.update_status.message.startswith("update rolled back due to failure")
    assert rollout.step(3) == [2, 1], "what serves with the bad spec goes last"
    assert rollout.wanted(1) == [2, 3]
    rollout.run(4, 1, 2)
    rollout.step(4)
    rollout.step(60)
    assert rollout.state() is UpdateState.ROLLBACK_COMPLETED
    assert rollout.service.update_status is not None
    assert rollout.service.update_status.message == "rollback completed"


def test_a_failing_update_does_not_fail_its_rollback() -> None:
    """With start-first, the old tasks are still there beside those of the update."""
    rollout = Rollout(config(2, order="start-first", failure_action="rollback"))
    assert rollout.step(0) == [1, 2]
    failed_at(rollout, 1, 1)
    assert rollout.state() is UpdateState.ROLLBACK_STARTED
    failed_at(rollout, 2, 2)
    assert rollout.state() is UpdateState.ROLLBACK_COMPLETED


def test_a_rollback_is_not_rolled_back() -> None:
    rollout = Rollout(config(failure_action="rollback"), config(failure_action="rollback"))
    rollout.step(0)
    failed_at(rollout, 1, 1)
    assert rollout.state() is UpdateState.ROLLBACK_STARTED
    assert rollout.step(2) == [1]
    failed_at(rollout, 1, 3)
    assert rollout.state() is UpdateState.ROLLBACK_PAUSED


def test_rollback_without_previous_spec_pauses() -> None:
    rollout = Rollout(config(failure_action="rollback"))
    rollout.view.put(replace(rollout.service, previous_spec=None))
    rollout.step(0)
    failed_at(rollout, 1, 1)
    assert rollout.state() is UpdateState.PAUSED
