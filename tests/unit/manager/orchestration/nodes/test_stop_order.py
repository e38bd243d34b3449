"""A drain or shutdown stops a service only after the services that depend on it."""

import pytest
from msgspec.structs import replace

from manager.dispatcher.assignments.task_rules import TaskRules
from manager.orchestration.nodes.shutdowns import moves_are_done
from manager.orchestration.tasks.stop_order import PATIENCE, PATIENCE_AT_SHUTDOWN
from manager.state.app_policies.dependencies import stop_order
from shoal.model.apps.versions import SHOAL_DEPLOY, AppVersion
from shoal.model.assignment import AssignedTask, Assignments
from shoal.model.changes import Event
from shoal.model.replication.requests import Action
from shoal.model.shutdowns import NodeShutdown, Stage
from shoal.model.spec.service import Global, PortConfig, ServiceMode
from shoal.model.spec.task import Placement
from shoal.model.stack_labels import APP_LABEL
from shoal.model.states import TaskState
from tests.unit.manager.orchestration.nodes.test_shutdowns import report, request_reboot
from tests.unit.manager.orchestration.replication.cluster import Cluster
from tests.unit.manager.orchestration.scheduler.test_local_volumes import START_FIRST
from tests.unit.manager.orchestration.scheduler.test_sidecars import Pairs

ON_N1 = Placement(constraints=("node.labels.is==n1",))
SECOND = 10**9


def version(**depends_on: str) -> AppVersion:
    waits = {
        name: dict.fromkeys(others.split(), "service_started")
        for name, others in depends_on.items()
    }
    identity = AppVersion.id_for("shop/1")
    return AppVersion(id=identity, app="shop", number=1, source=SHOAL_DEPLOY, depends_on=waits)


class Shop(Cluster):
    """All tasks start on n1. Those of the services in `frozen` neither start nor stop."""

    def __init__(self, **depends_on: str) -> None:
        self.frozen: set[str] = set()
        super().__init__(2)
        self.put(version(**depends_on))

    def add(self, name: str, volumes: str = "", **more) -> None:
        self.set_node("n2", availability="active" if volumes else "pause")
        self.deploy(name, volumes, labels={APP_LABEL: "shop"}, **more)
        if volumes and self.place(name) != "n1":
            self.request(Action.MOVE, volumes, "n1")
        self.set_node("n2")
        self.run()
        assert {task.node_id for task in self.tasks(name)} >= {"n1"}

    def obey(self, only=lambda _: True) -> int:
        return super().obey(lambda t: only(t) and t.service_spec.name not in self.frozen)

    def drain(self) -> None:
        drained = replace(self.tables.node("n1").spec, availability="drain")
        self.put(replace(self.tables.node("n1"), spec=drained, updated_at=self.now))

    def reboot(self) -> None:
        request_reboot(self, "n1")

    def shut_down(self) -> None:
        report(self, "n1", shuts_down=True)

    def untouched(self, seconds: float = 5) -> list[str]:
        """Return the services whose tasks on n1 have not been told to stop after a while."""
        self.run(seconds)
        tasks = self.tables.tasks_of_node("n1")
        return sorted(task.service_spec.name for task in tasks if task.wanted)

    @property
    def stage(self) -> Stage:
        return self.tables.keyed(NodeShutdown, "n1").stage


def published(port: int) -> tuple[PortConfig]:
    return (PortConfig(target_port=80, published_port=port),)


CAUSES = pytest.mark.parametrize("cause", [Shop.drain, Shop.reboot, Shop.shut_down])


@CAUSES
@pytest.mark.parametrize(
    ("of_db", "of_worker"), [("", ""), ("data", ""), ("data", "data"), ("data", "results")]
)
def test_database_moves_after_its_worker_has_ended(cause, of_db, of_worker):
    shop = Shop(worker="db")
    shop.add("db", of_db)
    shop.add("worker", of_worker)
    shop.frozen = {"worker"}
    cause(shop)
    assert shop.untouched() == ["db"]
    assert not moves_are_done(shop.tables, "n1")
    shop.frozen = set()
    assert shop.untouched() == []
    assert (shop.place("db"), shop.place("worker")) == ("n2", "n2")


@pytest.mark.parametrize("more", [{"plain": "data"}, {"mode": ServiceMode(global_=Global())}])
def test_drain_stops_a_database_that_cannot_move_after_its_worker(more):
    shop = Shop(worker="db")
    shop.add("db", placement=ON_N1, **more)
    shop.add("worker")
    shop.frozen = {"worker"}
    shop.drain()
    assert shop.untouched() == ["db"]
    shop.frozen = set()
    assert shop.untouched() == []


