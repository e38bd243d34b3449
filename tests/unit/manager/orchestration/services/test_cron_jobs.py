"""Jobs with a schedule: when they run, also after a long run or a missed time."""

import zoneinfo
from datetime import datetime, timedelta

import pytest
from msgspec.structs import replace

from manager.apps.api_views.app import service_status
from manager.cluster_objects.services import ServiceUpdate, changed_service
from manager.orchestration.services.cron_jobs import check_schedule
from manager.orchestration.tasks.cron_schedules import next_run
from manager.orchestration.tasks.readiness import readiness_of
from shoal.model.apps.records import AppOrigin, ProjectOrigin
from shoal.model.backups.take_over import PENDING, PendingTakeOver
from shoal.model.errors import InvalidArgument
from shoal.model.objects import JobStatus, Service, TaskStatus
from shoal.model.shoal_labels import JOB_SCHEDULE
from shoal.model.spec.service import ReplicatedJob, ServiceMode, ServiceSpec
from shoal.model.spec.task import RestartPolicy
from shoal.model.states import TaskState as S
from shoal.model.states import UpdateState
from shoal.model.stored_causes import Why
from tests.builders import START, make_cluster, make_node, make_service, make_spec
from tests.properties.world import World

MINUTE = timedelta(minutes=1)
SUMMER = datetime.fromisoformat("2026-07-01T00:00:00+00:00")


@pytest.mark.parametrize(
    ("schedule", "after", "due"),
    [
        ("0 3 * * *", START, "2026-01-01T03:00:00+00:00"),
        (" */10 * * * * ", START, "2026-01-01T00:10:00+00:00"),
        ("@monthly", START, "2026-02-01T00:00:00+00:00"),
        ("CRON_TZ=Europe/Berlin 0 3 * * *", START, "2026-01-01T02:00:00+00:00"),
        ("TZ=Europe/Berlin 0 3 * * *", SUMMER, "2026-07-01T01:00:00+00:00"),
    ],
)
def test_next_run_follows_schedule_and_time_zone(
    schedule: str, after: datetime, due: str
) -> None:
    found = next_run(schedule, after)
    assert found is not None
    assert found.isoformat() == due


def test_time_zone_works_without_system_tzdata() -> None:
    """Debian 13 has such names in a separate package."""
    zoneinfo.reset_tzpath(to=())
    zoneinfo.ZoneInfo.clear_cache()
    try:
        due = next_run("CRON_TZ=US/Eastern 0 3 * * *", START)
    finally:
        zoneinfo.reset_tzpath()
    assert due is not None
    assert due.isoformat() == "2026-01-01T08:00:00+00:00"


def spec(schedule: str | None, *, job: bool = True) -> ServiceSpec:
    labels = {} if schedule is None else {JOB_SCHEDULE: schedule}
    mode = ServiceMode(replicated_job=ReplicatedJob()) if job else ServiceMode()
    return replace(make_spec(mode=mode), labels=labels)


@pytest.mark.parametrize(
    ("schedule", "sentence"),
    [
        ("", "is not a valid cron schedule"),
        ("0 25 * * *", "Bad hour"),
        ("hourly", "Wrong number of fields"),
        ("TZ=Mars/Base 0 3 * * *", "no time zone 'Mars/Base'"),
        ("TZ=../../etc/passwd 0 3 * * *", "no time zone"),
        ("0 0 31 2 *", "Bad day-of-month"),
        ("* * */20 * 1L", "is never due"),
    ],
)
def test_invalid_schedule_is_rejected(schedule: str, sentence: str) -> None:
    with pytest.raises(InvalidArgument, match=sentence) as refused:
        check_schedule(spec(schedule), START)
    assert refused.value.field == f"Labels.{JOB_SCHEDULE}"


def test_only_jobs_can_have_a_schedule() -> None:
    check_schedule(spec(None, job=False), START)
    check_schedule(spec("@daily"), START)
    with pytest.raises(InvalidArgument, match="only jobs can have a cron schedule"):
        check_schedule(spec("@daily", job=False), START)


# -- a cluster that lives through it -----------------------------------------------------------


def world(schedule: str) -> World:
    made = World()
    made.put(make_cluster())
    made.put(make_node())
    made.put(make_service(spec=spec(schedule), created_at=START, job_status=JobStatus()))
    return made


def service(there: World) -> Service:
    (found,) = there.tables.services()
    return found


def runs(there: World) -> list[float]:
    """Return the minutes at which a run began."""
    made = {task.job_iteration: task.created_at for task in there.tables.tasks()}
    return [(instant - START) / MINUTE for instant in made.values()]


def message(there: World) -> str:
    status = service(there).update_status
    assert status is not None
    assert status.state is UpdateState.COMPLETED, "a client would wait for it"
    return status.message


def test_job_runs_on_schedule_and_reports_its_next_run() -> None:
    there = world("*/20 * * * *")
    there.decide()
    assert not list(there.tables.tasks())
    assert message(there) == "runs next at 2026-01-01 00:20:00 UTC"
    there.settle(timedelta(minutes=59))
    assert runs(there) == [20, 40]
    assert message(there) == "runs next at 2026-01-01 01:00:00 UTC"


