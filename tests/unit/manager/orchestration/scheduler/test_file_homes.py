"""A task gets the files of its slot's container that has data outside volumes."""

import pytest
from msgspec.structs import replace

from manager.state.app_policies.kept_files import handover_to, stored_paths
from shoal.model.apps.records import AppOrigin, ProjectOrigin
from shoal.model.objects import ContainerStatus, Task, TaskStatus
from shoal.model.shoal_labels import IGNORE_PATHS
from shoal.model.shutdowns import NodeShutdown
from shoal.model.spec.cluster import ClusterSpec, OrchestrationConfig
from shoal.model.states import NodeState, TaskState
from tests.builders import make_cluster
from tests.unit.manager.orchestration.scheduler.test_local_volumes import START_FIRST, Hosts, on
from tests.unit.manager.orchestration.scheduler.test_volume_copies import APP

DB = "/data/db.sqlite"


class Shop(Hosts):
    """The task of `db` has a database on n2, although new tasks would go to n1.

    `sources` has the task from which each started task has got files.
    """

    def __init__(self) -> None:
        super().__init__()
        self.sources: dict[str, str] = {}
        self.put(
            AppOrigin(id=AppOrigin.id_for("shop"), origin=ProjectOrigin(directory="/shop"))
        )
        self.change(placement=on("n2"))
        self.settle()
        self.change()
        self.settle()
        (self.first,) = self.wanted()
        self.report(self.first, TaskState.RUNNING, (DB,))

    def change(self, volumes: str = "", labels: dict[str, str] | None = None, **more) -> None:
        self.deploy(volumes=volumes, labels=APP | (labels or {}), update=START_FIRST, **more)

    def restart(self) -> None:
        service = self.tables.service_named("db")
        template = replace(service.spec.task_template, force_update=service.spec_version)
        spec = replace(service.spec, task_template=template)
        self.wait(1)
        self.put(
            replace(
                service, spec=spec, spec_version=service.spec_version + 1, update_status=None
            )
        )

    def crash(self) -> None:
        self.wait(1)
        self.report(self.wanted()[0], TaskState.FAILED)

    def report(self, task: Task, state: TaskState, paths: tuple[str, ...] = ()) -> None:
        paths = paths or stored_paths(task)
        starts = task.status.state is TaskState.READY and state is not TaskState.SHUTDOWN
        found = handover_to(self.tables, task) if starts else None
        if found and found.source.node_id == task.node_id:
            assert found.source.ended
            self.sources[task.id] = found.source.id
            paths = () if found.volumes else found.paths
        container = ContainerStatus(container_id=task.id, data_paths=paths)
        self.put(
            replace(
                task, status=TaskStatus(state=state, timestamp=self.now, container=container)
            )
        )

    def source(self) -> str | None:
        self.settle()
        return self.sources.get(self.wanted()[0].id)


@pytest.fixture
def shop() -> Shop:
    return Shop()


@pytest.mark.parametrize("event", [Shop.crash, Shop.restart, lambda shop: shop.change("data")])
@pytest.mark.parametrize("history", [5, 0])
def test_successor_starts_on_the_same_node_after_the_old_task(
    shop: Shop, event, history
) -> None:
    orchestration = OrchestrationConfig(task_history_retention_limit=history)
    shop.put(make_cluster(spec=ClusterSpec(orchestration=orchestration)))
    event(shop)
    assert (shop.places(), shop.source()) == (["n2"], shop.first.id)
    assert (shop.tables.task(shop.first.id) is None) is (history == 0)


@pytest.mark.parametrize(
    "change",
    [
        {"image": "app:2"},
        {"volumes": "elsewhere"},
        {"placement": on("n1")},
        {"labels": {IGNORE_PATHS: "/data"}},
    ],
)
def test_changed_or_ignored_container_passes_nothing_on(shop: Shop, change) -> None:
    shop.change(**change)
    shop.restart()
    assert (shop.places(), shop.source()) == (["n1"], None)


def test_successor_waits_for_a_node_that_takes_no_tasks(shop: Shop) -> None:
    shop.set_node("n2", availability="pause")
    shop.crash()
    assert "which has the files outside its volumes" in shop.places()[0]
    shop.change(labels={IGNORE_PATHS: "/"})
    assert shop.places() == ["n1"]


@pytest.mark.parametrize("returns", [True, False])
def test_successor_waits_for_a_reboot_but_not_for_ever(shop: Shop, *, returns: bool) -> None:
    shop.crash()
    shop.put(NodeShutdown(id=NodeShutdown.id_for("n2"), boot_id="old", began_at=shop.now))
    shop.set_node("n2", state=NodeState.DOWN, down_since=shop.now)
    for _ in range(5):
        shop.wait(10)
        shop.decide()
    assert shop.wanted()[0].status.err.startswith("waits for node host-n2")
    if returns:
        shop.set_node("n2")
    assert (shop.places(), shop.source()) == (
        (["n2"], shop.first.id) if returns else (["n1"], None)
    )


@pytest.mark.parametrize("change", [{"state": NodeState.DOWN}, {"availability": "drain"}])
def test_files_left_at_a_failover_or_drain_never_come_back(shop: Shop, change) -> None:
    shop.set_node("n2", **change)
    assert shop.places() == ["n1"]
    shop.set_node("n2")
    shop.settle()
    shop.crash()
    assert shop.source() is None


def test_rollback_of_a_new_volume_gets_the_old_files(shop: Shop) -> None:
    shop.change("data")
    assert shop.source() == shop.first.id
    shop.change()
    assert (shop.places(), shop.source()) == (["n2"], shop.first.id)


def test_later_volume_gets_no_outdated_files(shop: Shop) -> None:
    shop.change(image="app:2")
    shop.settle()
    shop.change("data", image="app:2")
    assert shop.source() is None