def test_chain_stops_in_order_although_the_first_stop_takes_long():
    shop = Shop(worker="api", api="db")
    shop.add("db")
    shop.add("api")
    shop.add("worker", stop_grace_period=600 * SECOND)
    shop.frozen = {"worker", "api"}
    shop.drain()
    assert shop.untouched(590) == ["api", "db"]
    shop.frozen = {"api"}
    assert shop.untouched() == ["db"]


@pytest.mark.parametrize("update", [None, START_FIRST])
def test_dependent_that_hangs_holds_up_its_database_only_for_a_while(update):
    shop = Shop(worker="db")
    shop.add("db", "data")
    shop.add("worker", update=update)
    shop.frozen = {"worker"}
    shop.drain()
    assert "db" in shop.untouched(PATIENCE.seconds - 5)
    assert "db" not in shop.untouched(30)


def test_machine_that_shuts_down_leaves_the_database_time_to_move():
    shop = Shop(web="db")
    shop.add("db", "data")
    shop.add("web", update=START_FIRST)
    shop.frozen = {"web"}
    shop.shut_down()
    assert shop.untouched(PATIENCE_AT_SHUTDOWN.seconds - 5) == ["db", "web"]
    assert shop.untouched(10) == ["web"]
    assert (shop.place("db"), shop.stage) == ("n2", Stage.MOVING)


@CAUSES
def test_dependent_that_stays_holds_up_nothing(cause):
    shop = Shop(web="db")
    shop.add("db", "data")
    shop.add("web", update=START_FIRST, placement=ON_N1)
    cause(shop)
    assert shop.untouched() == ["web"]


def test_service_that_also_serves_on_another_node_does_not_wait():
    shop = Shop(worker="api")
    shop.add("api", mode=ServiceMode(global_=Global()))
    shop.add("worker")
    shop.frozen = {"worker"}
    shop.drain()
    assert shop.untouched() == []


def test_services_that_depend_on_each_other_stop_together():
    shop = Shop(a="b", b="a")
    shop.add("a")
    shop.add("b")
    shop.frozen = {"a", "b"}
    shop.drain()
    assert shop.untouched() == []


def test_tasks_that_stay_on_a_machine_leave_rotation_in_order():
    shop = Shop(web="db")
    shop.add("db", plain="data", ports=published(5432))
    shop.add("web", plain="uploads", ports=published(8080))
    shop.frozen = {"web", "db"}
    shop.shut_down()
    assert (shop.untouched(), shop.stage) == (["db"], Stage.STOPPING)
    shop.frozen = {"db"}
    assert (shop.untouched(), shop.stage) == ([], Stage.STOPPING)


def test_database_is_left_to_the_agent_if_its_dependent_is():
    shop = Shop(worker="db")
    shop.add("db", plain="data", ports=published(5432))
    shop.add("worker", plain="results")
    shop.shut_down()
    assert (shop.untouched(), shop.stage) == (["db", "worker"], Stage.RELEASED)


def test_owner_has_the_dependencies_of_its_sidecar_and_does_not_wait_for_it():
    pairs = Pairs()
    pairs.owner()
    pairs.sidecar()
    for service in tuple(pairs.tables.services()):
        labels = {**service.spec.labels, APP_LABEL: "shop"}
        pairs.put(replace(service, spec=replace(service.spec, labels=labels)))
    pairs.put(version(client="vpn db"))
    assert stop_order(pairs.tables, "shop") == {"client": ("db",), "vpn": ("db",)}


def test_assignment_has_the_indirect_dependencies_and_follows_their_change():
    shop, rules = Shop(worker="api", api="db"), TaskRules()
    shop.add("worker")
    (task,) = shop.tasks("worker")
    assert task.status.state is TaskState.RUNNING
    plain = AssignedTask(id=task.id, service_id=task.service_id, service_name="worker", name="")

    def sent() -> tuple[str, ...]:
        assignments = rules.added_to(shop.tables, Assignments(tasks={task.id: plain}))
        return assignments.tasks[task.id].stops_before

    assert sent() == ("api", "db")
    changed = version(worker="db")
    event = Event(before=shop.tables.put(changed), after=changed)
    assert rules.note([event], shop.tables) == ["n1"]
    assert sent() == ("db",)


def test_drain_stops_an_app_with_two_databases_and_two_levels_of_workers_in_order():
    shop = Shop(django="postgres redis beat", beat="postgres redis", slow="beat", fast="beat")
    names = ["beat", "django", "fast", "postgres", "redis", "slow"]
    for name in names:
        shop.add(name)
    shop.frozen = set(names)
    shop.drain()
    assert shop.untouched() == ["beat", "postgres", "redis"]
    shop.frozen -= {"django", "fast"}
    assert shop.untouched() == ["beat", "postgres", "redis"]
    shop.frozen -= {"slow"}
    assert shop.untouched() == ["postgres", "redis"]
    shop.frozen -= {"beat"}
    assert shop.untouched() == []
