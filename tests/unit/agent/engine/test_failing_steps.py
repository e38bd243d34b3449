"""Each step of a start, exit, removal and adoption fails once, fails always, and hangs."""

import asyncio
import errno
import inspect
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from agent.engine import records
from agent.engine.container_index import Registry
from agent.engine.events import EventBus
from agent.engine.leftovers import Resource
from agent.engine.lifecycle.adoption import Adoption
from agent.engine.lifecycle.commands import Lifecycle
from agent.engine.lifecycle.container_remove import ContainerRemover
from agent.engine.lifecycle.container_start import ContainerStarter
from agent.engine.lifecycle.retries import Retries
from agent.engine.lifecycle.run_resources import RunResources, resource_table
from agent.engine.records import MountPoint
from agent.engine.replicated_volumes import ReplicatedVolumes
from agent.network.desired_state import Endpoint
from agent.runtime.runtime import AdoptedContainer, Exit
from agent.runtime.task_controller import RuntimeFailure
from agent.volumes.local_driver import Volumes
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import SystemClock
from shoal.common.host.host_problems import HostProblems
from shoal.model.container import HostConfig, RestartPolicy
from shoal.model.errors import ClusterError, Conflict, Unavailable
from tests.containers import make_container, make_record
from tests.unit.agent.engine.test_grace_periods import in_virtual_time

RELEASES = {
    "runtime.delete": Resource.PROCESS,
    "network.detach": Resource.NETWORK,
    "endpoints.release": Resource.ADDRESSES,
    "preparer.unmount_root": Resource.ROOT,
    "preparer.unmount_prepared": Resource.MOUNTS,
    "preparer.unmount_volumes": Resource.VOLUMES,
}
STARTS = {
    "preparer.mount": {Resource.ROOT, Resource.MOUNTS, Resource.VOLUMES},
    "endpoints.attachments": {Resource.ADDRESSES},
    "network.attach": {Resource.NETWORK},
    "endpoints.networks_ready": set(),
    "preparer.bundle": set(),
    "runtime.create": {Resource.PROCESS},
    "network.release_netns": set(),
    "runtime.start": set(),
}
DELETIONS = ("_keep_log", "_delete_files", "_release_images", "_remove_anonymous")
STEPS = {
    "start": [*STARTS],
    "failed_start": [*STARTS, *RELEASES],
    "exit": ["container.before_clean_up", *RELEASES],
    "removal": [*RELEASES, *DELETIONS],
    "adoption_of_running": ["runtime.adopt", "network.resume_dns", "execs.adopt"],
    "adoption_of_exited": ["runtime.adopt", *RELEASES],
}
WITH_OWN_DEADLINE = ("preparer.mount", "runtime.create", "runtime.start")
NOT_RETRIED = (*STARTS, "container.before_clean_up")
ALWAYS = HostConfig(restart_policy=RestartPolicy(name="always"))
CLOCK = SystemClock()


class Part(SimpleNamespace):
    """A part of the host. Each method that it was not given is a step."""

    def __getattr__(self, method: str) -> Callable[..., Awaitable[Any]]:
        return partial(self.host.step, f"{self.name}.{method}")


