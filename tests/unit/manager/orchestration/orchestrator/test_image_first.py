"""A stop-first update stops no task before the new one's node has the image."""

from datetime import timedelta
from typing import Any

import pytest
from msgspec.structs import replace

from shoal.model.capabilities import OWN_CAPABILITIES
from shoal.model.ids import ServiceID
from shoal.model.objects import ManagerInfo, Service, Task
from shoal.model.spec.service import Global, PortConfig, ServiceMode, UpdateConfig
from shoal.model.spec.task import Mount, RestartPolicy
from shoal.model.states import NodeRole, TaskState, UpdateState
from tests.builders import (
    GIB,
    SECOND,
    make_cluster,
    make_node,
    make_resources,
    make_service,
    make_spec,
    with_plugins,
)
from tests.properties.world import World, never
from tests.unit.manager.orchestration.orchestrator.rollouts import with_image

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

    def __init__(self, nodes: int = 1, action: str = "pause", **more: Any) -> None:
        self.world = world = World()
        self.has_image = self.pull_fails = False
        world.put(make_cluster())
        for number in range(1, nodes + 1):
            node = make_node(f"n{number}", subnet=f"10.128.{number}.0/24")
            world.put(with_plugins(node, OWN_CAPABILITIES))
        more.setdefault("update", UpdateConfig(parallelism=1, failure_action=action))
        spec = make_spec(restart=RestartPolicy(delay=5 * SECOND), **more)
        world.put(make_service("s1", spec))
        world.settle()
        self.old = world.running("s1")
        assert self.old
        changed = {"spec": with_image(spec, "app:2"), "spec_version": 2}
        world.put(replace(self.service, previous_spec=spec, previous_spec_version=1, **changed))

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


def test_old_task_stops_at_once_while_a_manager_is_older() -> None:
    update = Updating()
    status = ManagerInfo(addr="10.0.0.9:2377")
    older = make_node("m1", role=NodeRole.MANAGER, availability="drain", manager=status)
    update.world.put(older)
    update.run(3)
    assert update.world.running("s1") == []
