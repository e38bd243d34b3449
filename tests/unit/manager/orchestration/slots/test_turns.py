"""An app's working tasks stop in turns, and only for successors that can start."""

from collections.abc import Callable
from itertools import pairwise
from typing import Any

import pytest
from msgspec.structs import replace

from manager.api.live.drain_forecast import drain_forecast
from manager.orchestration.control_loop.table import TABLE
from manager.orchestration.restarts.unhealthy_members import why_kept
from manager.orchestration.scheduler.movable import has_other_node
from manager.orchestration.slots.turns import Turns
from manager.orchestration.tasks.new_tasks import TaskMaker
from manager.orchestration.tasks.readiness import waiting_of
from manager.state.app_policies.app_facts import facts_of_app
from manager.state.app_policies.unhealthy_tasks import is_spared
from shoal.model.apps.records import AppOrigin, ProjectOrigin
from shoal.model.changes import Event
from shoal.model.objects import Service, Task, TaskStatus
from shoal.model.shoal_labels import REBALANCE
from shoal.model.shutdowns import MachineReport, NodeMachine, NodeShutdown
from shoal.model.spec.service import Global, ServiceMode, UpdateConfig
from shoal.model.spec.task import Placement, RestartPolicy
from shoal.model.stack_labels import APP_LABEL
from shoal.model.states import NodeState, TaskState
from shoal.model.stored_causes import Why
from tests.builders import (
    SECOND,
    Ids,
    make_cluster,
    make_node,
    make_service,
    make_spec,
)
from tests.properties.world import World, never
from tests.unit.manager.orchestration.rollouts import with_image

START_SECONDS = 4
NO_IMAGE = Why.NO_IMAGE_BECAUSE("app:1", "toomanyrequests").text
ORDERS = pytest.mark.parametrize("order", ["stop-first", "start-first"])


class Shop(World):
    """A service whose tasks all run on n1. A new task needs some seconds to start."""

    def __init__(
        self,
        replicas: int = 3,
        order: str = "stop-first",
        parallelism: int = 1,
        delay: int = 0,
        is_app: bool = True,
        **more: Any,
    ) -> None:
        super().__init__()
        self.lacks_image: Callable[[Task], bool] = lambda _: False
        self.fewest = self.most_starting = 0
        self.put(make_cluster())
        self.node("n1")
        if is_app:
            origin = ProjectOrigin(directory="/")
            self.put(AppOrigin(id=AppOrigin.id_for("shop"), origin=origin))
        update = UpdateConfig(parallelism=parallelism, order=order, delay=delay * SECOND)
        labels = {APP_LABEL: "shop", **more.pop("labels", {})}
        more.setdefault("restart", RestartPolicy(condition="any"))
        spec = make_spec(
            name="shop_web", replicas=replicas, update=update, labels=labels, **more
        )
        self.put(make_service(spec=spec))
        self.run(20)
        self.fewest, self.most_starting = replicas, 0

    @property
    def service(self) -> Service:
        return self.tables.service("s1")

    def node(self, name: str, availability: str = "active", **more: Any) -> None:
        node = make_node(
            name, availability=availability, subnet=f"10.128.{name[1]}.0/24", **more
        )
        self.put(node)

    def release(self, **template: Any) -> None:
        spec = with_image(self.service.spec, "app:2")
        spec = replace(spec, task_template=replace(spec.task_template, **template))
        self.put(replace(self.service, spec=spec, spec_version=2))

    def run(self, seconds: int) -> None:
        for _ in range(seconds):
            for _ in range(3):
                self.decide()
                self._act()
                never(self.tables)
                starting = [t for t in self.wanted() if t.status.state is TaskState.STARTING]
                self.fewest = min(self.fewest, len(self.running("s1")))
                self.most_starting = max(self.most_starting, len(starting))
            self.wait(1)

    def _act(self) -> None:
        for task in self.wanted():
            state, is_due = task.status.state, task.desired_state is TaskState.RUNNING
            if state is TaskState.ASSIGNED and self.lacks_image(task):
                self.set_status(task, TaskState.REJECTED, NO_IMAGE)
            elif state is TaskState.READY and is_due:
                self.report(task, TaskState.STARTING)
        self.obey(
            lambda task: (
                not task.wanted
                or task.status.state is not TaskState.STARTING
                or (self.now - task.status.timestamp).total_seconds() >= START_SECONDS
            )
        )

    def set_status(self, task: Task, state: TaskState, error: str) -> None:
        self.put(replace(task, status=TaskStatus(state=state, timestamp=self.now, err=error)))

    def wanted(self) -> list[Task]:
        return [task for task in self.tables.tasks() if task.wanted]

    def nodes_in_use(self) -> list[str]:
        return sorted(task.node_id for task in self.running("s1"))

    def drain(self, seconds: int = 30) -> None:
        self.node("n2")
        self.node("n1", "drain")
        self.run(seconds)

    def is_stopped_when_unhealthy(self, slot: int = 1) -> bool:
        (task,) = (task for task in self.running("s1") if task.slot == slot)
        self.set_status(task, TaskState.RUNNING, Why.UNHEALTHY().text)
        self.run(2)
        return not is_spared(self.tables, task, facts_of_app(self.tables, "shop"))


