"""A stop-first update stops no task before the new one's node has the image."""

from collections.abc import Mapping
from datetime import timedelta
from typing import Any

import pytest
from msgspec.structs import replace

from shoal.model.ids import ServiceID
from shoal.model.objects import Service, Task
from shoal.model.spec.service import Global, PortConfig, ServiceMode, UpdateConfig
from shoal.model.spec.task import Mount, Placement, RestartPolicy
from shoal.model.states import TaskState, UpdateState
from tests.builders import (
    GIB,
    SECOND,
    make_cluster,
    make_node,
    make_resources,
    make_service,
    make_spec,
)
from tests.properties.world import World, never
from tests.unit.manager.orchestration.replication.cluster import Cluster
from tests.unit.manager.orchestration.rollouts import with_image

HOST_PORT = PortConfig(target_port=80, published_port=80, protocol="tcp", publish_mode="host")
SERVICES = {
    "plain": {},
    "volume": {"mounts": (Mount(type="volume", source="data", target="/data"),)},
    "global": {"mode": ServiceMode(global_=Global())},
    "host port": {"mode": ServiceMode(global_=Global()), "ports": (HOST_PORT,)},
    "all memory": {"reserve": make_resources(1, 7 * GIB)},
}
each_service = pytest.mark.parametrize("more", SERVICES.values(), ids=SERVICES)


class Updating:
    """A service whose image has just changed. No node can pull that until `has_image`."""

    def __init__(
        self,
        nodes: int = 1,
        action: str = "pause",
        changes: Mapping[str, Any] = {},
        **more: Any,
    ) -> None:
        self.world = world = World()
        self.has_image = self.pull_fails = False
        world.put(make_cluster())
        for number in range(1, nodes + 1):
            self.add_node(number)
        more.setdefault("update", UpdateConfig(parallelism=1, failure_action=action))
        spec = make_spec(restart=RestartPolicy(delay=5 * SECOND), **more)
        world.put(make_service("s1", spec))
        world.settle()
        self.old = world.running("s1")
        assert self.old
        new = make_spec(restart=RestartPolicy(delay=5 * SECOND), **{**more, **changes})
        changed = {"spec": with_image(new, "app:2"), "spec_version": 2}
        world.put(replace(self.service, previous_spec=spec, previous_spec_version=1, **changed))

    def add_node(self, number: int) -> None:
        name = f"n{number}"
        node = make_node(name, subnet=f"10.128.{number}.0/24", labels={"name": name})
        self.world.put(node)

    @property
    def service(self) -> Service:
        service = self.world.tables.service(ServiceID("s1"))
        assert service is not None
        return service

    @property
    def state(self) -> UpdateState | None:
        return self.service.update_status.state if self.service.update_status else None

    def new_tasks(self) -> list[Task]:
        return [task for task in self.world.tables.tasks() if task.spec_version == 2]

    def run(self, seconds: int) -> None:
        for _ in range(seconds):
            self.world.decide()
            self.world.obey(lambda task: not self._lacks_image(task))
            for task in filter(self._lacks_image, self.new_tasks()) if self.pull_fails else ():
                self.world.report(task, TaskState.REJECTED)
            never(self.world.tables)
            started = [
                t for t in self.world.tables.tasks() if t.status.state is TaskState.RUNNING
            ]
            assert len({(t.slot, t.slot or t.node_id) for t in started}) == len(started)
            self.world.wait(1)

    def _lacks_image(self, task: Task) -> bool:
        pulls = task.spec_version == 2 and task.wanted
        return pulls and task.status.state is TaskState.ASSIGNED and not self.has_image


@each_service
def test_old_task_runs_until_pull_has_finished(more: dict[str, Any]) -> None:
    update = Updating(**more)
    update.run(20)
    assert update.world.running("s1") == update.old
    assert [task.status.state for task in update.new_tasks()] == [TaskState.ASSIGNED]
    update.has_image = True
    update.run(20)
    assert update.world.running("s1") == update.new_tasks()
    assert update.state is UpdateState.COMPLETED


@each_service
@pytest.mark.parametrize(
    ("action", "state"),
    [
        ("pause", UpdateState.PAUSED),
        ("rollback", UpdateState.ROLLBACK_COMPLETED),
        ("continue", UpdateState.COMPLETED),
    ],
)
def test_failed_pull_fails_update_and_keeps_old_task(
    more: dict[str, Any], action: str, state: UpdateState
) -> None:
    update = Updating(action=action, **more)
    update.pull_fails = True
    update.run(30)
    assert (update.state, update.world.running("s1")) == (state, update.old)