class Host:
    """The real lifecycle of one container, on a host whose steps have `faults`."""

    def __init__(self, path: Path) -> None:
        mount = MountPoint(type="volume", name="data", destination="/data")
        self.container = make_container(path, make_record(mounts=(mount,)))
        self.registry = Registry(random.Random(1))
        self.registry.add(self.container)
        self.problems = HostProblems(path)
        self.faults: dict[str, str | Exception] = {}
        self.called: set[str] = set()
        self.held: set[Resource] = set()
        self.released_in_use: list[str] = []
        self.repaired = asyncio.Event()
        self.ended = asyncio.Event()
        self.ended.set()

    @property
    def runs(self) -> bool:
        return not self.ended.is_set()

    async def step(self, name: str, *_: object, **__: object) -> Any:
        self.called.add(name)
        self.held |= STARTS.get(name, set())  # a call that fails may have taken effect
        if name == "runtime.start":
            self.ended.clear()
        await self._inject(name)
        if name == "runtime.delete":
            self.ended.set()
        if name in RELEASES:
            self.held.discard(RELEASES[name])
            if self.runs:
                self.released_in_use.append(name)
        ended = None if self.runs else Exit(code=3, finished_at=CLOCK.now())
        return {
            "endpoints.attachments": (),
            "network.attach": Endpoint(container=self.container.id),
            "runtime.create": 7,
            "runtime.start": CLOCK.now(),
            "runtime.adopt": AdoptedContainer(
                pid=7, running=self.runs, paused=False, exit=ended
            ),
        }.get(name)

    async def _inject(self, name: str) -> None:
        fault = self.faults.get(name)
        if isinstance(fault, Exception):
            raise fault
        if fault == "hangs":
            if not await wait_for_event(
                self.repaired, 120 if name in WITH_OWN_DEADLINE else None
            ):
                raise Unavailable(f"{name} timed out")
        elif fault:
            if fault == "once":
                del self.faults[name]
            raise OSError(errno.EIO, f"{name} failed")

    async def _wait(self, _: str) -> Exit:
        await self.ended.wait()
        return Exit(code=3, finished_at=CLOCK.now())

    async def repair(self) -> None:
        self.faults.clear()
        self.repaired.set()
        await asyncio.sleep(60)

    @asynccontextmanager
    async def agent(self) -> AsyncIterator[None]:
        part = partial(Part, host=self)
        runtime = part(name="runtime", wait=self._wait)
        parts = (
            runtime,
            part(name="network"),
            part(name="preparer", adoption_bundle=id),
            part(name="endpoints", default_port_address=lambda _: ""),
        )
        retries = Retries(self.problems)
        resources = RunResources(resource_table(*parts), retries)
        logs = SimpleNamespace(starting=nullcontext, send_rest=id)
        starter = ContainerStarter(*parts, logs, resources)
        remover = ContainerRemover(self.registry, None, None, None, None, retries)
        for name in vars(ContainerRemover).keys() - {"erase", "_run"}:
            if inspect.iscoroutinefunction(getattr(remover, name)):
                setattr(remover, name, partial(self.step, name))
        beside = SimpleNamespace(run_beside=lambda *_: nullcontext(), reset_health=id)
        self.lifecycle = Lifecycle(
            runtime, starter, beside, remover, EventBus(CLOCK), CLOCK, retries
        )
        self.adoption = Adoption(self.lifecycle, starter, part(name="execs"), retries)
        async with resources, retries, self.lifecycle, asyncio.timeout(900):
            yield
        assert not self.released_in_use

    async def start(self) -> None:
        with suppress(ClusterError):
            await self.lifecycle.start(self.container)

    async def failed_start(self) -> None:
        self.faults.setdefault("runtime.start", "once")
        with pytest.raises(ClusterError):
            await self.lifecycle.start(self.container)

    async def exit(self) -> None:
        await self.start()
        self.called.clear()
        self.container.before_clean_up.append(partial(self.step, "container.before_clean_up"))
        self.ended.set()
        async with asyncio.timeout(20):
            assert await self.lifecycle.wait(self.container) == 3

    async def removal(self) -> None:
        self.held = set(Resource)
        with suppress(Unavailable):
            await self.lifecycle.remove(self.container, volumes=True)
        assert self.container.removed or self.container.state.status == "dead"
        if self.held - {Resource.VOLUMES}:
            assert not self.called.intersection(DELETIONS)

    async def adoption_of_running(self) -> None:
        self.ended.clear()
        await self.adoption_of_exited()

    async def adoption_of_exited(self) -> None:
        self.held = set(Resource)
        self.container.change(endpoint=Endpoint(container=self.container.id))
        self.container.change_state(status="running", started_at=CLOCK.now())
        await self.adoption.adopt(self.registry)


@pytest.mark.parametrize("path", STEPS)
@in_virtual_time
async def test_every_step_has_a_row(tmp_path: Path, path: str) -> None:
    host = Host(tmp_path)
    async with host.agent():
        await getattr(host, path)()
    assert host.called == set(STEPS[path])
    assert set(RELEASES.values()) == set(Resource)


