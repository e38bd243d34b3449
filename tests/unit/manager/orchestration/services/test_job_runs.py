"""An app's job has one run at a time while the host of that run answers."""

from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.monitoring.problems.diagnosis import diagnose
from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.service_state import standing_of
from manager.nodes.membership.restart_grace import is_watched
from shoal.model.api.problems import Problem
from shoal.model.apps.one_shot import ServiceUptime
from shoal.model.apps.records import AppOrigin, ProjectOrigin
from shoal.model.apps.scale import spec_digest
from shoal.model.apps.spec_journal import SpecEntry, SpecJournal, Writer, journal_key
from shoal.model.container import HealthConfig
from shoal.model.objects import JobStatus, Service, Task
from shoal.model.shoal_labels import JOB_SCHEDULE
from shoal.model.spec.service import (
    GlobalJob,
    Replicated,
    ReplicatedJob,
    ServiceMode,
    ServiceSpec,
)
from shoal.model.spec.task import RestartPolicy
from shoal.model.stack_labels import APP_LABEL
from shoal.model.states import NodeState, TaskState
from tests.builders import START, make_cluster, make_node, make_service, make_spec
from tests.properties.world import World

JOB = ServiceMode(replicated_job=ReplicatedJob())
SERVICE = ServiceMode(replicated=Replicated(replicas=1))


def spec_of(mode: ServiceMode, restart: str = "", **labels: str) -> ServiceSpec:
    spec = make_spec(name="shop_seed", mode=mode)
    policy = RestartPolicy(condition=restart) if restart else None
    template = replace(spec.task_template, restart_policy=policy)
    return replace(spec, labels={APP_LABEL: "shop", **labels}, task_template=template)


class Cluster(World):
    """A service whose tasks run on n1 until a test ends them. Node n2 is free."""

    def __init__(self, spec: ServiceSpec, *, is_app: bool = True) -> None:
        super().__init__()
        self.put(make_cluster())
        self.put(make_node("n1"))
        if is_app:
            self.put(
                AppOrigin(id=AppOrigin.id_for("shop"), origin=ProjectOrigin(directory="/"))
            )
        status = JobStatus(last_execution=START) if spec.mode.replicated is None else None
        self.put(make_service(spec=spec, created_at=START, job_status=status))
        self.put(ServiceUptime(id=ServiceUptime.id_for("s1")))
        entry = SpecEntry(by=Writer.ROLLOUT, digest=spec_digest(spec), after=0, app_version=1)
        key = SpecJournal.id_for(journal_key(self.service))
        self.put(SpecJournal(id=key, spec_version=1, entries=(entry,)))
        self.advance()
        self.put(make_node("n2"))

    @property
    def service(self) -> Service:
        (service,) = self.tables.services()
        return service

    def advance(self, seconds: float = 0) -> None:
        """Let the deciders and agents work. No program ends, not even a stopped one."""
        self.wait(seconds)
        for _ in range(6):
            self.decide()
            self.obey(lambda task: task.status.state < TaskState.RUNNING)
        self.check_quiet()

    def runs(self) -> list[Task]:
        return [t for t in self.tables.tasks() if t.status.state is TaskState.RUNNING]

    def nodes_with_runs(self) -> list[str]:
        return sorted(task.node_id for task in self.runs())

    def lose_daemons(self, *, answers: bool = True, availability: str = "active") -> None:
        lost = {"lost_since": self.now, "down_since": self.now, "availability": availability}
        answered_at = self.now if answers else None
        self.put(make_node("n1", state=NodeState.DOWN, answered_at=answered_at, **lost))
        self.advance(60)

    def update(self) -> None:
        """Give the service a new spec, which begins a job's next run."""
        service = self.service
        template = replace(service.spec.task_template, force_update=1)
        status = service.job_status and JobStatus(iteration=1, last_execution=self.now)
        spec = replace(service.spec, task_template=template)
        self.put(replace(service, spec=spec, spec_version=2, job_status=status))
        self.advance()

    def problems(self) -> tuple[Problem, ...]:
        standings = [standing_of(self.tables, self.service)]
        return diagnose(self.tables, standings, Facts(now=self.now))


@pytest.mark.parametrize(
    "spec",
    [
        spec_of(JOB, "none"),
        spec_of(JOB, **{JOB_SCHEDULE: "* * * * *"}),
        spec_of(SERVICE),
        spec_of(SERVICE, "none"),
        spec_of(SERVICE, "on-failure"),
    ],
)
def test_run_is_not_replaced_until_its_host_is_silent(spec: ServiceSpec) -> None:
    cluster = Cluster(spec)
    cluster.lose_daemons()
    cluster.advance(3600)
    assert len(list(cluster.tables.tasks())) == 1
    (problem,) = cluster.problems()
    assert problem.services == ("shop_seed",)
    assert "Its host responds" in problem.reason
    assert "still in progress there" in problem.reason or "no other run" in problem.reason
    assert "shoal node rm host-n1" in [action.command for action in problem.actions]
    cluster.put(replace(cluster.tables.node("n1"), answered_at=None))
    cluster.advance()
    assert "n2" in cluster.nodes_with_runs()