def test_failed_pull_is_retried_after_restart_delay_until_it_succeeds() -> None:
    update = Updating()
    update.pull_fails = True
    update.run(20)
    times = sorted(task.created_at for task in update.new_tasks())
    assert len(times) > 2
    assert times[-1] - times[-2] >= timedelta(seconds=5)
    update.has_image = True
    update.run(20)
    assert [task.spec_version for task in update.world.running("s1")] == [2]


def test_hung_pull_misses_deadline_and_keeps_old_task() -> None:
    update = Updating(action="rollback")
    update.run(3)
    update.world.wait(600)
    update.run(10)
    assert update.state is UpdateState.ROLLBACK_COMPLETED
    assert update.world.running("s1") == update.old


def test_old_task_gets_its_grace_period_after_a_long_pull() -> None:
    update = Updating()
    update.run(3)
    update.world.wait(200)
    update.world.report(update.new_tasks()[0], TaskState.READY)
    for _ in range(3):
        update.world.decide()
        update.world.wait(10)
    assert update.world.running("s1") == []
    assert update.new_tasks()[0].desired_state is TaskState.READY


def test_replicas_stay_spread_when_all_are_updated_together() -> None:
    update = Updating(nodes=3, replicas=6, update=UpdateConfig(parallelism=0))
    update.has_image = True
    update.run(20)
    nodes = sorted(task.node_id for task in update.world.running("s1", version=2))
    assert nodes == ["n1", "n1", "n2", "n2", "n3", "n3"]


def test_new_task_starts_if_old_one_exits_during_pull() -> None:
    update = Updating()
    update.run(5)
    update.world.report(update.old[0], TaskState.FAILED)
    update.run(5)
    update.has_image = True
    update.run(10)
    assert update.world.running("s1") == update.new_tasks()


def on(node: str) -> dict[str, Any]:
    return {"placement": Placement(constraints=(f"node.labels.name=={node}",))}


@pytest.mark.parametrize(
    ("more", "changes"),
    [
        ({}, on("n9")),
        ({}, {"reserve": make_resources(1, 900 * GIB)}),
        (SERVICES["global"], {"reserve": make_resources(1, 900 * GIB)}),
        (SERVICES["volume"] | on("n1"), on("n2")),
    ],
    ids=["constraint", "memory", "global", "volume on another node"],
)
def test_old_task_keeps_running_if_its_stop_would_give_the_new_one_no_node(
    more: dict[str, Any], changes: dict[str, Any]
) -> None:
    update = Updating(nodes=2, action="rollback", changes=changes, **more)
    update.has_image = True
    update.run(5)
    assert [task.status.state for task in update.new_tasks()] == [TaskState.PENDING]
    update.world.wait(600)
    update.run(10)
    assert update.state is UpdateState.ROLLBACK_COMPLETED
    assert update.world.running("s1") == update.old


def test_old_task_runs_during_pull_on_a_node_that_joins_later() -> None:
    update = Updating(changes=on("n2"))
    update.run(5)
    update.add_node(2)
    update.run(5)
    assert update.world.running("s1") == update.old
    update.has_image = True
    update.run(10)
    assert [task.node_id for task in update.world.running("s1")] == ["n2"]


def test_replicas_that_fill_their_node_all_run_during_pull() -> None:
    all_at_once = UpdateConfig(parallelism=0)
    update = Updating(replicas=2, reserve=make_resources(1, 3 * GIB), update=all_at_once)
    update.run(10)
    assert update.world.running("s1") == update.old
    update.has_image = True
    update.run(20)
    assert len(update.world.running("s1", version=2)) == 2


def test_two_services_can_swap_their_ports() -> None:
    other_port = replace(HOST_PORT, published_port=81)
    update = Updating(ports=(HOST_PORT,))
    world, update.has_image = update.world, True
    world.put(make_service("s2", make_spec(name="other", ports=(other_port,))))
    world.settle()
    for identity, port in (("s1", other_port), ("s2", HOST_PORT)):
        service = world.tables.service(ServiceID(identity))
        spec = make_spec(name=service.spec.name, ports=(port,))
        world.put(replace(service, spec=spec, spec_version=3))
        world.settle(until=timedelta(seconds=10))
    assert world.running("s1", version=3)
    assert world.running("s2", version=3)


