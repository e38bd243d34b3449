"""A slot with an old and a new task, in all states and under all interruptions.

In the end the slot has its service's spec, a task that was already correct was never touched,
and a serving task was stopped only after another took over.
"""

from collections.abc import Callable
from typing import Any, override

import pytest
from msgspec.structs import replace

from shoal.model.ids import NodeID, TaskID
from shoal.model.objects import Service, Task, UpdatedSlot, UpdateProgress, UpdateStatus
from shoal.model.shoal_labels import UPDATE_DEADLINE
from shoal.model.spec.node import NodeSpec
from shoal.model.spec.service import Replicated, ServiceMode, ServiceSpec, UpdateConfig
from shoal.model.spec.task import Placement, RestartPolicy
from shoal.model.states import NodeState, TaskState, UpdateState
from tests.builders import (
    SECOND,
    START,
    make_cluster,
    make_node,
    make_service,
    make_spec,
    make_task,
)
from tests.properties.world import World, never

START_FIRST = UpdateConfig(parallelism=1, order="start-first", monitor=SECOND)
GOOD, THIRD, STUCK, SICK = "app:1", "app:3", "stuck", "sick"
NOWHERE = Placement(constraints=("node.labels.typo==x",))
OLD = ("running", "pending", "failed")
NEW = ("pending", "starting", "unhealthy", "running")


def spec_of(image: str, placement: Placement | None = None) -> ServiceSpec:
    return make_spec(
        image=image,
        placement=placement,
        restart=RestartPolicy(condition="any", delay=2 * SECOND, max_attempts=2),
        update=START_FIRST,
        rollback=START_FIRST,
        labels={UPDATE_DEADLINE: "60s"},
    )


NEW_SPECS = {
    "pending": spec_of("app:2", NOWHERE),
    "starting": spec_of(STUCK),
    "unhealthy": spec_of(SICK),
    "running": spec_of("app:2"),
}


class Hosts(World):
    """Containers of `STUCK` never become healthy; those of `SICK` fail."""

    def __init__(self) -> None:
        super().__init__(lambda task: image_of(task) == SICK)

    @override
    def obey(self, only: Callable[[Task], bool] = lambda _: True) -> int:
        return super().obey(
            lambda task: (
                only(task)
                and not (
                    task.wanted
                    and image_of(task) == STUCK
                    and task.status.state is TaskState.STARTING
                )
            )
        )


def image_of(task: Task) -> str:
    container = task.spec.container_spec
    return container.image if container is not None else ""


class Slot:
    """One slot in the middle of a start-first update from version 1 to version 2."""

    def __init__(self, old: str, new: str, action: str = "pause") -> None:
        self.world = world = Hosts()
        config = replace(START_FIRST, failure_action=action)
        before = spec_of(GOOD)
        service = make_service(spec=before)
        world.put(make_cluster())
        for name in ("n1", "n2", "n3"):
            world.put(make_node(name, subnet=f"10.128.{name[1]}.0/24"))
        world.put(service)
        states = {
            "running": TaskState.RUNNING,
            "pending": TaskState.PENDING,
            "failed": TaskState.FAILED,
            "starting": TaskState.STARTING,
            "unhealthy": TaskState.STARTING,
        }
        first = make_task("old", service, state=states[old], node=place(old, "n1"))
        changed = replace(
            service,
            spec=replace(NEW_SPECS[new], update_config=config),
            spec_version=2,
            previous_spec=before,
            previous_spec_version=1,
            update_status=UpdateStatus(state=UpdateState.UPDATING, started_at=START),
            update=UpdateProgress(
                spec_version=2,
                total=1,
                slots=(UpdatedSlot(task=TaskID("new"), begun_at=START),),
            ),
        )
        second = make_task(
            "new",
            changed,
            state=states[new],
            node=place(new, "n2"),
            created=1,
            replaces=TaskID("old"),
        )
        for thing in (first, changed, second):
            world.put(thing)

    @property
    def service(self) -> Service:
        found = self.world.tables.service(make_service().id)
        assert found is not None
        return found

    @property
    def status(self) -> UpdateStatus:
        found = self.service.update_status
        assert found is not None
        return found

    def fail(self, name: str) -> None:
        task = self.world.tables.task(TaskID(name))
        assert task is not None
        self.world.report(task, TaskState.FAILED)

    def ask(self, spec: ServiceSpec, status: UpdateStatus | None = None) -> None:
        """Write a new spec as `manager.cluster_objects` would."""
        service = self.service
        self.world.put(
            replace(
                service,
                spec=spec,
                spec_version=service.spec_version + 1,
                previous_spec=service.spec,
                previous_spec_version=service.spec_version,
                update_status=status,
            )
        )

    def lose(self, name: str) -> None:
        self._change(name, state=NodeState.DOWN, session=None, down_since=START)

    def drain(self, name: str) -> None:
        self._change(name, spec=NodeSpec(availability="drain"))

    def _change(self, name: str, **fields: Any) -> None:
        node = self.world.tables.node(NodeID(name))
        assert node is not None
        self.world.put(replace(node, **fields))

    def rest(self, *, serves: bool) -> None:
        """Run until settled; with `serves`, a task must be running at all times."""
        for _ in range(12):
            self.world.decide()
            never(self.world.tables)
            assert not serves or self.world.running("s1"), self.world.story()
            self.world.obey()
        self.world.settle()
        assert not serves or self.world.running("s1"), self.world.story()

    def wanted(self) -> list[Task]:
        return [task for task in self.world.tables.tasks() if task.wanted]

    def one(self) -> Task:
        """Return the only task that is still desired."""
        found = self.wanted()
        assert len(found) == 1, self.world.story()
        return found[0]


