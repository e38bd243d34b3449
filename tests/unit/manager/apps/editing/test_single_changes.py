"""Routes that change one service: pause, resume, rollback and single settings."""

from pathlib import Path
from typing import Any

import pytest

from manager.cluster_objects.credentials import registry_auth_of
from shoal.model.states import TaskState
from tests.unit.manager.api.control_loop import assigned, control_loop, report, until
from tests.unit.manager.api.manager_api import manager_api
from tests.unit.manager.apps.editing.test_edits import WEB, create


async def test_paused_rollout_replaces_no_tasks_until_resumed(
    tmp_path: Path,
) -> None:
    async with manager_api(tmp_path) as (manager, client), control_loop(manager):

        def new_tasks() -> list[Any]:
            return [task for task in manager.memory.tasks() if task.spec_version == 2]

        await create(client, Mode={"Replicated": {"Replicas": 2}})
        await assigned(manager, "web", 2)
        assert (await client.ask("POST", f"{WEB}/pause"))[0] == 409
        await client.ask("POST", f"{WEB}/restart")
        await until(manager, lambda: any(task.node_id for task in new_tasks()))
        assert (await client.ask("POST", f"{WEB}/pause"))[0] == 204
        await report(manager, new_tasks()[0], TaskState.RUNNING)
        await create(client, "later")
        await assigned(manager, "later", 1)  # the control loop has seen the report
        assert len(new_tasks()) == 1
        await client.ask("POST", f"{WEB}/resume")
        await until(manager, lambda: len(new_tasks()) == 2)
        assert [(await client.ask("POST", f"{WEB}/rollback"))[0] for _ in "12"] == [204, 409]


async def test_credentials_apply_to_named_services_until_registry_changes(
    tmp_path: Path,
) -> None:
    async with manager_api(tmp_path) as (manager, client):
        for name in ("web", "api", "db"):
            await create(client, name)
        await client.ask("POST", f"{WEB}/change?also=api", {"Username": "a", "Password": "b"})
        await client.ask("POST", f"{WEB}/change", {"Image": "registry.example/app"})
        services = manager.memory.services()
        assert [s.spec.name for s in services if registry_auth_of(manager.sealer, s)] == ["api"]


@pytest.mark.parametrize(
    ("body", "said"),
    [
        ({}, "nothing to change"),
        ({"Replicas": -1}, "Replicas"),
        ({"Image": "Not An Image"}, "invalid reference"),
        ({"Username": "a"}, "both Username and Password"),
        ({"ReserveMemory": "much"}, "such as 512M"),
        ({"ReserveCpu": "nan"}, "such as 0.5"),
        ({"ReserveCpu": "1e30"}, "CPU"),
        ({"LimitMemory": "999999999P"}, "Memory"),
        ({"Port": 1, "NewPort": "2"}, "a port that service web publishes"),
    ],
)
async def test_invalid_change_is_rejected(tmp_path: Path, body: Any, said: str) -> None:
    async with manager_api(tmp_path) as (_, client):
        await create(client)
        status, answer = await client.ask("POST", f"{WEB}/change", body)
    assert status == 400
    assert said in answer["message"]