# -- drains ----


@ORDERS
@pytest.mark.parametrize(("parallelism", "at_once"), [(1, 1), (2, 2), (0, 3)])
def test_drain_moves_as_many_replicas_at_once_as_an_update(order, parallelism, at_once):
    shop = Shop(order=order, parallelism=parallelism)
    shop.drain()
    assert shop.nodes_in_use() == ["n2"] * 3
    assert shop.most_starting == at_once
    assert shop.fewest == (3 - at_once if order == "stop-first" else 3)
    shop.check_quiet()


def test_drain_moves_all_replicas_of_a_service_outside_apps_at_once():
    shop = Shop(is_app=False)
    shop.drain()
    assert shop.fewest == 0


def test_drain_waits_for_the_delay_of_updates():
    shop = Shop(replicas=2, delay=15)
    shop.drain(START_SECONDS + 13)
    assert shop.nodes_in_use() == ["n1", "n2"]
    shop.run(10)
    assert shop.nodes_in_use() == ["n2", "n2"]


def test_drain_stops_replicas_that_find_no_node_without_waiting():
    shop = Shop()
    shop.node("n1", "drain")
    shop.run(3)
    assert shop.nodes_in_use() == []
    shop.check_quiet()


@pytest.mark.parametrize(
    ("error", "is_busy"), [(Why.WAITS_FOR_TASK("t1", "to stop"), True), (Why.NO_NODES(), False)]
)
def test_successor_without_a_node_keeps_its_turn_only_while_it_awaits_a_task(error, is_busy):
    shop = Shop(replicas=2)
    shop.drain(1)
    (new,) = (task for task in shop.wanted() if task.replaces)
    shop.set_status(replace(new, node_id=None), TaskState.PENDING, error.text)
    assert bool(Turns(TaskMaker(shop.tables, shop.service, shop.now, Ids())).busy) is is_busy


@ORDERS
@pytest.mark.parametrize("order_of_sidecar", ["stop-first", "start-first"])
def test_drain_moves_each_sidecar_with_its_owner(order, order_of_sidecar):
    shop = Shop(order=order)
    labels = {APP_LABEL: "shop", "shoal.run.network": "service:shop_web"}
    update = UpdateConfig(parallelism=1, order=order_of_sidecar)
    shop.put(
        make_service(
            "s2", make_spec(name="shop_proxy", replicas=3, update=update, labels=labels)
        )
    )
    shop.run(10)
    shop.drain(0)
    for _ in range(40):
        shop.run(1)
        assert len(shop.running("s2")) >= 2
    assert [task.node_id for task in (*shop.running("s1"), *shop.running("s2"))] == ["n2"] * 6
    shop.check_quiet()


def test_drain_goes_on_after_a_successor_has_kept_failing():
    shop = Shop(replicas=2)
    shop.lacks_image = lambda task: task.slot == 1
    shop.drain(4)
    assert shop.nodes_in_use() == ["n1"]
    shop.run(30)
    assert shop.nodes_in_use() == ["n2"]


def test_drain_goes_on_after_the_restart_policy_has_given_up_on_a_successor():
    shop = Shop(replicas=2, order="start-first", restart=RestartPolicy(condition="none"))
    shop.lacks_image = lambda task: task.slot == 1
    shop.drain()
    assert shop.nodes_in_use() == ["n1", "n2"]


def test_drain_waits_for_a_replica_that_restarts_after_its_first_crash():
    shop = Shop(replicas=1)
    shop.node("n2")
    shop.put(replace(shop.service, spec=make_scaled(shop.service, 2)))
    shop.run(10)
    (other,) = (task for task in shop.wanted() if task.node_id == "n2")
    shop.set_status(other, TaskState.FAILED, "task: non-zero exit (1)")
    shop.run(1)
    shop.drain()
    assert (shop.nodes_in_use(), shop.fewest) == (["n2", "n2"], 1)


