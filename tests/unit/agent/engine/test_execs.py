"""Execs: early resizes, starting containers and cleanup."""

import asyncio
from datetime import UTC, datetime
from pathlib import Path
from typing import cast

import pytest

from agent.engine.bundle_preparation import BundlePreparer
from agent.engine.container import Container
from agent.engine.events import EventBus
from agent.engine.execs import ExecCreate, Execs
from agent.runtime.runtime import Exit, Runtime
from shoal.common.clock import SystemClock
from shoal.model.errors import Conflict, NotFound
from tests.containers import make_container, make_record


class Process:
    """Runs until the test ends it, and records its terminal size."""

    pid = 7
    attachment = None

    def __init__(self) -> None:
        self.size = (0, 0)
        self.ended = asyncio.Event()

    async def resize(self, height: int, width: int) -> None:
        self.size = (height, width)

    async def wait(self) -> Exit:
        await self.ended.wait()
        return Exit(code=0, finished_at=datetime(2026, 11, 25, tzinfo=UTC))


class Starting:
    """A runtime and preparer whose execs start when the test allows it."""

    def __init__(self) -> None:
        self.process = Process()
        self.go = asyncio.Event()

    async def exec_process(self, container: Container, request: object, user: str) -> object:
        return {}

    async def exec(self, container: str, spec: object) -> Process:
        await self.go.wait()
        return self.process


@pytest.mark.looptime
async def test_early_resize_is_applied_once_exec_starts(tmp_path: Path) -> None:
    """Clients send the size together with the start request, or before it."""
    container, runtime = make_container(tmp_path, make_record(status="running")), Starting()
    preparer = cast("BundlePreparer", runtime)
    async with Execs(cast("Runtime", runtime), preparer, EventBus(SystemClock())) as execs:
        one = execs.get(await execs.create(container, ExecCreate(cmd=("sh",), tty=True)))
        with pytest.raises(Conflict, match="is not running"):  # the exec has not been started
            await execs.resize(one, 1, 1)
        async with asyncio.TaskGroup() as group:
            group.create_task(execs.resize(one, 40, 100))
            await asyncio.sleep(1)
            group.create_task(execs.start(one))
            await asyncio.sleep(1)
            assert runtime.process.size == (0, 0)
            runtime.go.set()
        assert runtime.process.size == (40, 100)
        runtime.process.ended.set()
        await execs.wait(one)
        with pytest.raises(Conflict, match="is not running"):
            await execs.resize(one, 1, 1)


async def test_exec_waits_for_container_start_in_progress(tmp_path: Path) -> None:
    """Clients exec as soon as they see a task's container."""
    container = make_container(tmp_path)
    events = EventBus(SystemClock())
    execs = Execs(cast("Runtime", None), cast("BundlePreparer", None), events)
    asked = ExecCreate(cmd=("true",))
    with pytest.raises(Conflict, match="is not running"):
        await execs.create(container, asked)
    async with asyncio.TaskGroup() as group, container.lock:
        early = group.create_task(execs.create(container, asked))
        await asyncio.sleep(0)
        container.change_state(status="running")
    assert execs.get(early.result()).container is container


@pytest.mark.looptime
async def test_earliest_finished_execs_are_evicted_first(tmp_path: Path) -> None:
    container = make_container(tmp_path, make_record(status="running"))
    runtime, asked = Starting(), ExecCreate(cmd=("true",))
    runtime.go.set()
    preparer = cast("BundlePreparer", runtime)
    async with Execs(cast("Runtime", runtime), preparer, EventBus(SystemClock())) as execs:

        async def start() -> tuple[str, Process]:
            runtime.process = Process()
            exec_id = await execs.create(container, asked)
            await execs.start(execs.get(exec_id))
            return exec_id, runtime.process

        long, long_process = await start()
        ended = []
        for number in range(70):
            if number == 69:
                long_process.ended.set()
            exec_id, process = await start()
            process.ended.set()
            await asyncio.sleep(1)
            ended.append(exec_id)
        await execs.create(container, asked)
        for exec_id in ended[:7]:
            with pytest.raises(NotFound):
                execs.get(exec_id)
        assert [execs.get(exec_id).exit_code for exec_id in (long, *ended[7:])] == [0] * 64


async def test_oldest_execs_that_were_never_started_are_evicted(tmp_path, monkeypatch):
    monkeypatch.setattr("agent.engine.execs._UNSTARTED_KEPT", 3)
    container = make_container(tmp_path, make_record(status="running"))
    execs = Execs(None, None, EventBus(SystemClock()))
    created = [await execs.create(container, ExecCreate(cmd=("true",))) for _ in range(6)]
    assert set(execs.open_exec_ids(container)) == set(created[3:])
    with pytest.raises(NotFound):
        execs.get(created[0])