def test_old_task_on_a_paused_node_is_not_stopped_for_the_port_of_another_service() -> None:
    update = Updating(ports=(HOST_PORT,))
    world, update.has_image = update.world, True
    paused = world.tables.node("n1")
    world.put(replace(paused, spec=replace(paused.spec, availability="pause")))
    update.add_node(2)
    world.put(replace(update.service, spec=update.service.previous_spec))
    world.put(make_service("s2", make_spec(name="other", ports=(HOST_PORT,))))
    world.settle()
    assert world.running("s2")
    for identity, more in (("s2", {"reserve": make_resources(1, 999 * GIB)}), ("s1", {})):
        service = world.tables.service(ServiceID(identity))
        spec = make_spec(name=service.spec.name, image="app:3", ports=(HOST_PORT,), **more)
        world.put(replace(service, spec=spec, spec_version=3))
        world.settle(until=timedelta(seconds=10))
    assert world.running("s1") == update.old


def test_old_task_stops_so_that_its_replicated_volume_can_move() -> None:
    cluster = Cluster(nodes=2)
    cluster.deploy()
    other = cluster.record().secondary
    cluster.deploy(placement=Placement(constraints=(f"node.labels.is=={other}",)))
    service = cluster.tables.service_named("db")
    assert [task.node_id for task in cluster.running(service.id)] == [other]


def test_old_task_keeps_running_while_its_replicated_volume_stays_on_a_paused_node() -> None:
    def change(name: str, number: int) -> None:
        service, port = (
            cluster.tables.service_named(name),
            replace(HOST_PORT, published_port=number),
        )
        endpoint = make_spec(ports=(port,)).endpoint_spec
        spec = replace(with_image(service.spec, "app:2"), endpoint_spec=endpoint)
        cluster.put(replace(service, spec=spec, spec_version=service.spec_version + 1))

    cluster = Cluster(nodes=2)
    cluster.deploy(ports=(HOST_PORT,))
    other = Placement(constraints=(f"node.labels.is=={cluster.record().secondary}",))
    for name, number in (("web", 80), ("api", 81)):
        port = replace(HOST_PORT, published_port=number)
        cluster.deploy(name, volumes="", ports=(port,), placement=other)
    paused = cluster.tables.node(cluster.place())
    cluster.put(replace(paused, spec=replace(paused.spec, availability="pause")))
    cluster.run()
    for name, number in (("db", 80), ("web", 81), ("api", 82)):
        change(name, number)
    cluster.run(20)
    running = cluster.running(cluster.tables.service_named("db").id)
    assert [task.node_id for task in running] == [paused.id]


@pytest.mark.parametrize("order", [("api", "db"), ("db", "api")])
def test_old_task_is_not_stopped_for_a_port_that_a_stuck_update_keeps(order) -> None:
    def deploy(name: str, number: int, **more) -> None:
        port = replace(HOST_PORT, published_port=number)
        cluster.deploy(name, volumes="", ports=(port,), **more)

    cluster = Cluster(nodes=1)
    deploy("api", 82)
    deploy("db", 80)
    api = cluster.tables.service_named("api").id
    old = [task.id for task in cluster.running(api)]
    nowhere = Placement(constraints=("node.labels.is==typo",))
    for name in order:
        deploy(name, 80, placement=nowhere if name == "db" else None)
    cluster.run(3600)
    assert [task.id for task in cluster.running(api)] == old

    deploy("db", 82)
    cluster.run(20)
    (new,) = cluster.running(api)
    assert new.id not in old
    assert cluster.running(cluster.tables.service_named("db").id)


def test_old_task_is_not_stopped_for_a_port_that_another_update_takes_over() -> None:
    cluster = Cluster(nodes=1)
    cluster.deploy("api", volumes="", ports=(replace(HOST_PORT, published_port=82),))
    api = cluster.tables.service_named("api").id
    old = [task.id for task in cluster.running(api)]
    for name, image in (("db", "app:1"), ("api", "app:1"), ("db", "app:2")):
        cluster.deploy(name, volumes="", ports=(HOST_PORT,), image=image)
    cluster.run(3600)
    assert [task.id for task in cluster.running(api)] == old


def test_update_ends_once_another_service_leaves_room_on_the_paused_node() -> None:
    other_port = replace(HOST_PORT, published_port=82)
    cluster = Cluster(nodes=2)
    on_n1 = Placement(constraints=("node.labels.is==n1",))
    cluster.deploy("api", volumes="", ports=(other_port,), placement=on_n1)
    more = {"volumes": "", "replicas": 2, "update": UpdateConfig(parallelism=0)}
    cluster.deploy("web", ports=(HOST_PORT,), **more)
    paused = cluster.tables.node("n1")
    cluster.put(replace(paused, spec=replace(paused.spec, availability="pause")))
    cluster.deploy("web", ports=(other_port,), image="app:2", **more)
    cluster.run(10)
    assert cluster.tables.service_named("web").update is not None
    cluster.remove("api")
    cluster.run(10)
    assert cluster.tables.service_named("web").update_status.state == "completed"