@pytest.mark.parametrize("is_app", [True, False])
def test_drain_stops_a_task_that_a_stuck_stop_first_update_has_kept(is_app):
    shop = Shop(replicas=2, is_app=is_app)
    shop.release(placement=Placement(constraints=("node.labels.zone==none",)))
    shop.run(3)
    shop.drain(3)
    assert shop.nodes_in_use() == []
    assert shop.tables.task("t0001").reason == "node host-n1 is drained"
    shop.check_quiet()


def test_drain_goes_on_after_a_successor_has_hung_until_the_deadline():
    shop = Shop(replicas=2)
    shop.drain(2)
    shop.wait(290)
    shop.decide()
    assert shop.nodes_in_use() == ["n1"]
    shop.wait(30)
    shop.decide()
    assert shop.nodes_in_use() == []


@pytest.mark.parametrize("seconds", [0, 2, 7])
def test_drain_and_update_share_the_parallelism(seconds):
    shop = Shop(replicas=2)
    shop.node("n2")
    shop.put(replace(shop.service, spec=make_scaled(shop.service, 4)))
    shop.run(10)
    shop.fewest = 4
    shop.release()
    shop.run(seconds)
    shop.drain(60)
    assert len(shop.running("s1", 2)) == 4
    assert shop.fewest == 3


def make_scaled(service: Service, replicas: int):
    mode = service.spec.mode
    return replace(
        service.spec, mode=replace(mode, replicated=replace(mode.replicated, replicas=replicas))
    )


@pytest.mark.parametrize(
    ("replicas", "more", "gap"),
    [
        (1, {}, True),
        (2, {"delay": 3600}, False),
        (2, {"parallelism": 2}, True),
        (2, {"is_app": False}, True),
        (1, {"order": "start-first"}, False),
    ],
)
def test_forecast_of_a_drain_tells_whether_the_service_has_a_gap(replicas, more, gap):
    shop = Shop(replicas, **more)
    shop.node("n2")
    (found,) = drain_forecast(shop.tables, shop.tables.node("n1"), shop.now, Ids("f")).services
    assert (found.moves, found.gap) == ({"host-n2": replicas}, gap)


@pytest.mark.parametrize(
    ("order", "at_once", "fewest"), [("stop-first", 1, 2), ("start-first", 3, 3)]
)
def test_reboot_moves_only_stop_first_replicas_in_turns(order, at_once, fewest):
    shop = Shop(order=order)
    shop.node("n2")
    shop.put(NodeMachine(id=NodeMachine.id_for("n1"), report=MachineReport(boot_id="b")))
    shop.put(NodeShutdown(id=NodeShutdown.id_for("n1"), boot_id="b", is_requested=True))
    shop.run(20)
    assert shop.nodes_in_use() == ["n2"] * 3
    assert (shop.most_starting, shop.fewest) == (at_once, fewest)


# -- paused nodes ----


@ORDERS
def test_activated_node_replaces_its_old_tasks_in_turns(order):
    shop = Shop(order=order, placement=Placement(max_replicas=3))
    shop.node("n2")
    shop.put(replace(shop.service, spec=make_scaled(shop.service, 6)))
    shop.run(10)
    shop.node("n1", "pause")
    shop.release()
    shop.run(60)
    assert shop.service.update is None
    assert len(shop.running("s1", 1)) == 3
    shop.fewest, shop.most_starting = 6, 0
    shop.node("n1")
    shop.run(30)
    assert len(shop.running("s1", 2)) == 6
    assert (shop.most_starting, shop.fewest) == (1, 5 if order == "stop-first" else 6)
    shop.check_quiet()


@ORDERS
def test_activated_node_takes_turns_while_the_update_goes_on_without_another(order):
    shop = Shop(order=order, placement=Placement(max_replicas=3))
    shop.node("n2")
    shop.node("n3")
    shop.put(replace(shop.service, spec=make_scaled(shop.service, 9)))
    shop.run(10)
    shop.node("n1", "pause")
    shop.node("n2", "pause")
    shop.release()
    while len([task for task in shop.wanted() if task.node_id is None]) < 6:
        shop.run(1)
    assert shop.service.update is not None
    shop.fewest, shop.most_starting = 9, 0
    shop.node("n1")
    shop.run(60)
    assert len(shop.running("s1", 2)) == 6
    assert (shop.most_starting, shop.fewest) == (1, 8 if order == "stop-first" else 9)


def test_prepared_tasks_take_no_turns_once_the_node_of_their_old_tasks_is_lost():
    shop = Shop(placement=Placement(max_replicas=3))
    shop.node("n2")
    shop.put(replace(shop.service, spec=make_scaled(shop.service, 6)))
    shop.run(10)
    shop.node("n1", "pause")
    shop.release()
    shop.run(60)
    shop.node("n3")
    shop.run(1)
    shop.node("n1", "pause", state=NodeState.DOWN)
    shop.run(START_SECONDS + 2)
    assert len(shop.running("s1", 2)) == 6


