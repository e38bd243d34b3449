"""Hooks run once in each run of a container, also if the agent restarts in between."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import cast

import msgspec
import pytest

from agent.engine.container import Container
from agent.engine.execs import ExecCreate, Execs
from agent.engine.tasks.lifecycle_hooks import post_start, pre_stop
from agent.runtime.task_controller import RuntimeFailure
from shoal.common.clock import SystemClock
from shoal.model.assignment import AssignedTask
from shoal.model.ids import ServiceID, TaskID
from tests.containers import make_container, make_record


class FakeExecs:
    """Execs whose ids are their commands: `fail` fails, and `slow` waits for `may_end`."""

    def __init__(self) -> None:
        self.started: list[str] = []
        self.is_waiting, self.may_end = asyncio.Event(), asyncio.Event()

    async def create(self, container: Container, request: ExecCreate) -> str:
        container.execs.add(request.cmd[0])
        return request.cmd[0]

    def get(self, command: str) -> str:
        return command

    async def start(self, command: str) -> FakeExecs:
        self.started.append(command)
        return self

    async def __aiter__(self) -> AsyncIterator[tuple[int, bytes]]:
        yield 1, b"no\r\nluck\0\n"

    async def detach(self) -> None:
        return

    async def wait(self, command: str) -> int:
        if command == "slow":
            self.is_waiting.set()
            await self.may_end.wait()
        return 3 if command == "fail" else 0


def task_with(flag: str, *commands: str) -> AssignedTask:
    hooks = msgspec.json.encode([{"command": [command]} for command in commands]).decode()
    return AssignedTask(
        id=TaskID("t"),
        service_id=ServiceID("s"),
        service_name="web",
        name="web.1.t",
        run_options={flag: hooks},
    )


@pytest.fixture
def container(tmp_path: Path) -> Container:
    made = make_container(tmp_path, make_record())
    made.bundle.mkdir(parents=True, exist_ok=True)
    made.change_state(status="running", started_at=SystemClock().now())
    return made


@pytest.mark.parametrize(("adopted", "runs"), [({"slow"}, 1), (set(), 2)])
async def test_post_start_hooks_resume_after_agent_restart(
    container: Container, adopted: set[str], runs: int
) -> None:
    execs, task = FakeExecs(), task_with("post-start", "first", "slow", "last")
    async with asyncio.TaskGroup() as group:
        earlier = group.create_task(post_start(cast("Execs", execs), task, container))
        await execs.is_waiting.wait()
        earlier.cancel()
    container.execs.intersection_update(adopted)
    execs.may_end.set()
    for _ in range(2):
        await post_start(cast("Execs", execs), task, container)
    assert execs.started == ["first", *["slow"] * runs, "last"]


async def test_failed_hook_skips_later_hooks_and_reports_output(container: Container) -> None:
    execs, task = FakeExecs(), task_with("post-start", "first", "fail", "last")
    with pytest.raises(
        RuntimeFailure, match=r"post_start hook 2 \(fail\) exited with 3: no luck$"
    ):
        await post_start(cast("Execs", execs), task, container)
    assert execs.started == ["first", "fail"]


@pytest.mark.looptime
@pytest.mark.parametrize("command", ["fail", "slow"])
async def test_failing_or_slow_pre_stop_hook_does_not_block_stop(
    container: Container, command: str
) -> None:
    execs = FakeExecs()
    await pre_stop(cast("Execs", execs), task_with("pre-stop", command, "last"), container)
    assert execs.started == [command]
