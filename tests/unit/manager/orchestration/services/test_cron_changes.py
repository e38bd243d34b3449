"""Changes of nodes and specs neither start a cron job outside its schedule, nor block it."""

from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.cluster_objects.services import ServiceUpdate, changed_service
from shoal.model.apps.records import AppOrigin, ProjectOrigin
from shoal.model.objects import JobStatus
from shoal.model.shoal_labels import JOB_SCHEDULE
from shoal.model.spec.service import GlobalJob, ReplicatedJob, ServiceMode, ServiceSpec
from shoal.model.spec.task import Placement
from shoal.model.states import NodeState, TaskState
from tests.builders import START, make_cluster, make_node, make_service
from tests.properties.world import World
from tests.unit.manager.orchestration.services.test_cron_jobs import attempts, service
from tests.unit.manager.orchestration.services.test_job_runs import JOB, spec_of

GLOBAL = ServiceMode(global_job=GlobalJob())


def hourly(mode: ServiceMode = JOB, *constraints: str) -> ServiceSpec:
    spec = spec_of(mode, **{JOB_SCHEDULE: "@hourly"})
    template = replace(spec.task_template, placement=Placement(constraints=constraints))
    return replace(spec, task_template=template)


def replicas(count: int) -> ServiceMode:
    return ServiceMode(replicated_job=ReplicatedJob(max_concurrent=1, total_completions=count))


def cluster(spec: ServiceSpec) -> World:
    there = World()
    there.put(make_cluster())
    there.put(make_node("n1", labels={"disk": "ssd"}))
    there.put(make_node("n2"))
    there.put(AppOrigin(id=AppOrigin.id_for("shop"), origin=ProjectOrigin(directory="/shop")))
    there.put(make_service(spec=spec, created_at=START, job_status=JobStatus()))
    there.decide()
    return there


def until_minute(there: World, minute: int) -> None:
    end = START + timedelta(minutes=minute)
    there.settle(end - there.now)
    there.now = end


def during_first_run(there: World) -> None:
    there.wait(3600)
    for _ in range(5):
        there.decide()
        there.obey(lambda task: task.status.state < TaskState.RUNNING)


def deploy(there: World, spec: ServiceSpec) -> None:
    update = ServiceUpdate(spec=spec, version=0)
    there.put(changed_service(there.tables, service(there), update, there.now))


def test_node_that_joins_waits_for_the_next_run_of_a_global_job() -> None:
    there = cluster(hourly(GLOBAL))
    until_minute(there, 80)
    there.put(make_node("n3", created_at=there.now))
    until_minute(there, 130)
    assert attempts(there) == [60] * 2 + [120] * 3


def test_node_that_was_away_makes_up_for_its_run_of_a_global_job() -> None:
    there = cluster(hourly(GLOBAL))
    there.put(make_node("n2", availability="pause"))
    until_minute(there, 80)
    there.put(make_node("n2"))
    until_minute(there, 90)
    assert attempts(there) == [60, 80]


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (hourly(replicas(1)), hourly(replicas(2))),
        (hourly(GLOBAL, "node.labels.disk==ssd"), hourly(GLOBAL)),
    ],
)
def test_deploy_that_widens_a_job_starts_no_task_before_the_next_run(before, after) -> None:
    there = cluster(before)
    until_minute(there, 80)
    deploy(there, after)
    until_minute(there, 130)
    assert attempts(there) == [60, 120, 120]


def test_rollback_of_fewer_replicas_repeats_no_part_of_the_last_run() -> None:
    there = cluster(hourly(replicas(2)))
    for minute, count in ((70, 1), (80, 2)):
        until_minute(there, minute)
        deploy(there, hourly(replicas(count)))
    until_minute(there, 90)
    assert attempts(there) == [60, 60]


def test_deploy_during_a_run_neither_stops_nor_shortens_it() -> None:
    there = cluster(hourly(replicas(2)))
    during_first_run(there)
    deploy(there, hourly(replicas(2), "node.labels.disk==ssd"))
    until_minute(there, 90)
    assert [task.status.state for task in there.tables.tasks()] == [TaskState.COMPLETE] * 2


def test_run_that_no_node_could_take_does_not_block_the_corrected_job() -> None:
    there = cluster(hourly(JOB, "node.labels.disk==typo"))
    until_minute(there, 80)
    deploy(there, hourly())
    until_minute(there, 130)
    assert [(t.status.state, t.spec_version) for t in there.tables.tasks()] == [
        (TaskState.COMPLETE, 2)
    ]
    assert attempts(there) == [120]


def test_lost_node_does_not_block_a_global_job_on_the_others() -> None:
    there = cluster(hourly(GLOBAL))
    during_first_run(there)
    there.put(make_node("n2", state=NodeState.DOWN, down_since=there.now))
    until_minute(there, 130)
    assert attempts(there) == [60, 60, 120]


def test_drain_and_removal_of_its_node_repeat_no_finished_run() -> None:
    there = cluster(hourly())
    until_minute(there, 70)
    (task,) = there.tables.tasks()
    there.put(make_node(task.node_id, availability="drain"))
    until_minute(there, 80)
    there.drop(task.node_id)
    until_minute(there, 90)
    assert attempts(there) == [60]


def test_node_that_is_activated_during_its_drain_has_one_run_at_a_time() -> None:
    there = cluster(hourly())
    during_first_run(there)
    (first,) = there.tables.tasks()
    for availability in ("drain", "active"):
        there.put(make_node(first.node_id, availability=availability))
        for _ in range(5):
            there.decide()
            there.obey(lambda task: task.status.state < TaskState.RUNNING)
        assert sum(t.status.state is TaskState.RUNNING for t in there.tables.tasks()) == 1
    until_minute(there, 90)
    assert len(attempts(there)) == 2
