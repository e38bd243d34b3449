"""A run of a cron job that blocks later runs is a warning."""

from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.apps.api_views.app import service_status
from manager.monitoring.problems.diagnosis import diagnose
from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.service_state import standing_of
from manager.orchestration.tasks.readiness import readiness_of
from shoal.model.api.problems import is_alerted
from shoal.model.objects import JobStatus
from shoal.model.states import TaskState
from tests.builders import at, make_node, make_service, make_task, tables
from tests.unit.manager.monitoring.problems.test_diagnosis import problems
from tests.unit.manager.orchestration.services.test_cron_jobs import (
    failing_job,
    message,
    service,
    spec,
    world,
)

HOUR = 3600


def run(schedule: str, began: int = 0, state: TaskState = TaskState.RUNNING):
    job = make_service(spec=spec(schedule))
    job = replace(job, job_status=JobStatus(iteration=1, last_execution=at(began)))
    task = make_task(service=job, state=state, created=began)
    return job, replace(task, job_iteration=1, desired_state=TaskState.COMPLETE)


@pytest.mark.parametrize(
    ("schedule", "began", "now", "warns"),
    [
        ("* * * * *", 0, 90, False),
        ("* * * * *", 59, 125, False),  # started by hand, just before a scheduled time
        ("* * * * *", 0, 121, True),
        ("@daily", 0, 30 * HOUR, False),
        ("@daily", 0, 48 * HOUR, True),
        ("0 0 * * MON-FRI", 0, 5 * 24 * HOUR, True),
        ("* * * * * *", 0, 10, False),
        ("* * * * *", HOUR, 0, False),  # the clock was set back
    ],
)
def test_run_is_a_warning_once_it_has_lasted_two_periods(schedule, began, now, warns):
    assert bool(problems(*run(schedule, began), now=now)) is warns


def test_warning_counts_the_skipped_runs_and_says_how_to_end_the_run():
    (problem,) = problems(*run("* * * * *"), now=11 * 60 + 5)
    assert (problem.severity, problem.services) == ("warning", ("web",))
    assert "11 runs" in problem.reason
    assert problem.actions[0].command == "docker service update --detach --force web"
    (after_a_year,) = problems(*run("* * * * *"), now=365 * 24 * HOUR)
    assert "at least 100 runs" in after_a_year.reason
    assert after_a_year.title == problem.title


def test_run_that_has_ended_is_no_problem():
    assert not problems(*run("* * * * *", state=TaskState.COMPLETE), now=HOUR)


def test_status_has_the_start_of_a_run_in_progress():
    job, task = run("* * * * *", began=60)
    view = tables(make_node(), job, task)
    status = service_status(view, job, readiness_of(view, job), "")
    assert (status.run_started, status.next_run) == (at(60), None)


def test_status_has_the_time_at_which_the_leader_starts_the_next_run():
    there = world("*/20 * * * *")
    there.decide()
    job = service(there)
    status = service_status(there.tables, job, readiness_of(there.tables, job), "")
    assert status.next_run == at(20 * 60)
    assert f"{status.next_run:%H:%M:%S}" in message(there)


def test_failed_run_is_an_alerted_problem_until_a_run_succeeds():
    there = failing_job()

    def found():
        standings = [standing_of(there.tables, service(there))]
        return diagnose(there.tables, standings, Facts(now=there.now))

    there.settle(timedelta(minutes=70))
    (failed,) = found()
    assert failed.title.startswith("The last run of cron job web failed")
    assert "one attempt for each scheduled time" in failed.reason
    assert is_alerted(failed)
    there.fails = lambda _: False
    there.wait(HOUR)
    for _ in range(4):
        there.decide()
        there.obey(lambda task: task.status.state < TaskState.RUNNING)
    assert [(problem.id, problem.title) for problem in found()] == [(failed.id, failed.title)]
    there.wait(3 * HOUR)
    assert [problem.id for problem in found()] == [failed.id, "cron-run/web"], "it also hangs"
    there.settle(timedelta(minutes=1))
    assert not found()
