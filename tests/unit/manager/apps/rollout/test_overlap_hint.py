"""A failed start-first update names `stop-first` if the old task may have been in the way."""

import pytest

from shoal.model.objects import ContainerStatus, TaskStatus
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.canary_cluster import web, with_canaries

HINT = "deploy: {update_config: {order: stop-first}}"


def status(state, error):
    return TaskStatus(state=state, err=error, container=ContainerStatus(container_id="c"))


def exits(cause):
    return status(TaskState.FAILED, cause.text)


def outcome_of(fault, image="new", **settings):
    """Return the outcome of an update whose new task gets the status `fault`."""
    outcomes, settings = [], {"restart": "always", **settings}  # so that no exit makes it a job

    @simulated
    async def run(shop: AppCluster):
        await shop.deploy(project(worker={"image": "old", **settings}))
        shop.start_fault = lambda task: fault if "new" in str(task.spec) else None
        [failure] = (await shop.deploy(project(worker={"image": image, **settings}))).failures
        outcomes.append(failure.outcome)

    run()
    return outcomes[0]


@pytest.mark.parametrize(
    "fault",
    [
        exits(Why.EXITED("1")),
        exits(Why.STOPPED_UNHEALTHY()),
        status(TaskState.COMPLETE, ""),
        status(TaskState.STARTING, Why.UNHEALTHY().text),
    ],
)
def test_task_that_fails_beside_the_old_one_gets_the_hint(fault):
    assert outcome_of(fault).splitlines() == [
        "worker was rolled back: 1 of 1 tasks running",
        f"If two tasks of worker cannot run at once, as with a lock, set {HINT}",
    ]


def test_hint_leaves_the_failure_action_that_the_user_chose():
    own = {"deploy": {"update_config": {"order": "start-first"}}}
    outcome = outcome_of(exits(Why.EXITED("1")), **own)
    hint = outcome.splitlines()[1]
    assert hint.endswith("set deploy: {update_config: {order: stop-first}}")


@pytest.mark.parametrize(
    "fault",
    [
        exits(Why.EXITED("127")),
        exits(Why.EXITED_BECAUSE("137", inner=Why.OUT_OF_MEMORY())),
        TaskStatus(state=TaskState.REJECTED, err=Why.NO_IMAGE("new").text),
        TaskStatus(state=TaskState.PREPARING),
    ],
)
def test_failure_with_another_cause_gets_no_hint(fault):
    assert "stop-first" not in outcome_of(fault)


def test_stop_first_update_gets_no_hint():
    own = {"deploy": {"update_config": {"order": "stop-first"}}}
    assert "stop-first" not in outcome_of(exits(Why.EXITED("1")), **own)


def test_task_that_exits_after_the_old_one_has_stopped_gets_no_hint():
    own = {"deploy": {"update_config": {"order": "start-first", "monitor": "60s"}}}
    assert "stop-first" not in outcome_of(None, "job", **own)


@with_canaries
async def test_canary_that_exits_before_it_serves_gets_the_hint(cluster):
    await cluster.shop.deploy(project(web=web("old")))
    cluster.shop.start_fault = lambda _: exits(Why.EXITED("1"))
    [failure] = (await cluster.shop.deploy(project(web=web("new")))).failures
    assert "no old task was touched" in failure.outcome
    assert failure.outcome.endswith(HINT)