@pytest.mark.parametrize("returns", [True, False])
def test_run_that_its_node_may_have_taken_holds_up_the_next_one(returns: bool) -> None:
    cluster = Cluster(spec_of(JOB, "none"))
    (first,) = cluster.runs()
    cluster.put(replace(first, status=replace(first.status, state=TaskState.ASSIGNED)))
    cluster.put(make_node("n1", session=False, lost_since=cluster.now))
    cluster.decide()
    cluster.decide()
    (second,) = (task for task in cluster.tables.tasks() if task.wanted)
    assert (second.node_id, second.desired_state) == ("n2", TaskState.READY)
    if returns:
        cluster.put(make_node("n1"))
        cluster.report(cluster.tables.task(first.id), TaskState.SHUTDOWN)
        cluster.advance()
    else:
        cluster.lose_daemons()
    assert cluster.tables.task(second.id) in cluster.runs()


def test_run_that_has_completed_on_a_returning_node_is_not_repeated() -> None:
    cluster = Cluster(spec_of(JOB, "none"))
    cluster.lose_daemons(availability="drain")
    assert cluster.nodes_with_runs() == ["n1"]
    cluster.report(cluster.runs()[0], TaskState.COMPLETE)
    cluster.put(make_node("n1", availability="drain"))
    cluster.settle()
    assert len(list(cluster.tables.tasks())) == 1


def test_removal_of_the_node_ends_the_wait() -> None:
    cluster = Cluster(spec_of(JOB, "none"))
    cluster.lose_daemons()
    cluster.drop("n1")
    cluster.advance()
    assert cluster.nodes_with_runs() == ["n2"]


def test_job_outside_an_app_is_replaced_as_in_swarm() -> None:
    cluster = Cluster(spec_of(JOB, "none"), is_app=False)
    cluster.lose_daemons()
    assert "n2" in cluster.nodes_with_runs()


def checked(spec: ServiceSpec) -> ServiceSpec:
    check = HealthConfig(test=("CMD", "true"))
    container = replace(spec.task_template.container_spec, healthcheck=check)
    return replace(spec, task_template=replace(spec.task_template, container_spec=container))


@pytest.mark.parametrize(
    "spec",
    [
        spec_of(SERVICE, "any"),
        replace(spec_of(SERVICE), name="shop_mailer"),
        replace(spec_of(SERVICE, "on-failure"), name="shop_mailer"),
        spec_of(ServiceMode(replicated=Replicated(replicas=2))),
        checked(spec_of(SERVICE)),
    ],
)
def test_service_that_is_no_probable_job_fails_over(spec: ServiceSpec) -> None:
    cluster = Cluster(spec)
    cluster.lose_daemons()
    assert "n2" in cluster.nodes_with_runs()


@pytest.mark.parametrize("way_out", ["restart", "drain", "long uptime"])
def test_service_that_may_be_a_job_moves_once_something_decides_that(way_out: str) -> None:
    cluster = Cluster(spec_of(SERVICE))
    cluster.lose_daemons()
    (problem,) = cluster.problems()
    assert "shoal app restart shop/seed" in [action.command for action in problem.actions]
    if way_out == "restart":
        cluster.update()
    elif way_out == "drain":
        cluster.lose_daemons(availability="drain")
    else:
        cluster.put(ServiceUptime(id=ServiceUptime.id_for("s1"), is_server=True))
    cluster.advance()
    assert "n2" in cluster.nodes_with_runs()


def test_next_run_starts_when_every_task_of_the_last_has_stopped() -> None:
    size = ReplicatedJob(max_concurrent=2, total_completions=2)
    cluster = Cluster(spec_of(ServiceMode(replicated_job=size), "none"))
    first, second = cluster.runs()
    cluster.update()
    cluster.report(cluster.tables.task(first.id), TaskState.SHUTDOWN)
    cluster.advance(timedelta(minutes=10).total_seconds())
    assert [task.id for task in cluster.runs()] == [second.id]
    cluster.report(cluster.tables.task(second.id), TaskState.SHUTDOWN)
    cluster.advance()
    assert [task.job_iteration for task in cluster.runs()] == [1, 1]


def test_next_run_waits_for_a_superseded_one_on_a_host_that_answers() -> None:
    cluster = Cluster(spec_of(JOB, "none"))
    cluster.lose_daemons()
    cluster.update()
    cluster.advance(3600)
    assert cluster.nodes_with_runs() == ["n1"]
    assert is_watched(cluster.tables, cluster.tables.node("n1")), "its silence must be noticed"
    assert [problem.id for problem in cluster.problems()] == ["host/n1"]
    cluster.put(replace(cluster.tables.node("n1"), answered_at=None))
    cluster.advance()
    assert "n2" in cluster.nodes_with_runs()


def test_global_job_waits_only_on_the_node_of_the_earlier_run() -> None:
    cluster = Cluster(spec_of(ServiceMode(global_job=GlobalJob()), "none"))
    cluster.lose_daemons()
    (other,) = (task for task in cluster.runs() if task.node_id == "n2")
    cluster.report(other, TaskState.COMPLETE)
    cluster.update()
    assert cluster.nodes_with_runs() == ["n1", "n2"]
