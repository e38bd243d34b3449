"""Hosts whose containers run programs: health checks, the wait for ports, and sidecars.

The wait for ports and the time for slow starts are the agent's own code. The rest follows
`agent.engine.tasks.controller`, without local restarts of unhealthy containers.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from ipaddress import IPv4Address
from types import SimpleNamespace
from typing import override
from unittest.mock import patch

from msgspec.structs import replace

from agent.engine.health.health_check import Health
from agent.engine.tasks import port_wait
from agent.engine.tasks.slow_starts import SlowStarts
from agent.network.connections import listening_sockets
from agent.network.connections.listening_sockets import Listener
from agent.runtime.task_controller import OwnerEnded, RuntimeFailure
from agent.task_delays import report_delay
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import monotonic
from shoal.model.assignment import AssignedTask
from shoal.model.ids import NodeID, TaskID
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why
from shoal.model.volumes.locations import HostVolumes, VolumeDetails
from tests.doubles.fake_controller import (
    Behaviour,
    ContainerEvent,
    FakeContainer,
    FakeController,
    FakeHost,
)
from tests.polling import until
from tests.simulation.hosts import Host
from tests.simulation.releases.programs import Programs, program_of
from tests.simulation.releases.seen import Kind
from tests.simulation.virtual_time import VirtualClock

_PROBE_SECONDS = 0.25
_OWNER_GONE = "it shared a namespace with a container that has stopped"


@contextmanager
def simulated_sockets(programs: Programs) -> Iterator[None]:
    """Let the agent list the sockets of simulated containers, which serve as process IDs."""

    def listeners(container: FakeContainer) -> list[Listener]:
        return [Listener(IPv4Address(0), port) for port in sorted(programs.ports(container))]

    with (
        patch.object(port_wait, "tcp_listeners", listeners),
        patch.object(listening_sockets, "tcp_listeners", listeners),
    ):
        yield


class ProgramHost(Host):
    """A host that reports the volumes of its programs."""

    containers: Containers

    @override
    def _volumes(self) -> HostVolumes | None:
        names = tuple(self.containers.programs.volumes_on(self.node))
        return HostVolumes(local=names, details=VolumeDetails())


class Containers(FakeHost):
    """The containers of one host. Those without a program do what `behaviour` says."""

    def __init__(
        self,
        node: NodeID,
        programs: Programs,
        behaviour: Callable[[AssignedTask], Behaviour],
        on_event: Callable[[NodeID, TaskID, ContainerEvent], None],
    ) -> None:
        def notify(task: TaskID, event: ContainerEvent) -> None:
            programs.container_event(node, task, event)
            on_event(node, task, event)

        super().__init__(VirtualClock(), behaviour, notify)
        self.programs = programs
        self.slow_starts = SlowStarts()

    @override
    def make(self, task: AssignedTask) -> FakeController:
        if (program := program_of(task)) is None:
            return super().make(task)
        stop = 1 if program.kind is Kind.JOB else program.stop
        times = Behaviour(prepare=0.2, start=0.05, stop=stop)
        return _ProgramController(self, task, times, self._clock)


class _ProgramController(FakeController):
    _host: Containers

    def _latest(self) -> AssignedTask:
        return self._host.assignments().tasks.get(self._task.id, self._task)

    @override
    async def start(self) -> None:
        container = self._container()
        if self._task.namespace_owners and container.state.started_at is None:
            owner = await until(self._started_owner, seconds=None, pause=0.1)
            if not owner.runs:
                raise OwnerEnded(_OWNER_GONE)
            container.address = owner.address
        await super().start()

        async def own_ports() -> list[int]:
            return list(filter(None, [self._host.programs.run_of(container).port]))

        ports = port_wait.PortWait(lambda: self._latest().routed_ports, own_ports)
        while container.runs:
            await self._end_with_owner()
            if await self._is_ready(container, ports):
                self._host.slow_starts.forget(self._task)
                return
        await self.wait()

    async def _is_ready(self, container: FakeContainer, ports: port_wait.PortWait) -> bool:
        """Look once, and pause if the task is not ready."""
        run, check = self._host.programs.run_of(container), self._task.container.healthcheck
        if check is not None and not run.port:
            limit = (check.start_period + check.interval * (check.retries or 3)) / 1e9
            if (age := monotonic() - run.began) >= limit:
                await self._is_unhealthy(age)
            await asyncio.sleep(_PROBE_SECONDS)
            return False
        is_early = check is not None and monotonic() < run.listened + check.interval / 1e9
        is_server = run.program.kind in (Kind.SERVER, Kind.DATABASE)
        exposed = [f"{run.program.port}/tcp"] if is_server else []
        seen = SimpleNamespace(
            id=container.task.id,
            health=check and Health(status="healthy", is_early=is_early),
            state=SimpleNamespace(pid=container),
            record=SimpleNamespace(config=SimpleNamespace(exposed_ports=exposed)),
        )
        is_slow = self._latest().may_start_slowly
        if await ports.is_over(seen, (container.address,), may_start_slowly=is_slow):
            container.state = replace(container.state, lacks_ports=ports.lacks_ports)
            return container.runs
        report_delay(ports.reason)
        await ports.pause()
        return False

    async def _is_unhealthy(self, age: float) -> None:
        task, slow_starts = self._latest(), self._host.slow_starts
        if task.may_start_slowly:
            report_delay(Why.SLOW_START().text)
        elif age >= slow_starts.allowed_seconds(task):
            if not task.is_spared:
                slow_starts.failed(task, age)
            await self._stop_unless_spared()

    async def _stop_unless_spared(self) -> None:
        if not self._latest().is_spared:
            await super().shutdown()
            raise RuntimeFailure(Why.STOPPED_UNHEALTHY().text)
        report_delay(Why.UNHEALTHY().text)

    @override
    async def wait(self) -> bool:
        container = self._container()
        if self._task.namespace_owners:
            await until(
                lambda: not container.runs or self._is_orphan(), seconds=None, pause=0.1
            )
            await self._end_with_owner()
        elif container.runs and (run := self._host.programs.run_of(container)).program.sickens:
            await wait_for_event(
                container.changed, run.began + run.program.sickens - monotonic()
            )
            while container.runs:
                await self._stop_unless_spared()
                await asyncio.sleep(_PROBE_SECONDS)
        return await super().wait()

    @override
    async def shutdown(self) -> None:
        """A sidecar whose owner is stopping too serves it until its end."""
        tasks = self._host.assignments().tasks
        for owner in filter(None, map(tasks.get, self._task.namespace_owners.values())):
            if owner.desired_state >= TaskState.SHUTDOWN:
                await until(self._is_orphan, seconds=None, pause=0.1)
        await super().shutdown()

    def _started_owner(self) -> FakeContainer | None:
        (identity,) = self._task.namespace_owners.values()
        owner = self._host.containers.get(identity)
        return owner if owner is not None and owner.state.started_at is not None else None

    def _is_orphan(self) -> bool:
        owner = self._started_owner()
        return owner is None or not owner.runs

    async def _end_with_owner(self) -> None:
        if self._task.namespace_owners and self._container().runs and self._is_orphan():
            await super().shutdown()
            raise OwnerEnded(_OWNER_GONE)
