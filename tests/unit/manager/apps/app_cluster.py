"""A manager and control loop in virtual time, with fake agents driven by image names.

`slow` takes 30 s to become healthy, `crash` fails after a second, `job` completes after ten,
`once` after one, and `third-try` after two crashes. `stuck` stays preparing, and `hung` stays
starting. `modern` is rejected as if by an older agent. `lingering` takes 500 s to stop,
and `draining` 25 s. `silent` runs, but does not respond to probes.
`other-port` and the other names in `CLOSED_PORTS` report that cause after 30 s. Any other image
runs.
"""

import asyncio
import hashlib
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from typing import Any
from urllib.parse import unquote

import pytest
from msgspec.structs import replace

from manager.apps.api_views.history import history
from manager.apps.commands.deployer import Deployer
from manager.apps.commands.removal import AppRemover
from manager.apps.intents.kinds import Intent
from manager.apps.plan.risk_confirmation import UnconfirmedRisks
from manager.state.serving import is_unhealthy
from manager.state.slot_marks import kept_predecessor
from manager.store import keys
from manager.store.codec import encode
from manager.store.kv import Put
from shoal import __version__
from shoal.model.api.apps.deploys import (
    DeployEvent,
    DeployRequest,
    PlannedChange,
    RollbackRequest,
    Verdict,
)
from shoal.model.api.apps.lifecycle import ScaleRequest
from shoal.model.api.node_checks.tag_lookups import PresentTag
from shoal.model.api.routes.shoal_routes import LISTENING_PORTS, TAG_DIGEST
from shoal.model.api.routes.usage_routes import HOST_LOAD
from shoal.model.api.usage import HostLoad
from shoal.model.apps.listening_ports import PortUse
from shoal.model.apps.risks import RiskyChange
from shoal.model.changes import Event
from shoal.model.defaults import image_of
from shoal.model.ids import NodeID, TaskID
from shoal.model.ingress.port_readiness import closed_port_message
from shoal.model.objects import Service, Task, TaskStatus
from shoal.model.states import TaskState
from shoal.model.stored_causes import CLOSED_PORTS, Why
from tests.builders import host_load
from tests.doubles.consent import begin_with_yes, with_yes
from tests.simulation.virtual_time import VirtualClock, virtual_test
from tests.unit.manager.api.control_loop import control_loop
from tests.unit.manager.api.manager_api import Manager, running_manager
from tests.unit.manager.apps.database_nodes import DatabaseNodes
from tests.unit.manager.apps.node_files import NodeFiles

APP = "shop"
_LIVES = {
    "slow": ((0, TaskState.STARTING), (30, TaskState.RUNNING)),
    "crash": ((0, TaskState.RUNNING), (1, TaskState.FAILED)),
    "job": ((0, TaskState.RUNNING), (10, TaskState.COMPLETE)),
    "once": ((0, TaskState.RUNNING), (1, TaskState.COMPLETE)),
    "hung": ((0, TaskState.STARTING),),
    "modern": ((0, TaskState.REJECTED),),
    "stuck": ((0, TaskState.PREPARING),),
}
_CLOSED_PORTS = {
    cause.name.lower().replace("_", "-"): closed_port_message(80, cause, ["127.0.0.1:8080"])
    for cause in CLOSED_PORTS
}
_LIVES |= dict.fromkeys(_CLOSED_PORTS, ((0, TaskState.STARTING), (30, TaskState.STARTING)))
_STOPS = {"lingering": 500, "draining": 25}
_ERRORS = {
    TaskState.FAILED: "task: non-zero exit (1)",
    TaskState.REJECTED: "there is no shoal.run.publish: blkio-weight, cgroupns",
}
EXIT = "exited with status 1"


def project(**services: str | Mapping[str, Any]) -> dict[str, Any]:
    """Return a Compose document; a string stands for a service with that image."""
    return {
        "services": {
            key: {"image": service} if isinstance(service, str) else service
            for key, service in services.items()
        }
    }


