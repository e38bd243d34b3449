"""A task never opens a volume while the task that it replaces still writes to it."""

from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.state.writer_handover import awaits_grace_period
from shoal.model.apps.lifecycle import RUN_OF_LABEL
from shoal.model.canary.records import CANDIDATE_OF_LABEL
from shoal.model.container import DriverConfig, Mount, VolumeOptions
from shoal.model.objects import ContainerStatus, Task, TaskStatus
from shoal.model.shoal_labels import JOB_SCHEDULE, OVERLAP, PIN_VOLUMES
from shoal.model.spec.service import Global, ReplicatedJob, ServiceMode
from shoal.model.spec.task import RestartPolicy
from shoal.model.states import NodeState, TaskState, UpdateState
from tests.builders import make_service, make_spec
from tests.unit.manager.orchestration.scheduler.test_local_volumes import Hosts, on

GRACE = timedelta(minutes=20)
GRACE_NS = int(GRACE.total_seconds()) * 10**9


def volume(name="data", **more):
    return Mount(type="volume", source=name, target=f"/{name}", **more)


def bind(path):
    return Mount(type="bind", source=path, target="/data")


class SlowHosts(Hosts):
    """All services run on n1. The tasks in `lingering` ignore their stop signal."""

    def __init__(self):
        super().__init__()
        self.lingering = set()

    def obey(self, only=lambda _: True):
        return super().obey(lambda task: only(task) and task.id not in self.lingering)

    def report(self, task, state):
        container = ContainerStatus(container_id=task.id)
        status = TaskStatus(state=state, timestamp=self.now, container=container)
        self.put(replace(task, status=status))

    def set(self, name, *mounts, **more):
        spec = make_spec(name=name, mounts=mounts, **{"placement": on("n1")} | more)
        container = replace(spec.task_template.container_spec, stop_grace_period=GRACE_NS)
        spec = replace(
            spec, task_template=replace(spec.task_template, container_spec=container)
        )
        self.wait(1)
        if (old := self.tables.service_named(name)) is None:
            self.put(make_service(self.ids.new(), spec, created_at=self.now))
        else:
            version = old.spec_version + 1
            self.put(replace(old, spec=spec, spec_version=version, update_status=None))

    def run_for(self, seconds=10):
        end = self.now + timedelta(seconds=seconds)
        self.settle(end - self.now)
        self.now = end
        self.settle(timedelta())

    def linger(self, name) -> Task:
        self.run_for()
        [task] = self.wanted(name)
        self.lingering.add(task.id)
        return task

    def running(self, name):
        return [task for task in self.wanted(name) if task.status.state is TaskState.RUNNING]

    def check_starts_after(self, name, old):
        self.run_for()
        assert not self.running(name)
        self.lingering.remove(old.id)
        self.run_for(1)
        assert self.running(name)


@pytest.mark.parametrize(
    ("before", "after", "more"),
    [
        (volume(), volume(), {}),
        (volume(), volume(), {"mode": ServiceMode(global_=Global())}),
        (volume(), volume(), {"labels": {PIN_VOLUMES: "false"}}),
        (volume("data-1"), volume("data-{{.Task.Slot}}"), {}),
        (bind("/srv/db"), bind("/srv/db/"), {}),
        (bind("/srv/db"), bind("/srv/db/data"), {}),
    ],
)
def test_renamed_service_waits_for_the_removed_task(before, after, more):
    hosts = SlowHosts()
    hosts.set("old", before)
    old = hosts.linger("old")
    hosts.remove("old")
    hosts.set("new", after, **more)
    hosts.run_for()
    assert (
        f"waits for task {old.id} of service old to stop" in hosts.wanted("new")[0].status.err
    )
    hosts.check_starts_after("new", old)


@pytest.mark.parametrize("state", [TaskState.ASSIGNED, TaskState.PREPARING, TaskState.STARTING])
def test_renamed_service_waits_for_a_removed_task_that_may_still_start(state):
    hosts = SlowHosts()
    hosts.set("old", volume())
    hosts.decide()
    [old] = hosts.wanted("old")
    hosts.lingering.add(old.id)
    hosts.report(old, state)
    hosts.remove("old")
    hosts.set("new", volume())
    hosts.check_starts_after("new", old)


