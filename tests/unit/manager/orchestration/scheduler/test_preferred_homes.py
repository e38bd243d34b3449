"""A task that starts again gets its slot's files and node, although no data is recognized."""

import pytest
from msgspec.structs import replace

from manager.dispatcher.assignments.task_rules import TaskRules
from manager.state.app_policies.kept_files import has_files, recreating_count
from shoal.model.apps.records import AppOrigin, ProjectOrigin
from shoal.model.assignment import AssignedTask, Assignments
from shoal.model.objects import ContainerStatus, Task, TaskStatus
from shoal.model.shoal_labels import IGNORE_PATHS, REBALANCE
from shoal.model.spec.cluster import ClusterSpec, OrchestrationConfig
from shoal.model.states import NodeState, TaskState
from shoal.model.stored_causes import Why
from tests.builders import make_cluster
from tests.unit.manager.orchestration.scheduler.test_local_volumes import START_FIRST, Hosts
from tests.unit.manager.orchestration.scheduler.test_volume_copies import APP


class Blog(Hosts):
    """Replicas of `db` that were placed while only the nodes `first` were active.

    `files` names, for each task that has started, the task that created its files.
    `overlapped` has the tasks that started while their files' last task ran, and `moved` those
    that were told at their stop to report their files.
    """

    def __init__(self, replicas: int = 1, first: tuple[str, ...] = ("n2",), **more) -> None:
        super().__init__()
        self.files: dict[str, str] = {}
        self.overlapped: set[str] = set()
        self.moved: set[str] = set()
        self.replicas = replicas
        origin = ProjectOrigin(directory="/shop")
        self.put(AppOrigin(id=AppOrigin.id_for("shop"), origin=origin))
        for name in ("n1", "n2", "n3"):
            self.set_node(name, availability="active" if name in first else "pause")
        self.change(**more)
        self.settle()
        for name in ("n1", "n2", "n3"):
            self.set_node(name)
        self.first = self.state()

    def change(self, labels=APP, **more) -> None:
        labels = labels | {REBALANCE: "false"}
        more |= {"replicas": self.replicas, "update": START_FIRST}
        self.deploy(volumes="", labels=labels, **more)

    def restart(self, count=lambda spec: spec.task_template.force_update + 1) -> None:
        service = self.tables.service_named("db")
        template = replace(service.spec.task_template, force_update=count(service.spec))
        spec, version = replace(service.spec, task_template=template), service.spec_version + 1
        self.wait(1)
        self.put(replace(service, spec=spec, spec_version=version, update_status=None))

    def crash(self) -> None:
        self.wait(1)
        for task in self.wanted():
            self.report(task, TaskState.FAILED)

    def report(self, task: Task, state: TaskState) -> None:
        if state is TaskState.RUNNING and task.id not in self.files:
            source = self._assigned(task).files_from
            self.files[task.id] = self.files[source.task] if source else task.id
            if source and not self.tables.task(source.task).ended:
                self.overlapped.add(task.id)
        if state is TaskState.SHUTDOWN and task.node_id and self._assigned(task).is_moving:
            self.moved.add(task.id)
        flag = has_files(task) or state is TaskState.RUNNING
        container = ContainerStatus(container_id=task.id, has_files=flag)
        status = TaskStatus(state=state, timestamp=self.now, container=container)
        self.put(replace(task, status=status))

    def _assigned(self, task: Task) -> AssignedTask:
        tasks = {
            own.id: AssignedTask(id=own.id, service_id=own.service_id, service_name="", name="")
            for own in self.tables.tasks_of_node(task.node_id)
        }
        return TaskRules().added_to(self.tables, Assignments(tasks=tasks)).tasks[task.id]

    def state(self) -> list[tuple[str, str]]:
        """Settle, then return each slot's node and files."""
        self.places()
        return [(task.node_id, self.files[task.id]) for task in self.wanted()]

    def kept(self) -> int:
        return len(set(self.state()) & set(self.first))


@pytest.mark.parametrize("event", [Blog.crash, Blog.restart])
@pytest.mark.parametrize("history", [5, 0])
@pytest.mark.parametrize(("replicas", "nodes"), [(1, ("n2",)), (5, ("n1", "n2", "n3"))])
def test_each_slot_keeps_its_node_and_files(event, history, replicas, nodes) -> None:
    blog = Blog(replicas, nodes)
    orchestration = OrchestrationConfig(task_history_retention_limit=history)
    blog.put(make_cluster(spec=ClusterSpec(orchestration=orchestration)))
    for _ in range(3):
        before = blog.wanted()
        event(blog)
        assert blog.state() == blog.first
        assert not {task.id for task in before} & {task.id for task in blog.wanted()}
    assert len(blog.overlapped) == (3 * replicas if event is Blog.restart else 0)
    assert not blog.moved


