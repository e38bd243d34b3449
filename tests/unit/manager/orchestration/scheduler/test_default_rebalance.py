"""The services of `shoal deploy` spread again, and return to a node after its shutdown."""

from collections import Counter
from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.monitoring.problems.crowded_services import crowded_services
from manager.monitoring.problems.facts import Facts
from shoal.model.container import Mount
from shoal.model.services.rebalancing import RebalancedServices, TaskMoves
from shoal.model.shoal_labels import PIN_VOLUMES, REBALANCE
from shoal.model.shutdowns import MachineReport, NodeMachine, NodeShutdown
from shoal.model.spec.service import UpdateConfig
from shoal.model.stack_labels import APP_LABEL
from shoal.model.states import TaskState as S
from shoal.model.stored_causes import Why
from shoal.model.volumes.locations import NodeVolumeDetails, TaskVolumes, VolumeDetails
from tests.builders import make_cluster, make_node, make_service, make_spec
from tests.properties.world import World


class Shop(World):
    """The service `s1` of an app, which has been running on the first nodes for a while."""

    def __init__(
        self, *nodes, replicas=2, labels=None, order="start-first", mounts=(), **spec
    ) -> None:
        super().__init__()
        self.put(make_cluster())
        for node in nodes:
            self.join(node)
        labels = {APP_LABEL: "shop", **(labels or {})}
        made = make_spec(
            replicas=replicas, labels=labels, update=UpdateConfig(order=order), **spec
        )
        container = replace(made.task_template.container_spec, mounts=mounts)
        template = replace(made.task_template, container_spec=container)
        self.put(make_service(spec=replace(made, task_template=template)))
        self.put(RebalancedServices(id=RebalancedServices.id_for("shop"), names=(made.name,)))
        self.settle()
        self.wait(3600)

    def join(self, node, *volumes) -> None:
        self.put(make_node(node, updated_at=self.now))
        details = VolumeDetails(tasks=volumes)
        self.put(NodeVolumeDetails(id=NodeVolumeDetails.id_for(node), details=details))

    def as_deployed_earlier(self) -> None:
        self.drop(RebalancedServices.id_for("shop"))

    def announce_reboot(self, node) -> None:
        self.report_boot(node, "old")
        name = NodeShutdown.id_for(node)
        self.put(NodeShutdown(id=name, created_at=self.now, boot_id="old", is_requested=True))

    def report_boot(self, node, boot_id) -> None:
        self.put(
            NodeMachine(id=NodeMachine.id_for(node), report=MachineReport(boot_id=boot_id))
        )

    def shut_down(self, node) -> None:
        self.announce_reboot(node)
        self.run(10)

    def boot(self, node) -> None:
        self.report_boot(node, "new")
        self.join(node)

    def run(self, seconds) -> int:
        """Return the fewest tasks that ran meanwhile."""
        fewest = len(self.running("s1"))
        for _ in range(seconds):
            for _ in range(3):
                self.decide()
                self.obey()
                fewest = min(fewest, len(self.running("s1")))
            self.wait(1)
        return fewest

    @property
    def nodes(self):
        return dict(Counter(task.node_id for task in self.running("s1")))

    @property
    def problems(self):
        return list(crowded_services(self.tables, Facts(now=self.now), ()))


def test_replicas_of_a_deployed_service_spread_without_a_gap() -> None:
    shop = Shop("n1")
    shop.join("n2")
    for _ in range(90):
        assert shop.run(1) >= 2
        assert not shop.problems
    assert shop.nodes == {"n1": 1, "n2": 1}
    shop.settle()
    assert not list(shop.tables.all_keyed(TaskMoves))


@pytest.mark.parametrize(
    "options",
    [
        {"labels": {REBALANCE: "false"}},
        {"order": "stop-first"},
        {"mounts": (Mount(type="volume", target="/data"),)},
        {"mounts": (Mount(type="bind", source="/srv", target="/data"),)},
        {
            "mounts": (Mount(type="volume", source="data", target="/data"),),
            "labels": {PIN_VOLUMES: "false"},
        },
    ],
)
def test_service_that_a_move_could_harm_stays_and_is_a_problem(options) -> None:
    shop = Shop("n1", **options)
    shop.join("n2")
    shop.settle()
    assert shop.nodes == {"n1": 2}
    (problem,) = shop.problems
    assert (problem.severity, problem.hosts) == ("warning", ("host-n1",))
    assert "host-n2" in problem.reason


def test_tmpfs_and_read_only_bind_do_not_hold_a_task() -> None:
    bind = Mount(type="bind", source="/etc/ssl", target="/ssl", read_only=True)
    shop = Shop("n1", mounts=(Mount(type="tmpfs", target="/tmp"), bind))
    shop.join("n2")
    shop.settle()
    assert shop.nodes == {"n1": 1, "n2": 1}


def test_volume_of_the_image_holds_the_replicas() -> None:
    shop = Shop("n1")
    shop.join(
        "n1", *(TaskVolumes(task_id=t.id, names={"/d": t.id}) for t in shop.running("s1"))
    )
    shop.join("n2")
    shop.settle()
    assert shop.nodes == {"n1": 2}


