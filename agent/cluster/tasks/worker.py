"""The worker: runs the tasks that managers assign to this node, and sets up their networks.

New assignments are written to the journal before tasks or volumes follow them, statuses soon
after they change. Networks and routes do not wait for a stalled disk, because visitors would be
sent to tasks that are gone. `restore` loads the journal, so that a restarted agent adopts its
containers and continues without a manager. `agent.cluster.session.manager_session` talks to the
managers.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import Protocol

import structlog
from msgspec import Struct, field
from msgspec.structs import replace

from agent.cluster.session.assignments import NOTHING
from agent.cluster.session.status_report import Reports
from agent.cluster.tasks.restored_claims import with_lost_claims_marked
from agent.cluster.tasks.task_journal import Entry, Journal, without_secrets
from agent.ingress.proxy_tasks import ProxyTasks
from agent.loops import Loop, RunLoop
from agent.runtime.task_controller import Controller
from agent.task import state_machine
from agent.task.boot_gate import BootGate
from agent.task.manager import TaskManager
from shoal.common.aio.backoff import Backoff
from shoal.common.aio.stalls import awake_timeout
from shoal.common.aio.waiting import wait_for_condition
from shoal.common.clock import Clock
from shoal.model.assignment import (
    AssignedNetwork,
    AssignedTask,
    AssignedVolumes,
    Assignments,
    IngressSet,
    ManagerSet,
    MeshPart,
    NetworkEndpoint,
    NetworkService,
    Payload,
    Stamp,
)
from shoal.model.errors import ClusterError
from shoal.model.ids import NetworkID, ServiceID, TaskID
from shoal.model.objects import TaskStatus
from shoal.model.replication.records import AssignedReplication
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why

_log = structlog.get_logger(__name__)

NETWORK_RETRY_SECONDS = 1.0
TASK_RETRY = Backoff(first=1.0, cap=60.0)
JOURNAL_DELAY_SECONDS = 0.25
"""Statuses are journaled in batches after this delay. A crash only repeats a task's step."""
JOURNAL_STALL_SECONDS = 3.0
"""How long networks and routes wait for the journal."""


class Controllers(Protocol):
    """Creates task controllers."""

    def make(self, task: AssignedTask) -> Controller:
        """Return a controller for one task; it finds the task's container if there is one."""
        ...

    def owned(self) -> Iterable[TaskID]:
        """Return the tasks that have a container on this host."""
        ...


class ClusterNetwork(Protocol):
    """The cluster's network on this host. Raises only `shoal.model.errors`."""

    async def set_mesh(self, mesh: MeshPart, *, is_booting: bool = False) -> None:
        """Join the mesh as assigned; leave it if the subnet is empty. Idempotent.

        `is_booting`: no manager has answered since the host's boot.
        """
        ...

    async def set_networks(self, assignments: Assignments) -> None:
        """Set up the cluster networks of this host's containers, synchronously.

        Uses the networks, endpoints and services of these assignments. Idempotent.
        """
        ...

    async def set_ingress(self, ingress: IngressSet) -> None:
        """Publish exactly these ports. Idempotent."""
        ...


class Payloads(Protocol):
    """Holds secrets, configs and credentials for the controllers, in memory only."""

    def update(self, assignments: Assignments) -> None:
        """Replace all content with that of these assignments."""
        ...


class WorkerLinks(Struct, frozen=True, kw_only=True):
    """What a `Worker` drives on its host, apart from its tasks' controllers.

    Attributes:
        proxies: None for a node without an ingress.
        assign_replication: gets only what a manager sends: the replicators keep their own
            saved records.
        boot_id: of the host's present boot.
    """

    payloads: Payloads
    network: ClusterNetwork
    proxies: ProxyTasks | None
    assign_volumes: Callable[[AssignedVolumes], Awaitable[None]]
    assign_replication: Callable[[AssignedReplication], None]
    run_loop: RunLoop
    boot_gate: BootGate = field(default_factory=BootGate)
    boot_id: str = ""


