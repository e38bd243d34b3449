"""A container removal, once started, finishes even if its caller is cancelled."""

import asyncio
import random
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import cast

import pytest

from agent.engine.container import Container
from agent.engine.container_index import Registry
from agent.engine.events import EventBus
from agent.engine.lifecycle.background_tasks import BackgroundTasks
from agent.engine.lifecycle.commands import Lifecycle
from agent.engine.lifecycle.container_remove import ContainerRemover
from agent.engine.lifecycle.container_start import ContainerStarter
from agent.engine.lifecycle.retries import Retries
from agent.images.store import ImageStore
from agent.logs.archive import LogArchive
from agent.runtime.runtime import Exit, Runtime
from agent.volumes import sources
from agent.volumes.local_driver import Volumes
from shoal.common.clock import SystemClock
from shoal.common.host.host_problems import HostProblems
from shoal.common.linux.programs import ProgramResult
from shoal.model.errors import Conflict, Unavailable
from tests.containers import make_container, make_plugins, make_record


class SlowStarter:
    """A starter whose cleanup blocks until released, and can fail."""

    def __init__(self) -> None:
        self.asked, self.let = asyncio.Event(), asyncio.Event()
        self.error: Exception | None = None

    async def clean_up(self, container: Container) -> None:
        self.asked.set()
        await self.let.wait()
        if self.error is not None:
            raise self.error

    clean_up_for_removal = clean_up


class NoImages:
    async def release(self, owner: str) -> None:
        return


class Bench:
    """An exited container and the lifecycle that removes it."""

    def __init__(self, path: Path) -> None:
        clock = SystemClock()
        self.starter = SlowStarter()
        self.registry = Registry(random.Random(1))
        volumes = Volumes(path / "volumes", clock)
        self.retries = Retries(HostProblems(path))
        self.lifecycle = Lifecycle(
            cast("Runtime", None),
            cast("ContainerStarter", self.starter),
            cast("BackgroundTasks", None),
            ContainerRemover(
                self.registry,
                cast("ImageStore", NoImages()),
                volumes,
                LogArchive(path / "logs", clock),
                make_plugins(path),
                self.retries,
            ),
            EventBus(clock),
            clock,
            self.retries,
        )
        self.container = make_container(path, make_record(status="exited"))
        self.registry.add(self.container)


async def test_removal_continues_when_caller_is_cancelled(tmp_path: Path) -> None:
    bench = Bench(tmp_path)
    async with bench.retries, bench.lifecycle:
        async with asyncio.TaskGroup() as group:
            call = group.create_task(bench.lifecycle.remove(bench.container))
            await bench.starter.asked.wait()
            call.cancel()
        assert call.cancelled()
        with pytest.raises(Conflict, match="already in progress"):
            await bench.lifecycle.remove(bench.container)
        with bench.container.removal_waiter() as gone:
            bench.starter.let.set()
            await gone
    assert len(bench.registry) == 0
    assert not bench.container.directory.exists()


async def test_ensure_removed_waits_for_a_slow_removal(tmp_path: Path) -> None:
    bench = Bench(tmp_path)
    async with bench.retries, bench.lifecycle, asyncio.TaskGroup() as group:
        group.create_task(bench.lifecycle.remove(bench.container))
        await bench.starter.asked.wait()
        asyncio.get_running_loop().call_later(0.01, bench.starter.let.set)
        await bench.lifecycle.ensure_removed(bench.container)
        assert len(bench.registry) == 0


async def test_failed_removal_can_be_retried(tmp_path: Path) -> None:
    bench = Bench(tmp_path)
    bench.starter.let.set()
    async with bench.retries, bench.lifecycle:
        bench.starter.error = Unavailable("device or resource busy")
        with pytest.raises(Unavailable, match="busy"):
            await bench.lifecycle.remove(bench.container)
        assert bench.container.state.status == "dead"
        with pytest.raises(Conflict, match="marked for removal and cannot be started"):
            await bench.lifecycle.start(bench.container)
        bench.starter.error = None
        await bench.lifecycle.remove(bench.container)
    assert len(bench.registry) == 0


async def test_finished_at_is_never_before_started_at(tmp_path: Path) -> None:
    """The exit time is a file's mtime, which a busy kernel may set from an earlier tick."""
    bench = Bench(tmp_path)
    bench.starter.let.set()
    began = datetime(2026, 11, 25, 12, tzinfo=UTC)
    bench.container.change_state(status="running", started_at=began)
    ended = Exit(code=0, finished_at=began - timedelta(milliseconds=2))
    async with bench.retries, bench.lifecycle:
        await bench.lifecycle._handle_end(bench.container, ended)
    assert bench.container.state.finished_at == began


async def test_restart_policy_tries_again_until_a_volumes_server_is_reached(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """At boot, the network or the file server may come up after the agent."""
    bench, answers = Bench(tmp_path), iter([32, 32, 0])
    options = {"type": "nfs", "o": "addr=127.0.0.1", "device": ":/data"}

    async def launch(_: Container) -> None:
        sources.mount("data", options, tmp_path)

    monkeypatch.setattr(
        sources, "run_program", lambda *_, **__: ProgramResult(next(answers), "")
    )
    monkeypatch.setattr(bench.lifecycle, "_launch", launch)
    assert await bench.lifecycle._restart_after(bench.container, timedelta(0))
    assert not list(answers)
