"""A manager with its API, control loop, rollouts and canaries, and simulated nodes."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager

from aiohttp import web
from msgspec.structs import replace

from manager.automation.autoscaling.sleep import Sleep
from manager.cluster_objects.secrets_and_configs import secret_bytes
from manager.cluster_objects.waking import Waker
from manager.ingress.traefik_service import proxy_tasks
from manager.ingress.traffic.watch import TrafficWatch
from manager.orchestration.control_loop.loop import ControlLoop
from manager.store.commit import Commit
from shoal.common.clock import monotonic
from shoal.common.engine_http.callers import forwarded_caller
from shoal.common.engine_http.client import Client
from shoal.common.engine_http.server import EngineServer
from shoal.model.api.apps.probes import Probe, ProbeOutcome
from shoal.model.defaults import image_of
from shoal.model.ingress.api import IngressSpec
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.objects import Service, Task, TaskStatus
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState
from shoal.model.traffic import NodeTraffic
from tests.controllers import run_controller
from tests.doubles.git_jobs import GitServer
from tests.doubles.probes import probe_by_image
from tests.doubles.seeded_ids import SeededIds
from tests.simulation.app_model.connections import connect, serving_agent
from tests.simulation.app_model.specs import CRASH, ERRORS, JOBS, SILENT, Spec
from tests.simulation.virtual_time import VirtualClock
from tests.unit.manager.api.control_loop import ROWS
from tests.unit.manager.api.manager_api import Manager, running_manager
from tests.unit.manager.apps.app_cluster import APP, AppCluster, content_of
from tests.unit.manager.apps.canary_cluster import (
    CanaryCluster,
    await_no_certificates,
    report_ingress_label,
)


class Cluster(AppCluster):
    """Its tasks behave as `Spec.has` says, and `api` is a client of its manager."""

    def __init__(self, manager: Manager, group: asyncio.TaskGroup, api: web.Server) -> None:
        super().__init__(manager, group)
        self.group = group
        self.api = Client("the manager", lambda: asyncio.sleep(0, connect(api)))
        self.canaries = CanaryCluster(self, group)
        self.canaries.is_bad = self._has_errors
        self.git = GitServer(manager, self.api, group)
        self.git.build_seconds = 2
        self.has_sleep = False
        self._requests = 0
        self._ids = SeededIds(9)
        self._leading: list[asyncio.Task[None]] = []
        self._secrets: dict[str, str] = {}
        await_no_certificates(manager)
        manager.outside.probe_service = _probe
        manager.agents.connect = serving_agent(self.answer)

    async def change_leader(self, gap: float = 0) -> None:
        """Replace all that a leader runs, after `gap` seconds without one."""
        self.canaries.resign()
        self.git.resign()
        for task in self._leading:
            task.cancel()
        await asyncio.sleep(gap)
        commit = Commit(self.manager.kv, self.memory, self._ids)
        loop = ControlLoop(ROWS, self.memory, commit, self.manager.clock, self._ids)
        self._leading = [self.group.create_task(loop.run())]
        self.canaries.elect()
        self.git.elect()
        if self.has_sleep:
            self.run_sleep_controller()

    def run_sleep_controller(self) -> None:
        """Let idle services sleep, also under later leaders."""
        self.has_sleep = True
        manager, watch = self.manager, TrafficWatch(self.memory, self._report_traffic)

        def build(context):
            ask = manager.backend.ask_agent
            return Sleep(self.memory, context.commit, watch, manager.clock, ask).reconcile

        controller = run_controller("sleep", manager.kv, self.memory, build)
        self._leading += map(self.group.create_task, (watch.run(), controller))

    async def visit(self) -> None:
        """Send a request to `web`, which wakes it."""
        self._requests += 1
        if web := self.services().get("web"):
            waker = Waker(self.manager.operations.writer, self.memory, self.manager.clock)
            await waker.wake(proxy_tasks(self.memory)[0].node_id, web.id)

    def services(self) -> dict[str, Service]:
        """Return the app's services by their names in the project."""
        return {key_of(s.spec): s for s in self.memory.services_of_app(APP)}

    def described(self, spec: ServiceSpec) -> Spec:
        """Return a spec in the model's terms."""
        container = spec.task_template.container_spec
        values = dict(entry.split("=") for entry in container.env)
        for reference in container.secrets:
            identity = reference.secret_id
            if identity not in self._secrets and (secret := self.memory.secret(identity)):
                self._secrets[identity] = secret_bytes(self.manager.sealer, secret).decode()
            values["key"] = self._secrets.get(identity, "?")
        return Spec(
            image=content_of(image_of(spec)),
            replicas=spec.mode.replicated.replicas if spec.mode.replicated else 1,
            domain=spec.labels.get(DOMAIN_LABEL, "").partition(",")[2].partition(":")[0],
            **values,
        )

    async def _live(self, task: Task, life: Sequence[tuple[int, TaskState]]) -> None:
        spec = task.service_spec
        service = key_of(spec).partition("-")[0]
        if task.wanted and service and self.described(spec).has(CRASH, service):
            life = ((0, TaskState.RUNNING), (1, TaskState.FAILED))
        elif task.wanted and service in JOBS:
            life = ((0, TaskState.RUNNING), (1, TaskState.COMPLETE))
        await super()._live(task, life)

    async def _report_traffic(self, _node: str, _query: object, receive: Callable) -> None:
        while True:
            requests, connections = {f"{APP}_web": self._requests}, {f"{APP}_web": 0}
            receive(NodeTraffic(at=monotonic(), requests=requests, connections=connections))
            await asyncio.sleep(1)

    async def report(self, task: Task, status: TaskStatus, delay: float = 0) -> None:
        await super().report(task, replace(status, addresses=("192.0.2.1",)), delay)

    def _has_errors(self, candidate: ServiceSpec) -> bool:
        return self.described(candidate).has(ERRORS, key_of(candidate).partition("-")[0])


async def _probe(service: Service) -> list[Probe]:
    is_silent = image_of(service.spec).startswith(SILENT)
    outcome = ProbeOutcome.BAD_GATEWAY if is_silent else ProbeOutcome.ANSWERED
    return [replace(probe, outcome=outcome) for probe in await probe_by_image(service)]


def key_of(spec: ServiceSpec) -> str:
    """Return a service's name in the project, or "". That of a canary has a `-`."""
    return spec.name.partition(f"{APP}_")[2]


@asynccontextmanager
async def running_cluster() -> AsyncIterator[Cluster]:
    """Run a cluster with the ingress on. Only a cancellation ends it."""
    async with (
        running_manager(clock=VirtualClock()) as manager,
        EngineServer(manager.router(), identify=forwarded_caller) as server,
        asyncio.TaskGroup() as group,
    ):
        cluster = Cluster(manager, group, await server.protocol_factory())
        stop_listening = manager.memory.listen(cluster.on_events)
        await cluster.change_leader()
        await report_ingress_label(manager)
        await manager.operations.ingress.turn_on(IngressSpec())
        group.create_task(cluster.canaries.visit())
        await asyncio.sleep(5)
        try:
            yield cluster
        finally:
            stop_listening()