def test_service_that_was_deployed_earlier_neither_spreads_nor_returns() -> None:
    shop = Shop("n1", "n2")
    shop.as_deployed_earlier()
    shop.shut_down("n1")
    shop.boot("n1")
    shop.settle()
    assert shop.nodes == {"n2": 2}


@pytest.mark.parametrize("labels", [{}, {REBALANCE: "true"}])
def test_single_replica_returns_once_its_node_is_stable(labels) -> None:
    shop = Shop("n3", replicas=1, labels=labels)
    shop.join("n1")
    shop.join("n2")
    shop.shut_down("n3")
    shop.run(120)
    shop.boot("n3")
    shop.run(29)
    assert shop.nodes == {"n1": 1}
    assert shop.run(10) == 1
    assert shop.nodes == {"n3": 1}
    shop.settle()
    assert not list(shop.tables.all_keyed(TaskMoves))


@pytest.mark.parametrize("replicas", [1, 2, 3, 7, 12])
def test_nodes_have_their_tasks_again_two_minutes_after_a_rolling_reboot(replicas) -> None:
    shop = Shop("n1", "n2", "n3", replicas=replicas)
    before = shop.nodes
    for node in ("n1", "n2", "n3"):
        shop.shut_down(node)
        shop.boot(node)
    assert shop.run(120) == replicas
    assert shop.nodes == before
    shop.settle()
    assert shop.nodes == before


def test_task_returns_to_a_node_on_which_one_ended_with_the_host() -> None:
    shop = Shop("n1", "n2")
    (task,) = (task for task in shop.running("s1") if task.node_id == "n1")
    shop.shut_down("n1")
    status = replace(task.status, state=S.FAILED, err=f"task: {Why.ENDED_BY_SHUTDOWN()}")
    shop.put(replace(shop.tables.task(task.id), status=status))
    shop.boot("n1")
    shop.settle()
    assert shop.nodes == {"n1": 1, "n2": 1}


def test_nothing_moves_to_a_node_that_is_shutting_down() -> None:
    shop = Shop("n1")
    shop.join("n2")
    shop.announce_reboot("n2")
    tasks = shop.running("s1")
    shop.settle()
    assert shop.running("s1") == tasks
    assert not shop.problems


@pytest.mark.parametrize("history", [0, 5])
@pytest.mark.parametrize("replicas", [1, 2])
def test_move_whose_task_fails_is_called_off_for_good(replicas, history) -> None:
    shop = Shop("n1", "n2", replicas=replicas)
    cluster = shop.tables.cluster()
    kept = replace(cluster.spec.orchestration, task_history_retention_limit=history)
    shop.put(replace(cluster, spec=replace(cluster.spec, orchestration=kept)))
    shop.shut_down("n1")
    tasks, tried = {task.id for task in shop.running("s1")}, set()
    shop.fails = lambda task: task.node_id == "n1" and not tried.add(task.id)
    shop.boot("n1")
    shop.settle(timedelta(days=1))
    shop.wait(60)
    assert len(tried) == 1
    assert {task.id for task in shop.running("s1") if not task.moves} == tasks
    assert ["has failed" in problem.reason for problem in shop.problems] == [True] * (
        replicas - 1
    )


def test_moved_task_that_crashes_after_its_start_goes_back() -> None:
    shop = Shop("n1")
    shop.join("n2")
    shop.run(40)
    (moved,) = (task for task in shop.running("s1") if task.node_id == "n2")
    shop.report(moved, S.FAILED)
    shop.settle()
    assert shop.nodes == {"n1": 2}


def test_move_is_called_off_if_its_target_begins_to_shut_down() -> None:
    shop = Shop("n1")
    tasks = shop.running("s1")
    shop.join("n2")
    shop.wait(31)
    shop.decide()
    assert any(task.moves for task in shop.running("s1"))
    shop.announce_reboot("n2")
    shop.settle()
    assert {task.id for task in shop.running("s1")} == {task.id for task in tasks}


def test_removed_service_leaves_no_record() -> None:
    shop = Shop("n1", "n2")
    shop.shut_down("n1")
    assert list(shop.tables.all_keyed(TaskMoves))
    shop.drop("s1")
    shop.decide()
    assert not list(shop.tables.all_keyed(TaskMoves))


def test_problem_needs_another_node_that_fits() -> None:
    shop = Shop("n1", order="stop-first")
    assert not shop.problems
    shop.put(make_node("n2", availability="drain"))
    assert not shop.problems


def test_problem_does_not_begin_in_a_rolling_reboot() -> None:
    shop = Shop("n1", "n2", labels={REBALANCE: "false"})
    for node in ("n1", "n2"):
        shop.shut_down(node)
        shop.boot(node)
        shop.run(10)
        assert not shop.problems
    shop.run(60)
    assert shop.problems


def test_problem_lasts_while_the_other_node_reboots() -> None:
    shop = Shop("n1", labels={REBALANCE: "false"})
    shop.join("n2")
    (problem,) = shop.problems
    shop.shut_down("n2")
    assert shop.problems == [problem]
    shop.boot("n2")
    assert shop.problems == [problem]
