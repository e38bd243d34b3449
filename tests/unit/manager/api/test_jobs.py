"""API tests for jobs: defaults, iterations, task counts and slot numbers."""

from pathlib import Path
from typing import Any

import msgspec
import pytest

from shoal.model.objects import Service, TaskStatus
from shoal.model.states import TaskState
from tests.unit.manager.api.engine.test_services import body, created
from tests.unit.manager.api.manager_api import ME, WORKER, Client, Manager, manager_api
from tests.unit.manager.api.test_cluster import task_of


async def job(manager: Manager, client: Client, **mode: Any) -> Service:
    """Return a job as the manager stores it."""
    identity = await created(client, body("job", Mode=mode))
    found = next(s for s in manager.memory.services() if s.id == identity)
    assert found.job_status is not None
    return found


async def update(client: Client, **changes: Any) -> int:
    shown = await client.get("/services/job")
    path = f"/services/job/update?version={shown['Version']['Index']}"
    return (await client.ask("POST", path, {**shown["Spec"], **changes}))[0]


async def place(manager: Manager, service: Service, slot: int, state: TaskState) -> None:
    task = task_of(service, slot, ME if slot else WORKER)
    assert service.job_status is not None
    await manager.create(
        msgspec.structs.replace(
            task,
            desired_state=TaskState.COMPLETE,
            job_iteration=service.job_status.iteration,
            status=TaskStatus(state=state, timestamp=task.created_at),
        )
    )


@pytest.mark.parametrize(
    ("given", "kept"),
    [
        ({}, {"MaxConcurrent": 1, "TotalCompletions": 1}),
        ({"MaxConcurrent": 3}, {"MaxConcurrent": 3, "TotalCompletions": 3}),
        ({"TotalCompletions": 5}, {"MaxConcurrent": 1, "TotalCompletions": 5}),
    ],
)
async def test_replicated_job_gets_default_concurrency_and_completions(
    tmp_path: Path, given: dict[str, int], kept: dict[str, int]
) -> None:
    async with manager_api(tmp_path) as (manager, client):
        await job(manager, client, ReplicatedJob=given)
        shown = await client.get("/services/job?insertDefaults=true")
        assert shown["Spec"]["Mode"] == {"ReplicatedJob": kept}
        assert shown["JobStatus"]["JobIteration"] == {"Index": 0}
        assert "UpdateConfig" not in shown["Spec"]


async def test_job_update_starts_new_iteration(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (manager, client):
        first = await job(manager, client, GlobalJob={})
        template = {"ContainerSpec": {"Image": "busybox"}, "ForceUpdate": 1}
        assert await update(client, TaskTemplate=template) == 200
        shown = await client.get("/services/job")
        assert shown["JobStatus"]["JobIteration"] == {"Index": 1}
        assert first.job_status is not None
        assert first.job_status.last_execution is not None
        assert shown["JobStatus"]["LastExecution"] > first.job_status.last_execution.isoformat()
        assert await update(client, Mode={"Replicated": {}}) == 501


async def test_no_op_update_reruns_job(tmp_path: Path) -> None:
    """`docker stack deploy` sends such an update for an existing stack."""
    async with manager_api(tmp_path) as (_, client):
        await created(client, body("job", Mode={"ReplicatedJob": {}}))
        assert await update(client, Labels={"a": "b"}) == 200
        shown = await client.get("/services/job")
        again = f"/services/job/update?version={shown['Version']['Index']}"
        assert (await client.ask("POST", again, shown["Spec"]))[0] == 200
        status, refusal = await client.ask("POST", again, shown["Spec"])
        assert (status, refusal["message"].endswith("update out of sequence")) == (500, True)
        now = await client.get("/services/job")
        assert now["JobStatus"]["JobIteration"] == {"Index": 2}
        assert now["PreviousSpec"] == shown["PreviousSpec"]


async def test_cron_job_is_not_run_by_update(tmp_path: Path) -> None:
    labels = {"shoal.job.schedule": "0 3 * * *"}
    async with manager_api(tmp_path) as (_, client):
        await created(client, body("job", Labels=labels, Mode={"ReplicatedJob": {}}))
        assert await update(client) == 200
        shown = await client.get("/services/job")
        assert shown["JobStatus"]["JobIteration"] == {"Index": 0}


async def test_status_counts_latest_iteration_and_slots_start_at_zero(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (manager, client):
        service = await job(
            manager, client, ReplicatedJob={"MaxConcurrent": 2, "TotalCompletions": 3}
        )
        await place(manager, service, 1, TaskState.COMPLETE)
        await place(manager, service, 2, TaskState.COMPLETE)
        await place(manager, service, 3, TaskState.RUNNING)
        (shown,) = await client.get("/services?status=true")
        counts = {"RunningTasks": 1, "DesiredTasks": 2, "CompletedTasks": 2}
        assert shown["ServiceStatus"] == counts
        tasks = await client.get("/tasks")
        assert sorted(task.get("Slot", 0) for task in tasks) == [0, 1, 2]
        assert {task["JobIteration"]["Index"] for task in tasks} == {0}
        assert await update(client, Labels={"a": "b"}) == 200
        (shown,) = await client.get("/services?status=true")
        counts = {"RunningTasks": 0, "DesiredTasks": 2, "CompletedTasks": 0}
        assert shown["ServiceStatus"] == counts