def content_of(image: str) -> str:
    """Return an image's short name, or the one that `AppCluster.moved` gave its digest."""
    name, _, digest = image.partition("@sha256:")
    moved = bytes.fromhex(digest).lstrip(b"\0") if digest.startswith("0" * 16) else b""
    return moved.decode() if moved[:1].isalpha() else name.removesuffix(":latest")


def after(image: str, other: str, condition: str = "healthy", **more: bool) -> dict[str, Any]:
    """Return a service that depends on another."""
    return {
        "image": image,
        "depends_on": {other: {"condition": f"service_{condition}", **more}},
    }


class AppCluster:
    """Deploys the app `shop`. `release` changes all digests; None makes the registry fail."""

    woken: set[NodeID]
    """The nodes that get new assignments, if a test follows `TaskRules`."""

    def __init__(self, manager: Manager, agents: asyncio.TaskGroup) -> None:
        self.manager = manager
        self.memory = manager.memory
        self.deciding: asyncio.Task[None] | None = None  # the first leader's control loop
        self.release: int | None = 1
        self.moved: dict[str, str] = {}  # by repository, the name of its present content
        self.withdrawn: set[str] = set()  # repositories that the registry no longer has
        self.private: set[str] = set()  # repositories that need a login
        self.local: set[str] = set()  # those of images that were loaded in the cluster
        self.limits_anonymous = False  # the registry's rate limit without a login is reached
        self.completes_jobs = False  # whatever their images
        self.platforms: list[dict[str, str]] = []
        self.pulled: list[str] = []  # the names by digest of each image on a manager
        self.events: list[DeployEvent] = []
        self.databases = DatabaseNodes()
        self.volume_options: dict[str, dict[str, str]] = {}
        self.node_files = NodeFiles(manager.memory)
        self.registry_headers: list[str] = []
        # Returns the status that a task gets instead of starting, if any.
        self.start_fault: Callable[[Task], TaskStatus | None] = lambda _: None
        # The same for a task that fetches its image while its predecessor runs.
        self.pull_fault: Callable[[Task], TaskStatus | None] = lambda _: None
        self.silenced: set[TaskID] = set()  # their agents report nothing more
        self.listening: dict[str, list[int]] = {}  # the ports of containers, by their IDs
        self.port_use: dict[str, PortUse] = {}  # likewise, with their clients
        self._deployer = Deployer(manager.operations, manager.clock, self.answer)
        self.load: HostLoad | None = host_load()
        manager.outside.ask_agent = self.answer
        self.remover = AppRemover(manager.operations, manager.clock, APP)
        self._agents = agents
        self._started: set[TaskID] = set()

    async def deploy(
        self, document: Mapping[str, Any], app: str = APP, **options: Any
    ) -> Verdict:
        request = DeployRequest(document=document, **options)
        return await self.roll_out(await self._deployer.project(app, request), request.timeout)

    async def rollback(self, version: int = 0, **options: Any) -> Verdict:
        request = RollbackRequest(version=version, **options)
        return await self.roll_out(await self._deployer.version(APP, request), 0)

    def start[T](self, command: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run a command beside the test."""
        return self._agents.create_task(command)

    async def scale(self, request: ScaleRequest) -> Verdict:
        self.events = events = []

        async def send(event: DeployEvent) -> None:
            events.append(event)

        async def announce(notice) -> None:
            await send(DeployEvent.of(notice))

        watch = await with_yes(lambda own: self._deployer.scale(APP, own), request, announce)
        await watch.run(send)
        return events[-1].verdict

    async def plan(
        self, document: Mapping[str, Any], **options: Any
    ) -> dict[str, PlannedChange]:
        target = await self._deployer.project(APP, DeployRequest(document=document, **options))
        return {
            change.name: change for change in (await self._deployer.dry_run(target)).changes
        }

    async def risks(self, document: Mapping[str, Any], **options: Any) -> list[str]:
        """Return the messages of a dry run's risky changes."""
        target = await self._deployer.project(APP, DeployRequest(document=document, **options))
        return [risk.message for risk in (await self._deployer.dry_run(target)).risks]

    async def unconfirmed_risks(
        self, document: Mapping[str, Any], **options: Any
    ) -> tuple[RiskyChange, ...]:
        with pytest.raises(UnconfirmedRisks) as raised:
            await self.deploy(document, **options)
        return raised.value.risks

    async def roll_out(
        self, target: Intent, patience: int, deployer: Deployer | None = None
    ) -> Verdict:
        self.events = events = [DeployEvent.of(notice) for notice in target.app.notices]

        async def send(event: DeployEvent) -> None:
            events.append(event)

        async def announce(notice) -> None:
            await send(DeployEvent.of(notice))

        follower = await begin_with_yes(deployer or self._deployer, target, patience, announce)
        await follower.run(send)
        assert events[-1].verdict is not None
        return events[-1].verdict

    @property
    def notices(self) -> str:
        return "\n".join(event.notice for event in self.events if event.notice)

    def service(self, name: str) -> Service:
        found = self.memory.service_named(f"{APP}_{name}")
        assert found is not None
        return found

    def running(self, name: str) -> set[TaskID]:
        tasks = self.memory.tasks_of_service(self.service(name).id)
        return {task.id for task in tasks if task.status.state is TaskState.RUNNING}

    def images(self) -> dict[str, str]:
        """Return the image of each service, without digest and default tag."""
        return {
            service.spec.name.removeprefix(f"{APP}_"): image_of(service.spec)
            .partition("@")[0]
            .removesuffix(":latest")
            for service in self.memory.services()
        }

    def versions(self) -> dict[int, str]:
        return {entry.version: entry.state for entry in history(self.memory, APP)}

    async def answer(
        self, node: NodeID, path: str, headers: Mapping[str, str]
    ) -> tuple[int, bytes]:
        if path.startswith(DatabaseNodes.PATHS):
            return self.databases.answer(path)
        if path.startswith("/shoal/host-paths"):
            return self.node_files.answer(node, path)
        if path.startswith("/shoal/host-addresses"):
            return self.node_files.answer_addresses(node, path)
        if path.startswith(LISTENING_PORTS.path(id="")) and path.endswith("own=1"):
            container, _, query = path.rpartition("/")[2].partition("?")
            ports = self.listening.get(container, [])
            return 200, encode(self.port_use.get(container) if "use=1" in query else ports)
        if (name := path.removeprefix("/volumes/")) in self.volume_options:
            return 200, encode({"Name": name, "Options": self.volume_options[name]})
        fixed = {"/version": {"GitCommit": f"shoal-{__version__}"}, HOST_LOAD.path(): self.load}
        if fixed.get(path) is not None:
            return 200, encode(fixed[path])
        if self.pulled and path.startswith("/images/"):
            return 200, encode({"RepoDigests": self.pulled})
        is_head = path.startswith(TAG_DIGEST.path())
        if self.release is None or not (is_head or path.startswith("/distribution/")):
            return 404, encode({"message": "connection refused"})
        self.registry_headers.append(headers["X-Registry-Auth"])
        if is_head:
            return self._present_tag(path)
        digest = path.partition("@sha256:")[2][:64] or self._digest(path)
        return 200, encode(
            {"Descriptor": {"digest": f"sha256:{digest}"}, "Platforms": self.platforms}
        )

    def _present_tag(self, path: str) -> tuple[int, bytes]:
        tag, _, running = unquote(path.partition("image=")[2]).partition("@")
        name, is_anonymous = tag.partition(":")[0], "anonymous=1" in path
        if is_anonymous and self.limits_anonymous:
            return 503, encode({"message": "too many requests"})
        if name in self.withdrawn or (is_anonymous and name in self.private):
            return 404, encode({"message": "manifest unknown"})
        present = f"sha256:{self._digest(f'/distribution/{tag}/json')}"
        found = PresentTag(digest=present, has_moved=present != running)
        return 200, encode(replace(found, is_local=name in self.local))

    def _digest(self, path: str) -> str:
        if name := self.moved.get(path.removeprefix("/distribution/").partition(":")[0]):
            return name.encode().hex().rjust(64, "0")
        return hashlib.sha256(f"{path}{self.release}".encode()).hexdigest()

    def on_events(self, events: Sequence[Event]) -> None:
        for task in (event.after for event in events):
            if (
                not isinstance(task, Task)
                or task.ended
                or task.status.state < TaskState.ASSIGNED
            ):
                continue
            if not task.wanted:
                seconds = _STOPS.get(image_of(task.service_spec).partition(":")[0], 1)
                self._agents.create_task(self._live(task, ((seconds, TaskState.SHUTDOWN),)))
            elif task.status.state is TaskState.ASSIGNED and kept_predecessor(
                self.memory, task
            ):
                self._prepare(task)
            elif task.desired_state > TaskState.READY and task.id not in self._started:
                self._started.add(task.id)
                if (fault := self.start_fault(task)) is not None:
                    self._agents.create_task(self.report(task, fault, delay=0.1))
                    continue
                name = content_of(image_of(task.service_spec)).partition(":")[0]
                if self.completes_jobs and task.job_iteration is not None:
                    name = "once"
                if name == "third-try":
                    tries = len(self.memory.tasks_of_service(task.service_id))
                    name = "crash" if tries < 3 else "once"
                life = _LIVES.get(name, ((1, TaskState.RUNNING),))
                self._start(task, life)

    def _start(self, task: Task, life: Sequence[tuple[int, TaskState]]) -> None:
        if self.node_files.awaits(task):
            self._agents.create_task(self._live_with_files(task, life))
            return
        if not self.node_files.provide(task):
            life = ((0, TaskState.REJECTED),)
        self._agents.create_task(self._live(task, life))

    def _prepare(self, task: Task) -> None:
        if (fault := self.pull_fault(task)) is None:
            self._agents.create_task(self._live(task, ((0, TaskState.READY),)))
        else:
            self._started.add(task.id)
            self._agents.create_task(self.report(task, fault, delay=0.1))

    async def _live_with_files(self, task: Task, life: Sequence[tuple[int, TaskState]]) -> None:
        for _ in range(600):  # a test ends only after its agents
            if (present := self.memory.task(task.id)) is None or not present.wanted:
                return
            if not self.node_files.awaits(present):
                await self._live(task, life)
                return
            await asyncio.sleep(2)

    async def _live(self, task: Task, life: Sequence[tuple[int, TaskState]]) -> None:
        for seconds, state in life:
            await asyncio.sleep(seconds)
            if (present := self.memory.task(task.id)) is None or present.ended:
                return
            if task.id in self.silenced:
                return
            if state is TaskState.SHUTDOWN and is_unhealthy(present):  # as an agent ends it
                failed = TaskStatus(state=TaskState.FAILED, err=Why.STOPPED_UNHEALTHY().text)
                await self.report(task, failed)
                return
            error = _ERRORS.get(state, "")
            if state is present.status.state is TaskState.STARTING:
                error = _CLOSED_PORTS.get(image_of(task.service_spec).partition(":")[0], "")
            await self.report(task, TaskStatus(state=state, err=error))

    async def report(self, task: Task, status: TaskStatus, delay: float = 0) -> None:
        if delay:
            await asyncio.sleep(delay)
        status = replace(status, timestamp=self.manager.clock.now())
        await self.manager.etcd.client().txn(
            (), (Put(keys.status_key(task.id).encode(), encode(status)),)
        )


def simulated(test: Callable[[AppCluster], Awaitable[None]]) -> Callable[[], None]:
    """Run a test on a cluster of its own, for at most three hours of virtual time."""

    async def run() -> None:
        async with (
            running_manager(clock=VirtualClock()) as manager,
            control_loop(manager) as deciding,
            asyncio.timeout(3 * 3600),
            asyncio.TaskGroup() as agents,
        ):
            cluster = AppCluster(manager, agents)
            cluster.deciding = deciding
            stop_listening = manager.memory.listen(cluster.on_events)
            try:
                await test(cluster)
            finally:
                stop_listening()

    async def run_with_plain_failure() -> None:
        """A failed assertion would be shown at the end of three nested exception groups."""
        try:
            await run()
        except ExceptionGroup as group:
            failure: Exception = group
            while isinstance(failure, ExceptionGroup) and len(failure.exceptions) == 1:
                (failure,) = failure.exceptions
            raise failure from failure.__cause__

    return virtual_test(run_with_plain_failure)