def test_held_task_is_started_when_it_gets_a_node_in_a_later_pass():
    shop = Shop(replicas=1, order="start-first")
    (task,) = shop.wanted()
    pending = TaskStatus(state=TaskState.PENDING, timestamp=shop.now)
    before = replace(task, desired_state=TaskState.READY, status=pending)
    after = replace(before, status=replace(pending, state=TaskState.ASSIGNED))
    (row,) = (row for row in TABLE if row.name == "start")
    assert "s1" in row.keys_to_wake(Event(before=before, after=after), shop.tables)


# -- rebalancing ----


def test_rebalance_stops_a_task_only_when_its_successor_is_prepared():
    shop = Shop(replicas=2, labels={REBALANCE: "true"})
    shop.lacks_image = lambda task: task.node_id == "n2"
    shop.node("n2")
    shop.run(45)
    assert any(task.status.state is TaskState.REJECTED for task in shop.tables.tasks())
    assert (shop.nodes_in_use(), shop.fewest) == (["n1", "n1"], 2)
    shop.node("n3")
    shop.run(45)
    assert (shop.nodes_in_use(), shop.fewest) == (["n1", "n3"], 1)


# -- failed health checks ----


def test_unhealthy_task_on_a_paused_node_runs_until_another_node_suits_it():
    shop = Shop(replicas=1)
    assert shop.is_stopped_when_unhealthy()
    shop.node("n1", "pause")
    assert not shop.is_stopped_when_unhealthy()
    shop.node("n2")
    assert shop.is_stopped_when_unhealthy()


@ORDERS
@pytest.mark.parametrize("obstacle", ["image", "node"])
def test_unhealthy_task_runs_while_the_new_version_cannot_start(order, obstacle):
    shop = Shop(replicas=1, order=order)
    shop.lacks_image = lambda task: obstacle == "image"
    nowhere = Placement(constraints=("node.labels.zone==none",))
    shop.release(placement=nowhere if obstacle == "node" else None)
    shop.run(3)
    assert not any(shop.is_stopped_when_unhealthy() for _ in range(10))


@ORDERS
@pytest.mark.parametrize("obstacle", ["image", "node"])
def test_unhealthy_task_runs_while_the_update_is_stuck_in_another_slot(order, obstacle):
    shop = Shop(replicas=2, order=order)
    shop.lacks_image = lambda task: obstacle == "image"
    nowhere = Placement(constraints=("node.labels.zone==none",))
    shop.release(placement=nowhere if obstacle == "node" else None)
    shop.run(3)
    assert not any(shop.is_stopped_when_unhealthy(slot=2) for _ in range(10))


def test_unhealthy_task_is_replaced_if_the_new_version_runs_in_another_slot():
    shop = Shop(replicas=3)
    shop.lacks_image = lambda task: task.slot == 2
    shop.release()
    shop.run(15)
    assert shop.is_stopped_when_unhealthy(slot=3)


def test_unhealthy_task_is_replaced_if_another_slot_only_waits_for_its_node():
    shop = Shop(replicas=1, placement=Placement(max_replicas=1))
    shop.node("n2")
    shop.put(replace(shop.service, spec=make_scaled(shop.service, 2)))
    shop.run(10)
    shop.node("n1", "pause")
    shop.release()
    shop.decide()
    (task,) = (task for task in shop.running("s1") if task.slot == 2)
    assert [t.slot for t in waiting_of(shop.tables, shop.service).tasks] == [1]
    assert not why_kept(shop.tables, task, shop.now, has_other_node)


# -- failed pulls ----


@pytest.mark.parametrize(
    ("is_app", "delay", "pauses"),
    [
        (True, None, [5, 5, 5, 10, 20, 30, 30]),
        (True, 7, [7] * 7),
        (False, None, [5] * 7),
        (False, 7, [7] * 7),
    ],
)
def test_failed_pulls_back_off_only_in_an_app_without_a_restart_delay(is_app, delay, pauses):
    policy = RestartPolicy(condition="any", delay=delay and delay * SECOND)
    shop = Shop(mode=ServiceMode(global_=Global()), restart=policy, is_app=is_app)
    pulls = []
    shop.lacks_image = lambda task: not pulls.append(shop.now)
    shop.node("n2")
    shop.run(110)
    seconds = [(later - earlier).total_seconds() for earlier, later in pairwise(pulls[1:])]
    assert seconds[:7] == pauses
