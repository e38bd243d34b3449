"""This host as a node: its identity, its session with the managers, and its role.

Owns the identity on disk and the `ClusterAgent`, which exists while the host has an identity.
`agent.cluster.join_and_leave` creates and removes that identity.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import structlog

from agent.cluster.certificate_renewal import CertificateClient
from agent.cluster.clock_watch import ClockWatch
from agent.cluster.cluster_agent import ClusterAgent
from agent.cluster.journal import Journal
from agent.cluster.leave_calls import announce_leave
from agent.cluster.local_manager import LocalManager
from agent.cluster.machine_admission import MachineAdmission
from agent.cluster.manager_contacts import ManagerContacts
from agent.cluster.network_attachment import Attachment, AttachmentClient, AttachRequest
from agent.mesh.host_mesh import Mesh
from shoal.common.aio.background_loops import StoppableGroup, stoppable_group
from shoal.common.clock import Clock
from shoal.common.cluster import advertise
from shoal.common.cluster.admitted_machine import forget_admission, record_refusal
from shoal.common.cluster.certificate_renewal import RenewalLoop, follow_identity
from shoal.common.cluster.known_managers import load_managers
from shoal.common.cluster.vital_files import keep_spare_copies, why_not_a_node
from shoal.common.host.config import HostConfig
from shoal.common.host.data_key_files import LOCKED_MESSAGE, is_locked
from shoal.common.host.host_problems import HostProblems
from shoal.common.host.supervisor_client import SupervisorClient
from shoal.common.pki.certificates import Role
from shoal.common.pki.identity import CurrentIdentity, Identity, IdentityStore
from shoal.model.assignment import Assignments, ManagerAddress
from shoal.model.errors import AlreadyExists, Internal, NotFound, PermissionDenied, Unavailable
from shoal.model.ids import NodeID, TaskID
from shoal.model.spec.cluster import RemoteManager

_log = structlog.get_logger(__name__)

ENDPOINT_SECONDS = 10.0

MakeAgent = Callable[
    [HostConfig, CurrentIdentity, Sequence[ManagerAddress], Callable[[Assignments], None]],
    ClusterAgent,
]


class HostCluster:
    """This host's membership in a cluster, if it is in one."""

    def __init__(
        self,
        config: HostConfig,
        host: SupervisorClient | None,
        mesh: Mesh,
        make: MakeAgent,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self._config = config
        self.manager = LocalManager(config, host)
        self.mesh = mesh
        self._make = make
        self._clock = clock
        self._rng = rng
        self.identity_store = IdentityStore(Path(config.state) / "identity")
        self._agent: ClusterAgent | None = None
        self._attachments: AttachmentClient | None = None
        self.next_assignments = asyncio.Event()
        self._current: CurrentIdentity | None = None
        self._renewal: RenewalLoop | None = None
        self._has_identity = asyncio.Event()
        self._identity_removed = asyncio.Event()  # set when this host leaves its cluster
        self._node_tasks: StoppableGroup | None = None
        self._ended = asyncio.Event()
        self._removed = ""
        self.damage = ""
        """Which damaged file keeps this host out of its cluster, if any."""
        self.remove_task_containers: Callable[[], Awaitable[None]] | None = None
        self.routes: Callable[[], Sequence[str]] = tuple  # the host's own routes
        self.on_leave: Callable[[], Awaitable[None]] | None = None
        """Awaited when this host leaves its cluster, after its tasks are gone."""
        self.on_removal: Callable[[bool], None] = lambda _: None
        """Told whether the managers deny that this node is a member."""
        self._journal_loading = asyncio.Lock()  # no session opens before the journal is read

    @property
    def config(self) -> HostConfig:
        """The host's configuration, including the addresses it advertised when joining."""
        return advertise.with_advertised_addresses(self._config)

    @property
    def agent(self) -> ClusterAgent | None:
        """The node's session and tasks; None while this host is in no cluster."""
        return self._agent

    @property
    def identity(self) -> CurrentIdentity | None:
        """This node's identity; None while this host is in no cluster."""
        return self._current

    @property
    def removed(self) -> str:
        """The reason this node was removed from the cluster; empty if it is a member."""
        return self._removed

    @property
    def mesh_error(self) -> str:
        """Why this host's mesh does not work; empty if it does, or there is none."""
        return self.mesh.error

    async def wait_for_identity(self) -> CurrentIdentity:
        """Wait until this host is a node, and return its identity."""
        while self._current is None:
            await self._has_identity.wait()
        return self._current

    async def wait_until_left(self, current: CurrentIdentity) -> None:
        """Wait until this host has left the cluster that `current` belongs to."""
        removed_event = self._identity_removed
        if self._current is current:
            await removed_event.wait()

    # -- running as a node

    async def restore(self) -> None:
        """Load identity and journal from disk; call it before the engine adopts containers."""
        identity = None
        with suppress(NotFound, Internal):  # loading also finishes an interrupted renewal
            identity = self.identity_store.load()
        self.damage = why_not_a_node(self._config)
        if identity is None or self.damage:
            return
        # The addresses saved at join are used until the journal has some.
        self.use_identity(identity, load_managers(self._config.state))
        if self._agent is None:
            return
        async with self._journal_loading:
            await self._agent.restore()
        if self.mesh.removal:  # without the mesh, no manager can say it again
            self._removed = self.mesh.removal
            self._has_identity.clear()
            self.on_removal(True)

    async def run(self) -> None:
        """Run as a node whenever there is an identity, until cancelled."""
        while True:
            await self._has_identity.wait()
            await self._run_node()

    async def _run_node(self) -> None:
        async with self._journal_loading:
            agent, renewal, current = self._agent, self._renewal, self._current
        if agent is None or renewal is None or current is None:
            raise NotFound("no identity to live by")
        admission = MachineAdmission(self._config, ManagerContacts(self).ask)
        agent.on_admission = admission.answered
        try:
            async with stoppable_group() as group:
                self._node_tasks = group
                group.start(renewal.run(), name="certificate renewal")
                problems = HostProblems(self._config.run)
                clocks = ClockWatch(current, agent, problems, self._clock, renewal.check_now)
                group.start(clocks.run(), name="clock")
                group.start(admission.record(), name="admission")
                group.start(self._follow_role(agent, current, admission), name="role")
                group.start(
                    follow_identity(self.identity_store, current), name="identity on disk"
                )
                group.start(agent.run(), name="node")
        except* PermissionDenied as denied:
            self._removed = str(denied.exceptions[0])
            _log.error("the cluster does not know this node any more", reason=self._removed)
            self.on_removal(True)
            self._has_identity.clear()
            if self._current is not None and self._current.get().role is Role.MANAGER:
                await self.manager.stop_removed()
            await self.mesh.disconnect(self._removed)
        except* AlreadyExists as refused:
            await self._step_aside(agent, current, str(refused.exceptions[0]))
        finally:
            self._node_tasks = None
            self._ended.set()

    async def _step_aside(
        self, agent: ClusterAgent, current: CurrentIdentity, why: str
    ) -> None:
        """Stop all that this copy of a node does in the original's name. Its data stays."""
        self._removed = why
        _log.error("another machine is this node", reason=why)
        self.on_removal(True)
        self._has_identity.clear()
        await self.mesh.disconnect(why)  # first: its key takes the original's paths
        await asyncio.to_thread(record_refusal, self._config)
        if current.get().role is Role.MANAGER:
            await self.manager.stop_removed()
        await agent.give_up_tasks()

    def retry_after_removal(self) -> None:
        """Ask the managers again, if they said that this node was removed."""
        if self._removed and self._node_tasks is None:
            self._removed = ""
            self.on_removal(False)
            self._ended.clear()
            self._has_identity.set()

    def use_identity(self, identity: Identity, managers: Sequence[str]) -> None:
        """Become a node with this identity, and connect to these managers."""
        current = CurrentIdentity(identity)
        first = [ManagerAddress(node_id=NodeID(""), address=address) for address in managers]
        agent = self._make(self.config, current, first, self._on_assignments)
        agent.own_manager = self.config.manager_address
        agent.mesh_report = self.mesh.report
        self.mesh.report_changed = agent.description_changed
        client = CertificateClient(current, agent.manager_addresses, self._clock)
        client.end_session = agent.end_session
        self._attachments = AttachmentClient(current, agent.manager_addresses)
        self._current, self._agent = current, agent
        self._renewal = RenewalLoop(
            current, self.identity_store, client.renew, self._clock, self._rng
        )
        self._removed = ""
        self._identity_removed = asyncio.Event()
        self._ended.clear()
        self._has_identity.set()

    def _on_assignments(self, assignments: Assignments) -> None:
        """Wake waiters, and renew the certificate if the assigned role or CA has changed."""
        event, self.next_assignments = self.next_assignments, asyncio.Event()
        event.set()
        if assignments.mesh_topology is not None:
            self.mesh.follow(assignments.mesh_topology)
        if self._current is None or self._renewal is None:
            return
        own = self._current.get()
        if own.role is Role.MANAGER:
            self.manager.set_managers(
                [manager.address for manager in assignments.managers.managers]
            )
        if assignments.role != own.role.value or assignments.trust not in ("", own.trust):
            self._renewal.force()

    async def _follow_role(
        self, agent: ClusterAgent, current: CurrentIdentity, admission: MachineAdmission
    ) -> None:
        """Start or stop the local manager whenever the certificate's role changes."""
        if current.get().role is Role.MANAGER and agent.knows_other_managers:
            await admission.wait(self.manager.hold)
        seen = current.get()
        while True:
            keep_spare_copies(self._config)
            if seen.role is Role.MANAGER:
                await self.start_manager()
            else:
                await self.manager.stop()
            seen = await current.changed(seen)

    async def start_manager(self) -> None:
        """Start this node's manager, also if the machine is not admitted yet. Idempotent."""
        if self._agent is not None:
            await self.manager.start(self._agent.manager_addresses())

    async def leave(self) -> None:
        """Stop the node's session, manager and tasks, and delete its identity and mesh."""
        agent, current = self._agent, self._current
        if agent is None or current is None:
            return
        self._has_identity.clear()
        if self._node_tasks is not None:
            if not self._removed:  # else they have ended, and are being cleaned up
                self._node_tasks.stop()
            await self._ended.wait()
        if not self._removed:
            await announce_leave(agent, current)
        await self.manager.stop()
        await agent.leave()
        if self.on_leave is not None:
            await self.on_leave()
        self._agent = self._current = self._renewal = self._attachments = None
        self._identity_removed.set()
        self._removed = ""
        await self._remove_node_files()
        _log.info("left the cluster", node=current.get().node_id)

    async def leave_damaged(self) -> None:
        """Leave without a usable identity, and so without notice to the managers."""
        await self.manager.stop()
        if self.remove_task_containers is not None:
            await self.remove_task_containers()
        await asyncio.to_thread(Journal(Path(self._config.state)).remove)
        await self._remove_node_files()
        self.damage = ""
        _log.info("left the cluster")

    async def _remove_node_files(self) -> None:
        await asyncio.to_thread(self.identity_store.remove)
        await asyncio.to_thread(forget_admission, self._config)
        advertise.forget_addresses(self._config)
        await self.mesh.remove()

    # -- users' containers on cluster networks

    async def attach_network(self, wanted: AttachRequest) -> Attachment:
        """Attach a standalone container to a cluster network, and wait for its endpoint.

        A repeated call returns the same endpoint, also after a restart. Raises what
        `AttachmentClient.attach` does.
        """
        attachments = self._attachments
        if attachments is None:
            raise NotFound(f"network {wanted.network} not found")
        task = await attachments.attach(wanted)
        try:
            async with asyncio.timeout(ENDPOINT_SECONDS):
                while (endpoint := self._endpoint(task)) is None:
                    await self.next_assignments.wait()
        except TimeoutError as error:
            raise Unavailable(
                f"this node has not received its attachment to network {wanted.network} from"
                " a manager yet",
                retry_after=1.0,
            ) from error
        return endpoint

    async def detach_network(self, task: TaskID) -> None:
        """Release the endpoint of a container that left the network. Idempotent."""
        if self._attachments is not None:
            await self._attachments.detach(task)

    def endpoints(self) -> dict[TaskID, str]:
        """Map endpoint task ids to container ids, including containers that are gone."""
        return {
            task.id: task.attached
            for task in self.last_assignments().tasks.values()
            if task.attached
        }

    def _endpoint(self, task: TaskID) -> Attachment | None:
        assigned = self.last_assignments()
        found = assigned.tasks.get(task)
        if found is None or not found.networks:
            return None
        (own,) = found.networks
        known = assigned.networks.get(own.network_id)
        return Attachment(task=task, network=known, endpoint=own) if known is not None else None

    async def set_managers(self, managers: Sequence[RemoteManager], incarnation: int) -> None:
        """Update the list of managers with addresses received from a manager."""
        if self._agent is not None:
            sent = [ManagerAddress(node_id=NodeID(m.node_id), address=m.addr) for m in managers]
            await self._agent.follow(sent, incarnation)

    def last_assignments(self) -> Assignments:
        """Return the last assignments; empty if this host is in no cluster."""
        return self._agent.worker.assignments if self._agent is not None else Assignments()

    @property
    def is_manager(self) -> bool:
        """Whether this host is an unlocked manager. Checked on every API request."""
        if self._agent is None or self._current is None:
            return False
        return self._current.get().role is Role.MANAGER and not is_locked(self._config)

    def swarm_section(self) -> dict[str, Any]:
        """Return the `Swarm` section of `docker info`, from local state only."""
        agent, current = self._agent, self._current
        if agent is None or current is None:
            return {
                "NodeID": "",
                "NodeAddr": "",
                "LocalNodeState": "error" if self.damage else "inactive",
                "ControlAvailable": False,
                "Error": self.damage,
                "RemoteManagers": None,
            }
        found = agent.state().swarm_section()
        if current.get().role is Role.MANAGER and is_locked(self._config):
            found |= {"LocalNodeState": "locked", "Error": LOCKED_MESSAGE}
        if self._removed:
            found |= {"LocalNodeState": "error", "Error": self._removed}
        return {**found, "NodeAddr": self.config.address, "ControlAvailable": self.is_manager}