@pytest.mark.parametrize(("minutes_ahead", "new_runs"), [(60, []), (200 * 24 * 60, [20, 40])])
def test_job_goes_on_after_a_large_clock_correction_but_repeats_no_run_after_a_small_one(
    minutes_ahead: int, new_runs: list[int]
) -> None:
    there = world("*/20 * * * *")
    there.now += minutes_ahead * MINUTE
    there.settle(timedelta(minutes=21))
    before = runs(there)
    there.now = START
    there.put(service(there))  # the control loop wakes all deciders when its clock goes back
    there.settle(timedelta(minutes=59))
    assert [minute for minute in runs(there) if minute not in before] == new_runs


def test_run_is_skipped_while_the_previous_one_is_active() -> None:
    there = world("*/20 * * * *")
    there.settle(timedelta(minutes=19))
    there.wait(60 * 20)
    for _ in range(4):
        there.decide()
        there.obey(lambda task: task.status.state < S.RUNNING)
    there.wait(60 * 50)
    there.decide()
    assert runs(there) == [20]
    there.settle(timedelta(minutes=15))
    assert runs(there) == [20, 80]


def test_runs_missed_without_a_leader_are_caught_up_once() -> None:
    there = world("*/20 * * * *")
    there.decide()
    there.wait(60 * 130)
    there.settle(timedelta(minutes=5))
    assert runs(there) == [130]


def test_new_schedule_starts_from_the_time_of_the_update() -> None:
    there = world("@yearly")
    there.decide()
    there.wait(60 * 130)
    changed = replace(
        service(there), spec=spec("0 * * * *"), spec_version=2, update_status=None
    )
    there.put(changed)
    there.settle(timedelta(minutes=55))
    assert runs(there) == [180]


def test_update_schedule_runs_job_only_after_an_update() -> None:
    there = world("@update")
    there.settle(timedelta(minutes=5))
    assert (runs(there), message(there)) == ([], "runs at its next update")
    update = ServiceUpdate(spec=spec("@update"), version=0)
    there.put(changed_service(there.tables, service(there), update, START))
    there.settle(timedelta(minutes=5))
    assert len(runs(there)) == 1


def pause(there: World) -> str:
    identity = PendingTakeOver.id_for(PENDING)
    there.put(PendingTakeOver(id=identity, created_at=there.now, backup_taken_at=there.now))
    return identity


def test_runs_missed_before_the_take_over_are_skipped() -> None:
    there = world("*/20 * * * *")
    there.decide()
    identity = pause(there)
    there.wait(60 * 130)
    there.settle(timedelta(minutes=5))
    assert (runs(there), message(there)) == ([], "paused until `shoal cluster take-over`")
    tasks = readiness_of(there.tables, service(there))
    listed = service_status(there.tables, service(there), tasks, "")
    assert listed.message == f"*/20 * * * *, {message(there)}"
    there.drop(identity)
    there.settle(timedelta(minutes=15))
    assert runs(there) == [140]


def test_forced_update_runs_a_paused_job() -> None:
    there = world("*/20 * * * *")
    pause(there)
    there.wait(60)
    before = service(there).spec
    forced = replace(before, task_template=replace(before.task_template, force_update=1))
    update = ServiceUpdate(spec=forced, version=0)
    there.put(changed_service(there.tables, service(there), update, there.now))
    there.settle()
    assert runs(there) == [1]


# -- a run that fails --------------------------------------------------------------------------


def failing_job(policy: RestartPolicy | None = None, *, is_app: bool = True) -> World:
    """Return a cluster whose hourly job fails. Without `is_app`, the job is in a stack."""
    there = World(fails=lambda _: True)
    there.put(make_cluster())
    there.put(make_node())
    if is_app:
        there.put(
            AppOrigin(id=AppOrigin.id_for("shop"), origin=ProjectOrigin(directory="shop"))
        )
    job = spec("@hourly")
    job = replace(
        job,
        labels={**job.labels, "com.docker.stack.namespace": "shop"},
        task_template=replace(job.task_template, restart_policy=policy),
    )
    there.put(make_service(spec=job, created_at=START, job_status=JobStatus()))
    return there


def attempts(there: World) -> list[float]:
    return sorted((task.created_at - START) / MINUTE for task in there.tables.tasks())


def test_failed_run_of_an_app_is_not_repeated_before_the_next_scheduled_time() -> None:
    there = failing_job()
    there.settle(timedelta(minutes=150))
    assert attempts(there) == [60, 120]
    assert readiness_of(there.tables, service(there)).given_up
    assert message(there) == "runs next at 2026-01-01 03:00:00 UTC"


@pytest.mark.parametrize(
    ("policy", "is_app"),
    [(RestartPolicy(), True), (RestartPolicy(condition="any"), True), (None, False)],
)
def test_failed_run_is_repeated_with_a_restart_policy_and_in_a_stack(
    policy: RestartPolicy | None, is_app: bool
) -> None:
    there = failing_job(policy, is_app=is_app)
    there.settle(timedelta(minutes=60, seconds=12))
    assert len(attempts(there)) > 2


def test_run_of_an_app_that_its_host_has_interrupted_is_repeated() -> None:
    there = failing_job()
    there.decide()
    there.wait(3600)
    for _ in range(3):
        there.decide()
    (task,) = there.tables.tasks()
    error = Why.INTERRUPTED(inner=Why.ENDED_BY_SHUTDOWN()).text
    there.put(replace(task, status=TaskStatus(state=S.FAILED, timestamp=there.now, err=error)))
    there.settle(timedelta(minutes=5))
    assert len(attempts(there)) == 2