class Worker:
    """All tasks of this node."""

    def __init__(
        self,
        journal: Journal,
        controllers: Controllers,
        links: WorkerLinks,
        reports: Reports,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self._journal = journal
        self._controllers = controllers
        self._links = links
        self._payloads = links.payloads
        self._network = links.network
        self._proxies = links.proxies
        self._reports = reports
        self._clock = clock
        self._rng = rng
        self._journal_content = Entry()
        self._assignments = NOTHING
        self._statuses: dict[TaskID, TaskStatus] = {}
        self._managers: dict[TaskID, TaskManager] = {}
        self._unsaved = asyncio.Event()
        self._writing: asyncio.Future[None] | None = None
        self._running = NOTHING
        self._postponed: Assignments | None = None
        """Assignments whose tasks wait for a stalled journal."""
        self._network_retry = asyncio.Event()
        self._network_lock = asyncio.Lock()
        self._mesh: MeshPart | None = None
        self._was_booting = False
        self._networks: _Networks | None = None
        self._ingress: IngressSet | None = None
        self._started: asyncio.Queue[TaskManager] = asyncio.Queue()
        self._removed: set[TaskID] = set()
        self._has_failed_updates = False
        self._ended = asyncio.Event()
        self._strays_removed = False
        self._is_from_earlier_boot = False
        """Whether the tasks still follow assignments from before the host's boot."""
        self._incarnation = 0
        """Of the assignments; `raise_stamp` can put the stamp ahead of them."""

    @property
    def reports(self) -> Reports:
        """The statuses of this node's tasks, for the managers."""
        return self._reports

    @property
    def stamp(self) -> Stamp:
        """The version (stamp) of the newest assignments applied."""
        return self._journal_content.stamp

    @property
    def assignments(self) -> Assignments:
        """The last assignments."""
        return self._assignments

    @property
    def network_applied(self) -> bool:
        """Whether the kernel's network and Traefik match the last assignments."""
        assignments = self._assignments
        return (
            assignments.mesh == self._mesh
            and self._networks is not None
            and _unchanged(self._networks, _networks(assignments))
            and assignments.ingress == self._ingress
            and (self._proxies is None or self._proxies.loaded)
        )

    def statuses(self) -> dict[TaskID, TaskStatus]:
        """Return the newest status of each task."""
        return dict(self._statuses)

    # -- assignments

    async def restore(self) -> None:
        """Load networks and tasks from the journal, before containers are adopted."""
        content = await asyncio.to_thread(self._journal.load)
        self._journal_content = content
        # COMPAT(stored 0.8): Its journal has no boot ID, so only the gate tells of a boot.
        has_booted = content.boot_id not in ("", self._links.boot_id)
        self._is_from_earlier_boot = has_booted or self._links.boot_gate.is_closed
        self._statuses = dict(content.statuses)
        self._assignments, self._incarnation = content.assignments, content.stamp.incarnation
        await self._assign_volumes()
        await self._set_up_network()
        if self._proxies is not None:
            await self._proxies.restore(content.assignments)
        self._update_tasks(content.assignments)

    def resume(self, secrets: Mapping[str, Payload], configs: Mapping[str, Payload]) -> None:
        """Add stored secrets, configs and routes to the journal's assignments, after a boot."""
        self._assignments = replace(self._assignments, secrets=secrets, configs=configs)
        self._payloads.update(self._assignments)
        if self._proxies is not None:
            self._proxies.update(self._assignments)

    async def apply(self, stamp: Stamp, assignments: Assignments) -> None:
        """Apply new assignments; return once they are journaled and in progress.

        If the disk stalls, return once networks and routes follow them; the rest comes later.
        """
        if self._proxies is not None:
            self._proxies.expect_update()
        # First, because writes wait for it.
        self._links.assign_replication(assignments.volumes.replication)
        if stamp.incarnation != self._incarnation:
            marked = with_lost_claims_marked(self._assignments, assignments)
            await self._links.assign_volumes(marked)
        self._assignments, self._incarnation = assignments, stamp.incarnation
        self._payloads.update(assignments)
        self._journal_content = Entry(stamp=stamp, boot_id=self._links.boot_id)
        try:
            async with awake_timeout(JOURNAL_STALL_SECONDS):
                await self._save()
        except TimeoutError:
            await self._update_routes(assignments)
            self._postponed = assignments
            self._unsaved.set()
            return
        await self._assign_volumes()
        await self._update_routes(assignments)  # networks first, since the tasks need them
        self._postponed = None
        self._run_assigned(assignments)

    async def _update_routes(self, assignments: Assignments) -> None:
        await self._set_up_network()
        if self._proxies is not None:
            self._proxies.update(assignments)

    async def _save_and_catch_up(self) -> None:
        """Write the journal, and then run the assignments that waited for that write.

        They are skipped if newer assignments have begun to run meanwhile.
        """
        await self._wait_for_writer()  # assignments may be postponed during this wait
        postponed = self._postponed
        running = self._running
        await self._save()
        if postponed is None:
            return
        await self._assign_volumes()
        if self._postponed is not None and self._running is running:
            self._postponed = None if self._postponed is postponed else self._postponed
            self._run_assigned(postponed)

    def _run_assigned(self, assignments: Assignments) -> None:
        self._running, self._is_from_earlier_boot = assignments, False
        self._update_tasks(assignments)
        if not self._strays_removed:
            self._strays_removed = True
            self._remove_unknown_containers()

    async def raise_stamp(self, stamp: Stamp, managers: ManagerSet) -> None:
        """Save a newer stamp and manager list, so older assignments are rejected."""
        self._assignments = replace(self._assignments, managers=managers)
        self._journal_content = replace(self._journal_content, stamp=stamp)
        await self._save()

    async def release(self) -> None:
        """Forget mesh, ports and journal when leaving the cluster.

        Call `remove_all` while `run` is active, then cancel `run`, then call this.
        """
        self._journal_content, self._assignments, self._statuses = Entry(), NOTHING, {}
        self._removed.clear()
        await self._wait_for_writer()  # it must not recreate the removed journal
        self._payloads.update(NOTHING)
        await self._assign_volumes()
        await self._network.set_ingress(IngressSet())
        await self._network.set_networks(NOTHING)
        await self._network.set_mesh(MeshPart())
        self._mesh, self._networks, self._ingress = None, None, None
        await asyncio.to_thread(self._journal.remove)

    async def remove_all(self, rest: Assignments = NOTHING) -> None:
        """Stop and remove every task of this node; return when none is left.

        `rest` is what remains of the assignments; it has no tasks.
        """
        self._assignments, self._running, self._postponed = rest, NOTHING, None
        if self._proxies is not None:
            self._proxies.update(NOTHING)
        self._update_tasks(NOTHING)
        await wait_for_condition(self._ended, lambda: not self._managers)

    async def _assign_volumes(self) -> None:
        await self._links.assign_volumes(self._assignments.volumes)

    def _update_tasks(self, assignments: Assignments) -> None:
        self._has_failed_updates = False
        for task in assignments.tasks.values():
            try:
                self._update_task(task)
            except Exception as error:  # noqa: BLE001 - one task's error must not stop the others
                self._report_error(task.id, error)
                self._has_failed_updates = True
                self._network_retry.set()
        for key, manager in self._managers.items():
            if key not in assignments.tasks:
                manager.update(_to_remove(manager.task))
        for key in self._removed - assignments.tasks.keys():
            self._removed.discard(key)
            self._forget_task(key)

    def _update_task(self, task: AssignedTask) -> None:
        if task.attached:
            return  # a user's container, which the engine runs
        manager = self._managers.get(task.id)
        if manager is not None:
            manager.update(task)
        elif task.id not in self._removed:
            self._start_task(task)

    def _report_error(self, task: TaskID, error: Exception) -> None:
        """Log an unexpected error, and show it in the task's status."""
        _log.error("unexpected error in a task", task=task, exc_info=error)
        self._show_error(task, error)

    def _show_error(self, task: TaskID, error: Exception) -> None:
        now = self._clock.now()
        sentence = Why.WILL_RETRY(detail=f"internal error: {error!r}").text
        status = self._statuses.get(task) or state_machine.accepted(now)
        if status.message != sentence:
            self._on_status(
                task, replace(status, timestamp=now, message=sentence, err=sentence)
            )

    def _remove_unknown_containers(self) -> None:
        """Remove containers of tasks that neither journal nor managers know; done once."""
        for key in self._controllers.owned():
            if key not in self._assignments.tasks and key not in self._managers:
                _log.warning("removing container of an unknown task", task=key)
                unknown = AssignedTask(
                    id=key, service_id=ServiceID(""), service_name="", name=""
                )
                try:
                    self._start_task(_to_remove(unknown))
                except Exception as error:  # noqa: BLE001 - one task's error must not stop others
                    self._report_error(key, error)

    def _start_task(self, task: AssignedTask) -> None:
        last_status = self._statuses.get(task.id)
        status = last_status or state_machine.accepted(self._clock.now())
        manager = TaskManager(
            task,
            status,
            self._controllers.make(task),
            self._on_status,
            self._clock,
            self._rng,
            wait_until_stored=self._reports.wait_until_stored,
            boot_gate=self._links.boot_gate,
            is_from_earlier_boot=self._is_from_earlier_boot,
        )
        self._managers[task.id] = manager
        self._on_status(task.id, status)
        self._started.put_nowait(manager)

    def _on_status(self, task: TaskID, status: TaskStatus) -> None:
        self._statuses[task] = status
        manager = self._managers.get(task)
        self._reports.put(task, status, is_held=manager is not None and manager.is_held)
        if status.state > TaskState.RUNNING:
            self._ended.set()
        self._unsaved.set()

    # -- running tasks

    async def run(self) -> None:
        """Run all tasks until cancelled; cancelling stops no container.

        It can be run again and resumes all its tasks; leaving a cluster relies on that.
        """
        self._started = asyncio.Queue()
        for task_manager in self._managers.values():
            self._started.put_nowait(task_manager)
        loops = [
            Loop("journal", self._keep_journal),
            Loop("cluster network", self._keep_network),
        ]
        if self._proxies is not None:
            loops.append(
                Loop("ingress", partial(self._proxies.run, self._reports.wake_session))
            )
        async with asyncio.TaskGroup() as group:
            for loop in loops:
                group.create_task(self._links.run_loop(loop), name=loop.name)
            while True:
                manager = await self._started.get()
                task = manager.task.id
                run = partial(self._run_task, manager)
                loop = Loop("task", run, of=task, fails_upgrade=False, backoff=TASK_RETRY)
                group.create_task(self._links.run_loop(loop), name=f"task {task}")

    async def _run_task(self, manager: TaskManager) -> None:
        task = manager.task.id
        await wait_for_condition(
            self._ended, lambda: not self._waits_for_forgotten_task(manager.task)
        )
        try:
            await manager.run()
        except Exception as error:
            self._show_error(task, error)
            raise
        del self._managers[task]
        if task in self._assignments.tasks:
            self._removed.add(task)  # its last status is kept until it is no longer assigned
        else:
            self._forget_task(task)
        self._ended.set()

    def _waits_for_forgotten_task(self, task: AssignedTask) -> bool:
        """Whether a task must wait for an unassigned task that writes to its mounts.

        Managers run one task per volume at a time, but a restored backup may lack the older
        task.
        """
        sources = _written_sources(task)
        if not sources or self._statuses[task.id].state >= TaskState.STARTING:
            return False
        return any(
            TaskState.STARTING <= self._statuses[key].state <= TaskState.RUNNING
            and sources & _written_sources(self._managers[key].task)
            for key in self._managers.keys() - self._assignments.tasks.keys()
        )

    def _forget_task(self, task: TaskID) -> None:
        self._statuses.pop(task, None)
        self._reports.forget(task)
        self._unsaved.set()

    async def _keep_journal(self) -> None:
        while True:
            await self._unsaved.wait()
            try:
                await asyncio.sleep(JOURNAL_DELAY_SECONDS)
                await self._save_and_catch_up()
            except asyncio.CancelledError:
                await self._save()  # flush on a clean shutdown
                raise
            except ClusterError as error:  # the disk's problem is reported already
                _log.error("journal not written", reason=str(error))
                self._unsaved.set()
                await asyncio.sleep(NETWORK_RETRY_SECONDS)
            except Exception:
                self._unsaved.set()
                raise

    async def _save(self) -> None:
        """Write the journal. If this is cancelled, a write that has begun goes on."""
        await self._wait_for_writer()  # two writers would use the same temporary file
        self._unsaved.clear()
        content = replace(
            self._journal_content,
            assignments=without_secrets(self._assignments_to_save()),
            statuses=dict(self._statuses),
        )
        loop = asyncio.get_running_loop()
        self._writing = loop.run_in_executor(None, self._journal.save, content)
        await asyncio.shield(self._writing)

    async def _wait_for_writer(self) -> None:
        while self._writing is not None and not self._writing.done():
            await asyncio.wait([self._writing])

    def _assignments_to_save(self) -> Assignments:
        """Return the assignments, with tasks that are still being removed."""
        assignments = self._assignments
        being_removed = {
            key: _to_remove(manager.task)
            for key, manager in self._managers.items()
            if key not in assignments.tasks
        }
        return (
            replace(assignments, tasks={**assignments.tasks, **being_removed})
            if being_removed
            else assignments
        )

    # -- network

    async def _set_up_network(self) -> None:
        """Set up the network as assigned; `run` retries whatever fails."""
        async with self._network_lock:  # an older call must not finish after a newer one
            assignments = self._assignments
            for set_up in (self._set_mesh, self._set_networks, self._set_ingress):
                try:
                    await set_up(assignments)
                except ClusterError as error:  # the others are still set up
                    _log.warning("cluster network not set up yet", reason=str(error))
                    self._network_retry.set()
                except Exception:  # noqa: BLE001 - one failure must not stop the others
                    _log.exception("cluster network not set up yet")
                    self._network_retry.set()

    async def _set_mesh(self, assignments: Assignments) -> None:
        is_booting = self._links.boot_gate.is_closed
        if assignments.mesh != self._mesh or is_booting != self._was_booting:
            await self._network.set_mesh(assignments.mesh, is_booting=is_booting)
            self._mesh, self._was_booting = assignments.mesh, is_booting

    async def _set_networks(self, assignments: Assignments) -> None:
        networks = _networks(assignments)
        if self._networks is None or not _unchanged(self._networks, networks):
            await self._network.set_networks(assignments)
            self._networks = networks

    async def _set_ingress(self, assignments: Assignments) -> None:
        if assignments.ingress != self._ingress:
            await self._network.set_ingress(assignments.ingress)
            self._ingress = assignments.ingress

    async def _keep_network(self) -> None:
        while True:
            await self._network_retry.wait()
            await asyncio.sleep(NETWORK_RETRY_SECONDS)
            self._network_retry.clear()
            await self._set_up_network()
            if self._has_failed_updates and self._postponed is None:
                self._update_tasks(self._assignments)
            self._reports.wake_session()  # the session reports that the network is set up


_Networks = tuple[
    Mapping[NetworkID, AssignedNetwork],
    Mapping[str, NetworkEndpoint],
    Mapping[str, NetworkService],
]


def _networks(assignments: Assignments) -> _Networks:
    return assignments.networks, assignments.endpoints, assignments.services


def _unchanged(old: _Networks, new: _Networks) -> bool:
    """Compare by identity: `session.assignments` keeps objects that did not change."""
    return all(a is b for a, b in zip(old, new, strict=True))


def _written_sources(task: AssignedTask) -> set[str]:
    return {
        mount.source for mount in task.container.mounts if mount.source and not mount.read_only
    }


def _to_remove(task: AssignedTask) -> AssignedTask:
    """Return the task marked as drained and to be removed, without a manager."""
    return replace(task, desired_state=TaskState.REMOVE, drained=True)
