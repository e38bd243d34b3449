"""The task controller for keepalived, which differs from other tasks as follows.

It runs the host's program in an empty image, with files that the agent writes. A stopping task
first lets another node take the address. However the task ends, the address is removed.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from functools import partial

import msgspec
from msgspec.structs import replace

from agent.engine.tasks.controller import EngineControllers
from agent.floating_ip.peer_updater import TICK_SECONDS, PeerUpdater
from agent.floating_ip.program import is_outdated, prepare_container
from agent.floating_ip.state import FloatingHost, State
from agent.images.image_maker import ImageMaker
from agent.ingress.host_mounts import empty_image
from agent.ingress.proxy_tasks import ProxyTasks
from agent.ingress.task_controller import prioritize
from agent.loops import Loop, RunLoop
from agent.runtime.task_controller import ContainerState, Controller, RuntimeFailure
from agent.task_delays import report_delay
from shoal.common.aio.concurrent import alongside
from shoal.common.clock import monotonic
from shoal.common.cluster.host_addresses import is_floating_ip
from shoal.common.host.programs.keepalived import find_keepalived
from shoal.model.assignment import AssignedTask, Assignments
from shoal.model.errors import ClusterError
from shoal.model.ids import TaskID
from shoal.model.ingress.floating_ip import (
    FLOATING_SERVICE,
    INSTALL_COMMAND,
    PLAN_ID,
    RESTORED,
    FloatingPlan,
    Role,
    address_of_task,
)
from shoal.model.ingress.traefik_source import is_proxy
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState

HANDOVER_SECONDS = 4.0
"""More than another node needs to take the address."""
_REQUEST_SECONDS = 2.0


async def await_handover(host: FloatingHost) -> None:
    """At a shutdown, wait until the address has moved and the last requests have ended."""
    deadline = monotonic() + HANDOVER_SECONDS
    while (state := host.load()) is not None and len(state.plan.candidates) > 1:
        is_holder = state.role is Role.HOLDER
        if monotonic() >= (deadline if is_holder else state.role_since + _REQUEST_SECONDS):
            return
        await asyncio.sleep(TICK_SECONDS)


class KeepalivedControllers(msgspec.Struct, frozen=True, kw_only=True):
    """Provides controllers for keepalived's tasks, and delegates other tasks to `others`.

    Implements `agent.cluster.tasks.worker.Controllers`. `lock` guards the host's files and
    address.
    """

    host: FloatingHost
    others: ProxyTasks
    controllers: EngineControllers
    images: ImageMaker
    assignments: Callable[[], Assignments]
    statuses: Callable[[], Mapping[TaskID, TaskStatus]]
    is_shutting_down: Callable[[], bool]
    is_current: Callable[[], bool]
    run_loop: RunLoop
    lock: asyncio.Lock = msgspec.field(default_factory=asyncio.Lock)

    def make(self, task: AssignedTask) -> Controller:
        # A task that was missing from the journal has no spec.
        state = None if task.service_name else self.host.load()
        if address_of_task(task.service_name, task.container) or (
            state and state.task == task.id
        ):
            return KeepalivedController(task, self)
        return self.others.make(task)

    def owned(self) -> Iterable[TaskID]:
        return self.others.owned()

    def plan(self) -> FloatingPlan | None:
        payload = self.assignments().secrets.get(PLAN_ID)
        return msgspec.json.decode(payload.data, type=FloatingPlan) if payload else None

    def traefik(self) -> int:
        """Return the process ID of the Traefik that gets new connections, or 0."""
        for task in self.assignments().tasks.values():
            if is_proxy(task.service_name, task.container):
                status = self.statuses().get(task.id)
                if status and status.state is task.desired_state is TaskState.RUNNING:
                    return self.controllers.make(task).state().pid
        return 0


class KeepalivedController:
    """Starts, follows and stops keepalived; implements `task_controller.Controller`."""

    def __init__(self, task: AssignedTask, parts: KeepalivedControllers) -> None:
        self._task = task
        self._parts = parts
        self._host = parts.host
        self._address = address_of_task(task.service_name, task.container)
        self._engine = parts.controllers.make(task)
        self._keeper: PeerUpdater | None = None

    async def prepare(self) -> None:
        if self._engine.find_container() is not None:
            return
        program = await asyncio.to_thread(find_keepalived)
        if program is None:
            raise RuntimeFailure(
                f"this host has no keepalived: run `{INSTALL_COMMAND}` there", retryable=True
            )
        spec = await asyncio.to_thread(
            prepare_container, self._task.container, program, self._host.directory
        )
        spec = replace(spec, image=await empty_image(self._parts.images, FLOATING_SERVICE))
        await self._parts.controllers.make(replace(self._task, container=spec)).create()

    async def start(self) -> None:
        try:
            async with self._parts.lock:
                if not self._pid():
                    await self._write_files()
                await self._engine.start()
        except ClusterError:
            await self._clean_up()
            raise
        await prioritize(self._engine, "keepalived")

    async def _write_files(self) -> None:
        plan = self._parts.plan()
        if plan is None or plan.address != self._address or plan.own is None:
            raise RuntimeFailure("no manager has sent the other nodes yet", retryable=True)
        # A restore replaces the tasks that are newer than its backup; visitors still use those.
        if plan.is_restored and not self._host.has_just_run(self._address):
            raise RuntimeFailure(f"the floating IP is {RESTORED}", retryable=True)
        if self._is_other_running():
            raise RuntimeFailure("the previous keepalived is still stopping", retryable=True)
        await asyncio.to_thread(self._host.clean_up)
        now = monotonic()
        keeper = self._keep(
            State(task=self._task.id, plan=plan, role_since=now, changed_at=now)
        )
        await keeper.configure()
        keeper.note_start()

    def _keep(self, state: State) -> PeerUpdater:
        parts = self._parts
        self._keeper = PeerUpdater(
            self._host,
            state,
            parts.plan,
            parts.traefik,
            parts.is_shutting_down,
            parts.is_current,
        )
        return self._keeper

    def _pid(self) -> int:
        container = self._engine.find_container()
        return container.state.pid if container and container.state.running else 0

    def _is_other_running(self) -> bool:
        """Whether the host's files and address belong to another task's keepalived."""
        state = self._host.load()
        if state is None or state.task == self._task.id:
            return False
        other = self._parts.controllers.make(replace(self._task, id=TaskID(state.task)))
        container = other.find_container()
        return container is not None and container.state.running

    @contextlib.asynccontextmanager
    async def _following(self) -> AsyncIterator[PeerUpdater | None]:
        """Keep the files current during the block. A restarted agent continues from them."""
        state = self._host.load()
        if state is None or state.task != self._task.id or not self._pid():
            yield None
            return
        keeper = self._keeper or self._keep(state)
        keeper.state = state
        loop = Loop("floating IP", partial(keeper.run, self._pid), fails_upgrade=False)
        async with alongside(self._parts.run_loop(loop)):
            yield keeper

    async def wait(self) -> bool:
        try:
            await self._end_if_outdated()
            async with self._following():
                has_ended = await self._engine.wait()
        except Exception:
            await self._engine.kill()  # if it still runs, nothing would follow it
            await self._clean_up()
            raise
        if has_ended:
            await self._clean_up()
        return has_ended

    async def _end_if_outdated(self) -> None:
        container = self._engine.find_container()
        mounts = container.record.host_config.mounts if container else None
        if await asyncio.to_thread(is_outdated, self._pid(), mounts or ()):
            await self._engine.shutdown()
            raise RuntimeFailure("replaced: as Shoal 0.4 started it, it ignores its priority")

    async def shutdown(self) -> None:
        async with self._following() as keeper:
            if keeper is not None:
                keeper.is_stopping = True
                await self._hand_over(keeper)
        await self._engine.shutdown()
        await self._clean_up()

    async def _hand_over(self, keeper: PeerUpdater) -> None:
        """Wait until another node has the address, if the cluster still wants it."""
        deadline = monotonic() + HANDOVER_SECONDS
        while self._pid() and is_floating_ip(self._address):
            plan = self._parts.plan() or keeper.state.plan
            assigned = self._parts.assignments().tasks.get(self._task.id)
            if plan.address != self._address:
                return
            if monotonic() >= deadline:
                is_kept = assigned is not None and assigned.desired_state is TaskState.SHUTDOWN
                if not (is_kept and plan.may_keep) or self._parts.is_shutting_down():
                    return
                report_delay(f"keeps {self._address} until another node can take it")
            await asyncio.sleep(TICK_SECONDS)

    async def remove(self) -> None:
        await self._engine.remove()
        await self._clean_up()

    async def _clean_up(self) -> None:
        async with self._parts.lock:
            if not self._pid() and not self._is_other_running():
                await asyncio.to_thread(self._host.clean_up)

    def progress(self) -> str:
        return self._engine.progress()

    def state(self) -> ContainerState:
        return self._engine.state()
