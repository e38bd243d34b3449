"""A start that never became healthy gives the next one more time."""

from msgspec.structs import replace

from agent.engine.tasks.slow_starts import SlowStarts
from shoal.model.assignment import AssignedTask
from shoal.model.ids import ServiceID, TaskID
from shoal.model.spec.task import ContainerSpec


def task(task_id: str, image: str = "db:1") -> AssignedTask:
    return AssignedTask(
        id=TaskID(task_id),
        service_id=ServiceID("db"),
        service_name="db",
        name=f"db.1.{task_id}",
        slot=1,
        container=ContainerSpec(image=image, env=(f"TASK={task_id}",)),
    )


def test_allowed_start_time_doubles_until_a_start_succeeds() -> None:
    starts = SlowStarts()
    assert starts.allowed_seconds(task("first")) == 0
    starts.failed(task("first"), 10)
    assert starts.allowed_seconds(task("second")) == 20
    starts.failed(task("second"), 21)
    assert starts.allowed_seconds(task("third")) == 42
    starts.forget(task("third"))
    assert starts.allowed_seconds(task("fourth")) == 0


def test_an_update_and_another_slot_get_no_extra_time() -> None:
    starts = SlowStarts()
    starts.failed(task("first"), 10)
    assert starts.allowed_seconds(task("second", "db:2")) == 0
    assert starts.allowed_seconds(replace(task("second"), slot=2)) == 0