@pytest.mark.parametrize("event", [Blog.crash, Blog.restart])
def test_crowded_replicas_are_spread_and_one_keeps_its_files(event) -> None:
    blog = Blog(3)
    event(blog)
    assert (sorted(blog.places()), blog.kept()) == (["n1", "n2", "n3"], 1)


@pytest.mark.parametrize(
    "event",
    [
        lambda blog: blog.change(image="app:2"),
        lambda blog: blog.restart(recreating_count),
        lambda blog: (blog.change(labels=APP | {IGNORE_PATHS: "/"}), blog.crash()),
    ],
)
def test_changed_recreated_or_ignored_container_starts_from_its_image(event) -> None:
    blog = Blog()
    event(blog)
    assert blog.state()[0][1] != blog.first[0][1]


def test_restart_after_a_recreation_keeps_the_new_files() -> None:
    blog = Blog()
    blog.restart(recreating_count)
    recreated = blog.state()
    blog.restart()
    assert blog.state() == recreated


def test_service_outside_an_app_starts_from_its_image_as_in_swarm() -> None:
    blog = Blog(labels={})
    blog.crash()
    assert blog.state()[0][1] != blog.first[0][1]


@pytest.mark.parametrize(
    "change", [{"state": NodeState.DOWN}, {"availability": "drain"}, {"availability": "pause"}]
)
def test_files_pin_nothing_and_outdated_ones_never_come_back(change) -> None:
    blog = Blog()
    blog.set_node("n2", **change)
    blog.crash()
    ((node, _),) = moved = blog.state()
    assert node != "n2"
    blog.set_node("n2")
    blog.crash()
    assert blog.state() == moved


def test_task_that_outlives_a_failed_successor_passes_its_own_files_on() -> None:
    blog = Blog()
    (old,) = blog.wanted()
    blog.wait(1)
    failed = replace(old, id="failed", created_at=blog.now, desired_state=TaskState.SHUTDOWN)
    blog.files["failed"] = "an outdated copy"
    blog.report(failed, TaskState.FAILED)
    blog.crash()
    assert blog.state() == blog.first


@pytest.mark.parametrize(
    ("cause", "is_kept"), [(Why.SHUTTING_DOWN("host-n2").text, True), ("fewer tasks", False)]
)
def test_task_gets_the_files_that_it_left_only_for_a_reboot(cause, is_kept) -> None:
    blog = Blog()

    def move(target: str, why: str) -> tuple[str, str]:
        for name in ("n1", "n2", "n3"):
            blog.set_node(name, availability="active" if name == target else "pause")
        blog.put(replace(blog.wanted()[0], moves=why))
        return blog.state()[0]

    stand_in = move("n1", cause)
    node, files = move("n2", "node host-n2 is back after its shutdown")
    assert (stand_in[0], node, files == blog.first[0][1]) == ("n1", "n2", is_kept)


@pytest.mark.parametrize("change", [{"state": NodeState.DOWN}, {"availability": "drain"}])
def test_task_reports_its_files_after_a_drain_or_failover(change) -> None:
    blog = Blog()
    (old,) = blog.wanted()
    blog.wait(1)
    blog.set_node("n2", **change)
    blog.state()
    blog.set_node("n2")
    blog.state()
    assert blog.moved == {old.id}


def test_replica_that_a_restart_spreads_reports_its_files() -> None:
    blog = Blog(3)
    blog.restart()
    assert (blog.kept(), len(blog.moved)) == (1, 2)


def test_new_release_on_another_node_reports_no_files() -> None:
    blog = Blog(3)
    blog.change(image="app:2")
    assert (blog.kept(), blog.moved) == (0, set())


@pytest.mark.parametrize("history", [0, 1])
def test_short_history_keeps_the_one_container_that_may_have_left_files(history) -> None:
    blog = Blog()
    orchestration = OrchestrationConfig(task_history_retention_limit=history)
    blog.put(make_cluster(spec=ClusterSpec(orchestration=orchestration)))
    for _ in range(2):
        (old,) = blog.wanted()
        blog.restart()
        blog.state()
        assert [t.id for t in blog.tables.tasks_of_service(old.service_id) if t.ended] == [
            old.id
        ]