def test_update_of_a_waiting_service_waits_too_and_misses_no_deadline():
    hosts = SlowHosts()
    hosts.set("old", volume())
    old = hosts.linger("old")
    hosts.remove("old")
    hosts.deploy("new")
    hosts.run_for()
    hosts.deploy("new", image="app:2")
    hosts.run_for(GRACE.total_seconds() - 60)
    hosts.check_starts_after("new", old)
    hosts.run_for()
    assert hosts.tables.service_named("new").update_status.state is UpdateState.COMPLETED


def test_service_that_is_created_after_a_scale_to_zero_waits():
    hosts = SlowHosts()
    hosts.set("old", volume())
    old = hosts.linger("old")
    service = hosts.tables.service_named("old")
    hosts.put(replace(service, spec=replace(service.spec, mode=make_spec(replicas=0).mode)))
    hosts.run_for()
    hosts.set("new", volume())
    hosts.check_starts_after("new", old)


def test_services_that_swap_volumes_never_share_one():
    hosts = SlowHosts()
    hosts.set("a", volume("one"))
    hosts.set("b", volume("two"))
    old = hosts.linger("b")
    hosts.set("a", volume("two"))
    hosts.decide()  # its new task is assigned while b still names the volume
    hosts.set("b", volume("one"))
    hosts.check_starts_after("a", old)
    assert hosts.running("b")


def test_successor_waits_even_if_the_old_task_outlasts_its_grace_period():
    hosts = SlowHosts()
    hosts.set("db", volume())
    old = hosts.linger("db")
    hosts.set("db", volume(), image="app:2")
    hosts.run_for(3 * GRACE.total_seconds())
    hosts.check_starts_after("db", old)


def test_wait_for_a_former_writer_is_excused_during_the_grace_period_of_its_sidecar():
    hosts = SlowHosts()
    hosts.set("old", volume())
    hosts.set("exporter", labels={"shoal.run.pid": "service:old"})
    hosts.linger("old")
    hosts.remove("old")
    hosts.set("new", volume())
    hosts.run_for()
    [task] = hosts.wanted("new")
    assert awaits_grace_period(hosts.tables, task, hosts.now + 2 * GRACE)
    assert not awaits_grace_period(hosts.tables, task, hosts.now + 4 * GRACE)


def test_recreated_service_waits_for_a_task_of_any_slot():
    hosts = SlowHosts()
    hosts.set("db", volume(), mode=ServiceMode(global_=Global()))
    old = hosts.linger("db")
    hosts.remove("db")
    hosts.set("db", volume())
    hosts.check_starts_after("db", old)


@pytest.mark.parametrize("change", [{"image": "app:2"}, {"replicas": 2}])
def test_service_that_shared_the_volume_does_not_wait(change):
    hosts = SlowHosts()
    hosts.set("web", volume())
    hosts.set("worker", volume())
    hosts.linger("worker")
    hosts.remove("worker")
    hosts.set("web", volume(), **change)
    hosts.run_for()
    running = hosts.running("web")
    assert len(running) == change.get("replicas", 1)
    assert running[-1].spec_version == 2


def test_new_service_does_not_wait_for_the_update_of_one_that_keeps_the_volume():
    hosts = SlowHosts()
    hosts.set("worker", volume())
    hosts.linger("worker")
    hosts.set("worker", volume(), image="app:2")
    hosts.run_for()
    hosts.set("web", volume())
    hosts.run_for()
    assert hosts.running("web")


