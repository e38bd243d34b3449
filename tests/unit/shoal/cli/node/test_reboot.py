"""`shoal node reboot` against a manager's API, whose queue the tests advance."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace

from manager.store import keys
from manager.store.codec import encode
from manager.store.kv import Put
from shoal.cli.client.api import Client
from shoal.cli.node import reboot, reboot_progress
from shoal.model.api.reboots import RebootStatus
from shoal.model.api.routes.shoal_routes import REBOOT_STATUS
from shoal.model.changes import Update
from shoal.model.errors import ClusterError, InvalidArgument, Unavailable
from shoal.model.nodes.reboots import (
    QUEUE,
    QueueState,
    RebootPhase,
    RebootSchedule,
    RollingReboot,
)
from shoal.model.objects import NodeReport
from tests.unit.manager.api.control_loop import until
from tests.unit.manager.api.manager_api import Manager, manager_api
from tests.unit.shoal.cli.node.test_guards import node_command


@pytest.fixture(autouse=True)
def quick_polls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shoal.common.aio.polling.FIRST_SECONDS", 0.01)


@asynccontextmanager
async def cluster(directory: Path) -> AsyncIterator[tuple[Manager, Client]]:
    async with (
        manager_api(directory) as (manager, _),
        aclosing(Client("manager", str(directory / "manager.sock"))) as client,
    ):
        for node in list(manager.memory.nodes()):
            report = NodeReport(description=node.description)
            await manager.kv.txn(
                (), (Put(keys.describe_key(node.id).encode(), encode(report)),)
            )
        yield manager, client


async def shoal(client: Client, *words: str) -> int | str:
    try:
        return await reboot._reboot(client, node_command("reboot", *words))
    except ClusterError as error:
        return str(error)


async def advance(
    manager: Manager, phase: RebootPhase, state: QueueState, why: str = ""
) -> None:
    await until(manager, lambda: bool(manager.memory.all_keyed(RollingReboot)))
    queue = manager.memory.keyed(RollingReboot, QUEUE)
    nodes = tuple(replace(node, phase=phase) for node in queue.nodes)
    await manager.write(Update(replace(queue, nodes=nodes, state=state, message=why)))


@pytest.mark.parametrize(
    "words",
    [
        (),
        ("w1", "--all"),
        ("--all", "--needed"),
        ("--cancel", "w1"),
        ("--cancel", "--dry-run"),
        ("--cancel", "--schedule", "@daily"),
        ("--schedule", "off", "--dry-run"),
        ("--all", "--schedule", "OFF ", "--dry-run"),
        ("--schedule", "@daily"),
        ("--all", "--schedule", ""),
    ],
)
def test_reboot_refuses_flags_that_contradict_each_other(words: tuple[str, ...]) -> None:
    with pytest.raises(InvalidArgument):
        reboot._run(node_command("reboot", *words))


@pytest.mark.parametrize(
    ("phase", "state", "result"),
    [
        (RebootPhase.DONE, QueueState.FINISHED, "0"),
        (RebootPhase.REMOVED, QueueState.FINISHED, "Not finished: w1 (removed)"),
        (RebootPhase.REBOOTING, QueueState.STOPPED, "the rolling reboot has stopped"),
        (RebootPhase.MOVING, QueueState.CANCELLED, "the rolling reboot was cancelled"),
    ],
)
async def test_reboot_succeeds_only_if_every_node_is_back(
    tmp_path: Path, phase: RebootPhase, state: QueueState, result: str
) -> None:
    async with cluster(tmp_path) as (manager, client), asyncio.TaskGroup() as group:
        command = group.create_task(shoal(client, "w1"))
        await advance(manager, phase, state)
        assert result in str(await command)


async def test_progress_continues_through_a_new_connection(tmp_path: Path) -> None:
    async with cluster(tmp_path) as (manager, client):
        await shoal(client, "w1", "--detach")
        queue = (await client.get(REBOOT_STATUS.path(), RebootStatus)).queue
        await advance(manager, RebootPhase.DONE, QueueState.FINISHED)
        attempts = iter((False, False, True))

        @asynccontextmanager
        async def reconnect() -> AsyncIterator[Client]:
            if not next(attempts):
                raise Unavailable("no route to host")
            yield client

        async with aclosing(Client("off", str(tmp_path / "off.sock"))) as dead:
            await reboot_progress.RebootProgress(queue).follow(dead, reconnect)


async def test_reboot_changes_nothing_unless_it_is_meant_and_safe(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async with cluster(tmp_path) as (manager, client):
        assert await shoal(client, "--all", "--dry-run") == 0
        order = [line.split()[0] for line in capsys.readouterr().out.splitlines()[1:4]]
        assert order == ["w1", "m2", "m1"]
        assert await shoal(client, "--needed") == 0
        assert "nosuch" in await shoal(client, "w1", "nosuch")
        assert "add --yes" in await shoal(client, "m2")
        assert "not a valid cron schedule" in await shoal(client, "w1", "--schedule", "soon")
        assert await shoal(client, "w1", "--schedule", "@weekly", "--dry-run") == 0
        assert not manager.memory.all_keyed(RebootSchedule)
        assert await shoal(client, "--needed", "--schedule", "0 4 * * SUN") == 0
        assert manager.memory.all_keyed(RebootSchedule)
        assert not manager.memory.all_keyed(RollingReboot)
        await reboot._remove_schedule(client, node_command("reboot"))
        assert not manager.memory.all_keyed(RebootSchedule)


async def test_second_reboot_is_refused_until_the_first_is_cancelled(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async with cluster(tmp_path) as (manager, client):
        assert await shoal(client, "w1", "--detach") == 0
        assert "a rolling reboot is running" in await shoal(client, "w1")
        await advance(manager, RebootPhase.WAITING, QueueState.RUNNING, "node m2")
        await reboot._show(client, node_command("reboot"))
        assert "It waits for node m2." in capsys.readouterr().out
        for said in ("Cancelled the rolling reboot.\n", "No rolling reboot is running.\n"):
            await reboot._cancel(client, node_command("reboot"))
            assert capsys.readouterr().out == said
        assert await shoal(client, "w1", "--detach") == 0