def place(state: str, node: str) -> str | None:
    return None if state == "pending" else node


def roll_back(slot: Slot) -> None:
    previous = slot.service.previous_spec
    assert previous is not None
    status = UpdateStatus(state=UpdateState.ROLLBACK_STARTED, started_at=START)
    slot.ask(previous, status)


every_pair = pytest.mark.parametrize(("old", "new"), [(o, n) for o in OLD for n in NEW])


@every_pair
@pytest.mark.parametrize("paused", [False, True])
def test_the_new_task_takes_over_once_it_runs(old: str, new: str, *, paused: bool) -> None:
    slot = Slot(old, new)
    if paused:
        status = replace(slot.status, state=UpdateState.PAUSED)
        slot.world.put(replace(slot.service, update_status=status))
    slot.rest(serves="running" in (old, new))
    if new == "running":
        assert slot.one().id == "new"
        return
    serving = slot.world.running("s1")
    assert [task.id for task in serving] == (["old"] if old == "running" else [])
    assert slot.status.state is UpdateState.PAUSED


@every_pair
@pytest.mark.parametrize("how", ["by hand", "by itself", "while paused"])
def test_rollback_keeps_an_old_task_that_is_still_running(old: str, new: str, how: str) -> None:
    slot = Slot(old, new, "rollback" if how == "by itself" else "pause")
    if how == "while paused":
        slot.rest(serves="running" in (old, new))
    if how != "by itself":
        roll_back(slot)
    elif new == "running":
        slot.fail("new")
    slot.rest(serves="running" in (old, new) and how != "by itself")
    left = slot.one()
    assert image_of(left) == GOOD
    assert left.status.state is TaskState.RUNNING
    if old == "running" and new != "running":
        assert left.id == "old", "it was right all the while"
    assert slot.status.state is UpdateState.ROLLBACK_COMPLETED


@every_pair
def test_third_spec_replaces_both_tasks(old: str, new: str) -> None:
    slot = Slot(old, new)
    slot.ask(spec_of(THIRD))
    slot.world.decide()
    assert not [
        t for t in slot.wanted() if image_of(t) not in (THIRD, GOOD) and new != "running"
    ]
    slot.rest(serves="running" in (old, new))
    assert image_of(slot.one()) == THIRD
    assert slot.status.state is UpdateState.COMPLETED


@every_pair
def test_change_to_stop_first_stops_the_old_task_once_its_successor_has_a_node(
    old: str, new: str
) -> None:
    slot = Slot(old, new)
    slot.ask(replace(slot.service.spec, update_config=replace(START_FIRST, order="stop-first")))
    is_kept = (old, new) == ("running", "pending")
    slot.rest(serves=new == "running" or is_kept)
    assert any(image_of(task) == GOOD for task in slot.wanted()) is is_kept
    if new == "running":
        assert slot.one().id == "new"


@every_pair
def test_scaling_during_an_update_removes_or_keeps_the_slot(old: str, new: str) -> None:
    for replicas in (0, 2):
        slot = Slot(old, new)
        mode = ServiceMode(replicated=Replicated(replicas=replicas))
        slot.ask(replace(slot.service.spec, mode=mode))
        slot.rest(serves=replicas > 0 and "running" in (old, new))
        first = [task for task in slot.wanted() if task.slot == 1]
        over = new == "unhealthy" and old != "running"  # its restart attempts are used up
        assert bool(first) is (replicas > 0 and not over)
        if replicas and new == "running":
            assert [task.id for task in first] == ["new"]


@every_pair
@pytest.mark.parametrize("node", ["n1", "n2"])
@pytest.mark.parametrize("back", [False, True])
@pytest.mark.parametrize("lost", [False, True])
def test_slot_recovers_when_a_node_is_lost_or_drained(
    old: str, new: str, node: str, *, back: bool, lost: bool
) -> None:
    """With and without a simultaneous rollback."""
    slot = Slot(old, new)
    if back:
        roll_back(slot)
    if lost:
        slot.lose(node)
    else:
        slot.drain(node)
    slot.rest(serves="running" in (old, new) and not lost)
    if back or new == "running":
        left = slot.one()
        assert left.status.state is TaskState.RUNNING
        assert left.node_id != node
        assert image_of(left) == (GOOD if back else "app:2")
    elif old == "running" and not lost:
        assert slot.world.running("s1"), "what serves does so until another can"
    if back and old == "running" and node == "n2" and new != "running":
        assert slot.one().id == "old"