@pytest.mark.parametrize(
    ("before", "after", "labels"),
    [
        (volume(), volume(), {OVERLAP: "true"}),
        (volume(), volume(read_only=True), {}),
        (volume(read_only=True), volume(), {}),
        (volume(), volume("other"), {}),
        (bind("/var/run/docker.sock"), bind("/var/run/docker.sock"), {}),
    ],
)
def test_new_service_starts_at_once_unless_both_write_the_same_files(before, after, labels):
    hosts = SlowHosts()
    hosts.set("old", before)
    hosts.linger("old")
    hosts.remove("old")
    hosts.set("new", after, labels=labels)
    hosts.run_for()
    assert hosts.running("new")


def test_second_update_during_a_swap_still_waits():
    """The task that it replaces has a container, but has never opened the volume."""
    hosts = SlowHosts()
    hosts.set("a", volume("one"))
    hosts.set("b", volume("two"))
    old = hosts.linger("b")
    hosts.set("a", volume("two"))
    hosts.decide()
    hosts.set("b", volume("one"))
    hosts.run_for()
    hosts.set("a", volume("two"), image="app:2")
    hosts.check_starts_after("a", old)


def test_failover_of_a_shared_network_volume_does_not_wait():
    driver = DriverConfig(name="local", options={"type": "nfs"})
    share = volume(volume_options=VolumeOptions(driver_config=driver))
    hosts = SlowHosts()
    hosts.set_node("n3", availability="drain")
    hosts.reports("n1", other=("data",))
    hosts.set("worker", share)
    hosts.linger("worker")
    hosts.set("web", share, placement=None)
    hosts.run_for()
    assert hosts.running("web")[0].node_id == "n2"
    hosts.remove("worker")
    hosts.set_node("n2", state=NodeState.DOWN)
    hosts.run_for()
    assert [task.node_id for task in hosts.running("web")] == ["n1"]


def test_service_does_not_wait_for_the_end_of_a_canary():
    hosts = SlowHosts()
    hosts.set("web-canary", bind("/mnt/uploads"), labels={CANDIDATE_OF_LABEL: "web"})
    hosts.linger("web-canary")
    hosts.remove("web-canary")
    hosts.set("web", bind("/mnt/uploads"))
    hosts.run_for()
    assert hosts.running("web")


JOB = ServiceMode(replicated_job=ReplicatedJob())


def pause_update_that_drops_the_volume(hosts):
    """The first new task fails, so the second old one keeps running with the volume."""
    hosts.fails = lambda task: task.spec.container_spec.image == "broken"
    hosts.set("worker", image="broken", replicas=2, restart=RestartPolicy(condition="none"))
    hosts.run_for(3600)
    assert hosts.tables.service_named("worker").update_status.state is UpdateState.PAUSED
    assert hosts.running("worker")


def completed(hosts, name):
    tasks = hosts.tables.tasks_of_service(hosts.tables.service_named(name).id)
    return {task.id for task in tasks if task.status.state is TaskState.COMPLETE}


def test_scheduled_job_that_shared_the_volume_runs_beside_a_paused_update():
    hosts = SlowHosts()
    hosts.set("worker", volume(), replicas=2)
    hosts.set("report", volume(), mode=JOB, labels={JOB_SCHEDULE: "0 * * * *"})
    hosts.run_for(3600)
    assert completed(hosts, "report")
    pause_update_that_drops_the_volume(hosts)
    before = completed(hosts, "report")
    hosts.run_for(3600)
    assert completed(hosts, "report") - before


def test_one_off_task_runs_beside_a_paused_update():
    hosts = SlowHosts()
    hosts.set("web", volume())
    hosts.set("worker", volume(), replicas=2)
    hosts.run_for()
    pause_update_that_drops_the_volume(hosts)
    hosts.set("web-run", volume(), labels={RUN_OF_LABEL: "web"})
    hosts.run_for()
    assert hosts.running("web-run")


def test_service_that_shared_the_volume_returns_from_zero_beside_a_paused_update():
    hosts = SlowHosts()
    hosts.set("web", volume())
    hosts.set("worker", volume(), replicas=2)
    hosts.run_for()
    hosts.set("web", volume(), replicas=0)
    pause_update_that_drops_the_volume(hosts)
    hosts.set("web", volume())
    hosts.run_for()
    assert hosts.running("web")