@pytest.mark.parametrize("fault", ["once", "always", "hangs"])
@pytest.mark.parametrize(
    ("path", "step"),
    [
        (path, step)
        for path in STEPS
        for step in STEPS[path]
        if path == "start" or step not in STARTS
    ],
)
@in_virtual_time
async def test_status_is_true_and_leftovers_are_named_until_released(
    tmp_path: Path, path: str, step: str, fault: str
) -> None:
    host = Host(tmp_path)
    container = host.container
    host.faults[step] = fault
    async with host.agent():
        await getattr(host, path)()
        assert container.state.running == host.runs or container.is_unobserved
        await asyncio.sleep(40)
        assert bool(host.problems.all()) == (fault != "once" and step not in NOT_RETRIED)
        await host.repair()
        assert not host.problems.all()
        assert container.may_run == host.runs == (path == "adoption_of_running")
        assert container.removed == (path == "removal")
        host.ended.set()
        await host.lifecycle.wait(container)
        assert not host.held


@pytest.mark.parametrize("fault", ["always", "hangs"])
@pytest.mark.parametrize("step", RELEASES)
@in_virtual_time
async def test_late_release_takes_nothing_from_the_next_run(
    tmp_path: Path, step: str, fault: str
) -> None:
    host = Host(tmp_path)
    host.container.change(host_config=ALWAYS)
    host.faults[step] = fault
    async with host.agent():
        await host.exit()
        await asyncio.sleep(10)
        assert host.runs == (RELEASES[step] is Resource.VOLUMES and fault == "always")
        await host.repair()
        assert host.runs
        assert host.held == set(Resource)
        assert not host.problems.all()


@in_virtual_time
async def test_restart_policy_outlasts_an_error_of_the_host(tmp_path: Path) -> None:
    host = Host(tmp_path)
    host.container.change(host_config=ALWAYS)
    async with host.agent():
        await host.exit()
        host.faults["preparer.mount"] = "once"
        await asyncio.sleep(30)
        assert host.runs


@pytest.mark.parametrize(
    ("message", "seconds", "runs"),
    [
        ("unable to store init state", 30, True),
        ("unable to store init state", 120, False),
        ("executable file not found", 1, False),
    ],
)
@in_virtual_time
async def test_restart_policy_outlasts_only_a_short_failure_of_the_runtime(
    tmp_path: Path, message: str, seconds: int, runs: bool
) -> None:
    host = Host(tmp_path)
    host.container.change(host_config=ALWAYS)
    async with host.agent():
        await host.exit()
        host.faults["runtime.create"] = RuntimeFailure(message)
        await asyncio.sleep(seconds)
        await host.repair()
        assert host.container.state.status == ("running" if runs else "exited")


@in_virtual_time
async def test_exit_is_recorded_while_no_file_can_be_opened(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    host = Host(tmp_path)
    async with host.agent():
        await host.start()
        monkeypatch.setattr(records, "write", Mock(side_effect=OSError(errno.EMFILE, "")))
        await host.exit()
    host.container._files.flush()
    saved = records.read((host.container.directory / records.FILE_NAME).read_bytes())
    assert saved.state.status == "exited"


@pytest.mark.parametrize("step", ["runtime.delete", "preparer.unmount_prepared"])
@in_virtual_time
async def test_volume_is_not_vacated_while_a_process_or_mount_is_left(
    tmp_path: Path, step: str
) -> None:
    host = Host(tmp_path)
    host.faults[step] = "always"
    volumes = Volumes(tmp_path / "volumes", CLOCK)
    volumes.ensure("data")
    async with host.agent():
        replicated = ReplicatedVolumes(volumes, host.registry, host.lifecycle, CLOCK)
        await host.failed_start()
        with pytest.raises(Conflict, match="has not released"):
            await replicated.vacate("data", "it moves", kill=True)
        await host.repair()
        assert not replicated.is_in_use("data")
