"""A rolling update, for tests that follow it step by step."""

from collections.abc import Callable

from msgspec.structs import replace

from manager.orchestration.services import rolling_update
from manager.state.slot_marks import kept_predecessor
from shoal.model.changes import Decision
from shoal.model.ids import ServiceID
from shoal.model.objects import (
    Service,
    Task,
)
from shoal.model.spec.service import (
    ServiceSpec,
    UpdateConfig,
)
from shoal.model.states import TaskState as S
from shoal.model.states import UpdateState
from tests.builders import (
    SECOND,
    Ids,
    at,
    created,
    make_node,
    make_service,
    make_spec,
    make_task,
    settle,
    tables,
)


def config(
    parallelism: int = 1, delay: float = 0, monitor: float = 5, **more: object
) -> UpdateConfig:
    return UpdateConfig(
        parallelism=parallelism,
        delay=int(delay * SECOND),
        monitor=int(monitor * SECOND),
        **more,  # type: ignore[arg-type]
    )


class Rollout:
    """A service with three replicas that is updated to another image."""

    def __init__(
        self,
        config_: UpdateConfig | None = None,
        rollback: UpdateConfig | None = None,
        replicas: int = 3,
        change: Callable[[ServiceSpec], ServiceSpec] | None = None,
        **more: object,
    ) -> None:
        spec = make_spec(replicas=replicas, update=config_, rollback=rollback, **more)  # type: ignore[arg-type]
        old = make_service("s1", spec)
        new_spec = change(spec) if change is not None else with_image(spec, "app:2")
        self.ids = Ids()
        self.view = tables(
            *(make_node(f"n{n}") for n in (1, 2, 3)),
            *(make_task(f"old{n}", old, slot=n, node=f"n{n}") for n in range(1, replicas + 1)),
            replace(
                old,
                spec=new_spec,
                spec_version=2,
                previous_spec=spec,
                previous_spec_version=1,
            ),
        )

    @property
    def service(self) -> Service:
        found = self.view.service(ServiceID("s1"))
        assert found is not None
        return found

    def state(self) -> UpdateState | None:
        status = self.service.update_status
        return status.state if status is not None else None

    def decide(self, now: float) -> Decision:
        return rolling_update.decide(self.view, "s1", at(now), self.ids)

    def step(self, now: float) -> list[int]:
        """Apply one decision. Return the slots that it started to update."""
        decision = self.decide(now)
        settle(self.view, decision)
        return [task.slot for task in created(decision)]

    def new(self, slot: int) -> Task:
        """Return the newest task of a slot."""
        tasks = [t for t in self.view.tasks_of_service(ServiceID("s1")) if t.slot == slot]
        return max(tasks, key=lambda task: (task.spec_version, task.created_at, task.id))

    def report(self, slot: int, state: S, now: float) -> None:
        """Report the state of a slot's newest task. Before it starts, a kept task stops."""
        task = self.new(slot)
        if state in (S.RUNNING, S.FAILED) and (old := kept_predecessor(self.view, task)):
            self.view.put(replace(old, desired_state=S.SHUTDOWN))
        status = replace(task.status, state=state, timestamp=at(now))
        self.view.put(replace(task, status=status))

    def wanted(self, slot: int) -> list[int]:
        """Return the spec versions of a slot's wanted tasks."""
        tasks = self.view.tasks_of_service(ServiceID("s1"))
        return sorted(t.spec_version for t in tasks if t.slot == slot and t.wanted)

    def run(self, now: float, *slots: int) -> None:
        for slot in slots:
            self.report(slot, S.RUNNING, now)


def with_image(spec: ServiceSpec, image: str) -> ServiceSpec:
    container = spec.task_template.container_spec
    assert container is not None
    template = replace(spec.task_template, container_spec=replace(container, image=image))
    return replace(spec, task_template=template)


def failed_at(rollout: Rollout, slot: int, now: float) -> None:
    rollout.report(slot, S.FAILED, now)
    rollout.step(now)
