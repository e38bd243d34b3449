"""`shoal node drain`: waiting for the tasks, and the note on the quorum."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace

from shoal.cli.client.api import Client
from shoal.cli.node import availability, drain_wait
from shoal.model.changes import Update
from shoal.model.errors import ClusterError
from shoal.model.spec.service import Global, ServiceMode, UpdateConfig
from shoal.model.spec.task import Placement
from shoal.model.stack_labels import APP_LABEL
from shoal.model.states import NodeState, TaskState
from shoal.model.volumes.locations import AnonymousVolumes, VolumeClaim
from shoal.model.volumes.written_volumes import AppImageVolumes, NodeWrittenVolumes
from tests.builders import make_service, make_spec, make_task
from tests.unit.manager.api.control_loop import assigned, control_loop, report, until
from tests.unit.manager.api.manager_api import MANAGER2, WORKER, Manager, manager_api, node_of
from tests.unit.shoal.cli.node.test_guards import node_command


@pytest.fixture(autouse=True)
def quick_polls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shoal.common.aio.polling.FIRST_SECONDS", 0.01)
    monkeypatch.setattr(drain_wait, "_PENDING_SECONDS", 0.05)


@asynccontextmanager
async def web_on_worker(
    directory: Path, placement: Placement | None = None, **more: object
) -> AsyncIterator[tuple[Manager, Client]]:
    async with (
        manager_api(directory) as (manager, _),
        aclosing(Client("manager", str(directory / "manager.sock"))) as client,
    ):
        service = make_service("s" * 25, make_spec(placement=placement, **more))
        task = make_task("t" * 25, service, node=WORKER)
        await manager.create(service)
        await manager.create(task)
        await report(manager, task, TaskState.RUNNING)
        async with control_loop(manager):
            yield manager, client


async def drain(client: Client, *words: str) -> int | str:
    try:
        return await availability._drain(client, node_command("drain", *words))
    except ClusterError as error:
        return str(error)


async def stop_old_task(manager: Manager) -> None:
    (old,) = manager.memory.tasks_of_node(WORKER)
    await until(manager, lambda: not manager.memory.task(old.id).wanted)
    await report(manager, old, TaskState.SHUTDOWN)


async def test_drain_waits_until_the_old_task_has_stopped_and_the_new_one_runs(
    tmp_path: Path,
) -> None:
    async with web_on_worker(tmp_path) as (manager, client), asyncio.TaskGroup() as group:
        failure = await drain(client, "w1", "--timeout", "50ms")
        assert "web: its task has not stopped on w1" in failure
        await stop_old_task(manager)
        assert "web: its new task is assigned" in await drain(client, "w1", "--timeout", "50ms")
        waiting = group.create_task(drain(client, "w1", "--wait"))
        (new,) = await assigned(manager, "web", 1)
        await report(manager, new, TaskState.RUNNING)
        assert await waiting == 0


async def test_drain_names_the_task_that_cannot_move_also_when_repeated(tmp_path: Path) -> None:
    pinned = Placement(constraints=("node.hostname==w1",))
    async with (
        web_on_worker(tmp_path, pinned) as (manager, client),
        asyncio.TaskGroup() as group,
    ):
        waiting = group.create_task(drain(client, "w1", "--wait"))
        await stop_old_task(manager)
        for failure in (await waiting, await drain(client, "w1", "--wait")):
            assert failure.startswith("some tasks cannot move:\n  web: no suitable node")
            assert "shoal node activate w1" in failure


async def test_drain_fails_when_a_service_stays_for_its_written_image_volume(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async with (
        web_on_worker(tmp_path, labels={APP_LABEL: "shop"}) as (manager, client),
        asyncio.TaskGroup() as group,
    ):
        key, names = AnonymousVolumes.id_for("s" * 25), {"/data": "a1"}
        await manager.create(AppImageVolumes(id=AppImageVolumes.id_for("shop")))
        await manager.create(
            AnonymousVolumes(id=key, node_id=WORKER, hostname="w1", names=names)
        )
        await manager.create(
            NodeWrittenVolumes(id=NodeWrittenVolumes.id_for(WORKER), names=("a1",))
        )
        await until(manager, lambda: manager.memory.all_keyed(VolumeClaim))
        assert "has not stopped on w1" in await drain(client, "w1", "--timeout", "50ms")
        waiting = group.create_task(drain(client, "w1", "--wait"))
        await stop_old_task(manager)
        for failure in (await waiting, await drain(client, "w1", "--wait")):
            assert str(failure).startswith("some tasks cannot move:\n  web: ")
        said = capsys.readouterr()
        assert "shoal volume move a1 --to NODE" in said.err
        assert "Drained" not in said.out


async def test_drain_fails_when_the_node_is_activated_meanwhile(tmp_path: Path) -> None:
    async with web_on_worker(tmp_path) as (manager, client), asyncio.TaskGroup() as group:
        waiting = group.create_task(drain(client, "w1", "--wait"))
        await until(manager, lambda: manager.memory.node(WORKER).spec.availability == "drain")
        await availability._activate(client, node_command("activate", "w1"))
        assert "the drain has ended" in await waiting


@pytest.mark.parametrize(("name", "is_awaited"), [("shoal-ingress", False), ("agent", True)])
async def test_drain_waits_for_global_tasks_except_those_of_shoal(
    tmp_path: Path, name: str, is_awaited: bool
) -> None:
    async with (
        manager_api(tmp_path) as (manager, _),
        aclosing(Client("manager", str(tmp_path / "manager.sock"))) as client,
    ):
        service = make_service(
            "s" * 25, make_spec(name=name, mode=ServiceMode(global_=Global()))
        )
        task = make_task("t" * 25, service, node=WORKER, slot=0)
        await manager.create(service)
        await manager.create(task)
        await report(manager, task, TaskState.RUNNING)
        assert (await drain(client, "w1", "--timeout", "50ms") != 0) == is_awaited


async def test_dry_run_says_when_a_reboot_would_end_the_quorum(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async with (
        manager_api(tmp_path) as (manager, _),
        aclosing(Client("manager", str(tmp_path / "manager.sock"))) as client,
    ):
        await drain(client, "m1", "--dry-run")
        assert "because the cluster has only two managers" in capsys.readouterr().err
        await manager.create(node_of("m3" + "0" * 23, manager=True))
        await drain(client, "m1", "--dry-run")
        assert not capsys.readouterr().err
        await manager.write(
            Update(replace(manager.memory.node(MANAGER2), state=NodeState.DOWN))
        )
        await drain(client, "m1", "--dry-run")
        assert "m1 would end the quorum, because m2 is down" in capsys.readouterr().err


async def test_default_limit_of_a_drain_leaves_out_grace_periods(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(availability, "_WAIT_SECONDS", 0)
    async with (
        web_on_worker(tmp_path, stop_grace_period=3600 * 10**9) as (manager, client),
        asyncio.TaskGroup() as group,
    ):
        waiting = group.create_task(drain(client, "w1", "--wait"))
        await until(manager, lambda: manager.memory.node(WORKER).spec.availability == "drain")
        assert "has not stopped" in await drain(client, "w1", "--timeout", "200ms")
        assert not waiting.done()
        await stop_old_task(manager)
        (new,) = await assigned(manager, "web", 1)
        await report(manager, new, TaskState.RUNNING)
        assert await waiting == 0


@pytest.mark.parametrize(
    ("more", "effect"),
    [
        ({}, "downtime until a new task runs; 1 to "),
        ({"update": UpdateConfig(order="start-first")}, "1 to "),
        (
            {"placement": Placement(constraints=(f"node.id=={WORKER}",))},
            "down while the node is drained; 1 cannot",
        ),
    ],
)
async def test_drain_prints_the_downtime_of_a_service(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], more: dict, effect: str
) -> None:
    async with web_on_worker(tmp_path, **more) as (_, client):
        assert await drain(client, "--dry-run", WORKER) == 0
    (row,) = (line for line in capsys.readouterr().out.splitlines() if line.startswith("web "))
    assert row.split(None, 2)[2].startswith(effect)


async def test_dry_run_gives_the_reason_below_a_short_table(tmp_path: Path, capsys) -> None:
    placement = Placement(constraints=("node.hostname==w1",))
    async with web_on_worker(tmp_path, placement) as (_, client):
        assert await drain(client, "w1", "--dry-run") == 0
    *_, row, reason, _ = capsys.readouterr().out.splitlines()
    assert row.endswith("; 1 cannot move")
    assert reason.startswith("Cannot move web: no suitable node")
