"""Joining and leaving: `swarm init`, `join` and `leave` on this host, and changes of its role.

Owns the identity on disk and the `ClusterAgent`, which exists while the host has an identity.
Serves the three calls that need no manager (`POST /swarm/init|join|leave`); `agent.api.cluster`
forwards all other cluster calls to a manager. Built by `agent.__main__`.
"""

import asyncio
import contextlib
import random
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec
import structlog

from agent.cluster.certificate_renewal import CertificateClient
from agent.cluster.cluster_agent import ClusterAgent
from agent.cluster.leave_calls import announce_leave, leave_managers
from agent.cluster.local_manager import (
    LocalManager,
    check_force_new_cluster,
    check_restore_in_place,
)
from agent.cluster.network_attachment import Attachment, AttachmentClient, AttachRequest
from shoal.common.aio.background_loops import StoppableGroup, stoppable_group
from shoal.common.clock import Clock
from shoal.common.cluster import advertise
from shoal.common.cluster.certificate_renewal import RenewalLoop, follow_identity
from shoal.common.cluster.join_client import JoiningHost, join
from shoal.common.cluster.known_managers import load_managers, save_managers
from shoal.common.engine_http.body import decode
from shoal.common.host.config import HostConfig
from shoal.common.host.data_key_files import LOCKED_MESSAGE, is_locked
from shoal.common.host.ports import AGENT_PORT, MANAGER_PORTS, check_free
from shoal.common.host.supervisor_client import SupervisorClient
from shoal.common.pki.certificates import Role, new_key_pem
from shoal.common.pki.identity import CurrentIdentity, Identity, IdentityStore
from shoal.model.api.shoal_routes import BACKUP_RESTORE, BACKUP_VERIFY
from shoal.model.assignment import Assignments, ManagerAddress
from shoal.model.backup import HostState
from shoal.model.defaults import spec_of_init
from shoal.model.errors import (
    ClusterError,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Unavailable,
)
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.ids import NodeID, TaskID
from shoal.model.spec.cluster import InitRequest, RemoteManager
from shoal.model.validate.cluster import check_init
from shoal.model.validate.node import check_availability

_log = structlog.get_logger(__name__)

JOIN_SECONDS = 20.0
ENDPOINT_SECONDS = 10.0
FIRST_ASSIGNMENTS_SECONDS = 3.0
ALREADY_IN_CLUSTER = (
    'This node is already part of a swarm. Use "docker swarm leave" to leave this swarm and'
    " join another one."
)
NOT_IN_CLUSTER = "This node is not part of a swarm"
MANAGER_LEAVES = (
    "You are attempting to leave the swarm on a node that is participating as a manager. "
    "The only way to restore a swarm that has lost consensus is to reinitialize it with "
    "`--force-new-cluster`. Use `--force` to suppress this message."
)


class JoinRequest(SwarmJSON, frozen=True, kw_only=True):
    """The body of `POST /swarm/join`."""

    listen_addr: str = ""
    advertise_addr: str = ""
    data_path_addr: str = ""
    remote_addrs: tuple[str, ...] = ()
    join_token: str = ""
    availability: str = ""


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
        make: MakeAgent,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self._config = config
        self._manager = LocalManager(config, host)
        self._make = make
        self._clock = clock
        self._rng = rng
        self._store = IdentityStore(Path(config.state) / "identity")
        self._agent: ClusterAgent | None = None
        self._attachments: AttachmentClient | None = None
        self._assignments_event = asyncio.Event()
        self._current: CurrentIdentity | None = None
        self._renewal: RenewalLoop | None = None
        self._has_identity = asyncio.Event()
        self._identity_removed = asyncio.Event()  # set when this host leaves its cluster
        self._node_tasks: StoppableGroup | None = None
        self._ended = asyncio.Event()
        self._removed = ""
        self.detach_all: Callable[[], Awaitable[None]] | None = None
        """Takes users' containers off the cluster's networks, before this host leaves it."""
        self.routes: Callable[[], Sequence[str]] = tuple  # the host's own routes
        self.check_data_path: Callable[[Sequence[str]], Awaitable[None]] | None = None
        """Raises if VXLAN reaches none of these managers, after a join."""
        # One of init, join and leave at a time, since each changes what the others check.
        self._lock = asyncio.Lock()
        self._journal_loading = asyncio.Lock()  # no session opens before the journal is read

    @property
    def config(self) -> HostConfig:
        """The host's configuration, with the addresses that it joined its cluster with."""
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
        """Why the cluster no longer knows this node; empty while it does."""
        return self._removed

    async def wait_for_identity(self) -> CurrentIdentity:
        """Wait until this host is a node, and return its identity."""
        while self._current is None:
            await self._has_identity.wait()
        return self._current

    async def wait_until_left(self, current: CurrentIdentity) -> None:
        """Wait until this host has given up that identity."""
        removed_event = self._identity_removed
        if self._current is current:
            await removed_event.wait()

    # -- running as a node

    async def restore(self) -> None:
        """Load identity and journal from disk; call it before the engine adopts containers."""
        try:
            identity = self._store.load()
        except NotFound:
            return
        self._use_identity(identity, self._join_addresses(identity))
        if self._agent is None:
            return
        async with self._journal_loading:
            await self._agent.restore()
        if identity.role is Role.MANAGER:  # the journal may have this manager's old address
            own = ManagerAddress(node_id=identity.node_id, address=self.config.manager_address)
            self._agent.set_managers((*self._agent.state().managers, own))

    def _join_addresses(self, identity: Identity) -> Sequence[str]:
        """Return the managers this node joined through, for when the journal has none yet."""
        known = load_managers(self._config.state)
        if identity.role is Role.WORKER:
            return known
        return (*known, self.config.manager_address)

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
        try:
            async with stoppable_group() as group:
                self._node_tasks = group
                group.start(renewal.run(), name="certificate renewal")
                group.start(self._follow_role(), name="role")
                group.start(follow_identity(self._store, current), name="identity on disk")
                group.start(agent.run(), name="node")
        except* PermissionDenied as denied:
            self._removed = str(denied.exceptions[0])
            _log.error("the cluster does not know this node any more", reason=self._removed)
            self._has_identity.clear()
            if self._current is not None and self._current.get().role is Role.MANAGER:
                await self._manager.stop_removed()
        finally:
            self._node_tasks = None
            self._ended.set()

    def _use_identity(self, identity: Identity, managers: Sequence[str]) -> None:
        current = CurrentIdentity(identity)
        first = [ManagerAddress(node_id=NodeID(""), address=each) for each in managers]
        agent = self._make(self.config, current, first, self._on_assignments)
        client = CertificateClient(current, agent.manager_addresses, self._clock)
        self._attachments = AttachmentClient(current, agent.manager_addresses)
        self._current, self._agent = current, agent
        self._renewal = RenewalLoop(current, self._store, client.renew, self._clock, self._rng)
        self._removed = ""
        self._identity_removed = asyncio.Event()
        self._ended.clear()
        self._has_identity.set()

    def _on_assignments(self, assignments: Assignments) -> None:
        """Renew the certificate if the cluster wants another role or CA than it has."""
        event, self._assignments_event = self._assignments_event, asyncio.Event()
        event.set()
        if self._current is None or self._renewal is None:
            return
        own = self._current.get()
        if own.role is Role.MANAGER:
            self._manager.set_managers([each.address for each in assignments.managers.managers])
        if assignments.role != own.role.value or assignments.trust not in ("", own.trust):
            self._renewal.force()

    async def _follow_role(self) -> None:
        """Keep this host's manager running exactly while the certificate's role is manager."""
        current = self._current
        if current is None:
            raise NotFound("no identity to follow")
        seen = current.get()
        while True:
            if seen.role is Role.MANAGER:
                known = self._agent.manager_addresses() if self._agent is not None else ()
                await self._manager.start(known)
            else:
                await self._manager.stop()
            seen = await current.changed(seen)

    # -- the three calls

    async def init(self, body: bytes) -> tuple[int, bytes]:
        """Create a cluster on this host, or force a new one; return (status, JSON)."""
        request = decode(body, InitRequest)
        async with self._lock:
            if request.force_new_cluster and self._current is not None:
                return 200, await self._force_new(request, self._current.get())
            self._check_in_no_cluster()
            check_init(request)
            wanted = advertise.RequestedAddresses(
                listen=request.listen_addr,
                advertise=request.advertise_addr,
                data_path=request.data_path_addr,
            )
            config = await asyncio.to_thread(advertise.choose_addresses, self._config, wanted)
            try:
                check_free(config, (*MANAGER_PORTS, AGENT_PORT))
            except ClusterError:
                advertise.forget_addresses(self._config)
                raise
            status, answer = await self._manager.create_cluster(body, self.routes())
            if status != 200:
                await self._manager.stop()
                advertise.forget_addresses(self._config)
                return status, answer
            event = self._assignments_event
            own = (config.manager_address,)
            save_managers(self._config.state, own)
            self._use_identity(self._store.load(), own)
        await _first_assignments(event)
        return status, answer

    async def _force_new(self, request: InitRequest, me: Identity) -> bytes:
        """Have this host's manager go on alone; return the node id as JSON once it is ready."""
        check_force_new_cluster(request, me.role, self.config, self._removed)
        await self._manager.force_new_cluster(spec_of_init(request))
        return msgspec.json.encode(me.node_id)

    async def join(self, request: JoinRequest) -> None:
        """Join an existing cluster; a manager returns once it is ready."""
        async with self._lock:
            self._check_in_no_cluster()
            if not request.remote_addrs:
                raise InvalidArgument(
                    "at least 1 RemoteAddr is required to join", field="RemoteAddrs"
                )
            check_availability(request.availability or "active")
            wanted = advertise.RequestedAddresses(
                listen=request.listen_addr,
                advertise=request.advertise_addr,
                data_path=request.data_path_addr,
                manager=request.remote_addrs[0],
            )
            config = await asyncio.to_thread(advertise.choose_addresses, self._config, wanted)
            newcomer = JoiningHost(
                hostname=config.hostname,
                address=config.address,
                availability=request.availability or "active",
            )
            try:
                async with asyncio.timeout(JOIN_SECONDS):
                    joined = await join(
                        request.remote_addrs[0],
                        request.join_token,
                        newcomer,
                        new_key_pem(),
                        self._take_ports,
                    )
            except TimeoutError as error:
                advertise.forget_addresses(self._config)
                raise Unavailable(
                    f"no manager at {request.remote_addrs[0]} answered within "
                    f"{JOIN_SECONDS:.0f} s"
                ) from error
            except ClusterError:
                advertise.forget_addresses(self._config)
                raise
            save_managers(self._config.state, joined.managers)
            await asyncio.to_thread(self._store.save, joined.identity)
            event = self._assignments_event
            self._use_identity(joined.identity, joined.managers)
        if joined.identity.role is Role.MANAGER:
            await self._manager.wait_until_joined(JOIN_SECONDS)
        await _first_assignments(event)
        if self.check_data_path is not None and self._agent is not None:
            await self.check_data_path([m.node_id for m in self._agent.state().managers])

    def _take_ports(self, agent_port: int) -> None:
        check_free(advertise.follow_agent_port(self._config, agent_port), (AGENT_PORT,))

    async def leave(self, *, force: bool) -> None:
        """Remove this host's tasks, manager and identity."""
        async with self._lock:
            agent, current = self._agent, self._current
            if agent is None or current is None:
                raise Unavailable(NOT_IN_CLUSTER)
            if current.get().role is Role.MANAGER and not self._removed:
                if not force:
                    raise Unavailable(MANAGER_LEAVES)
                await leave_managers(agent, current.get())
            if self.detach_all is not None:
                await self.detach_all()
            self._has_identity.clear()
            if self._node_tasks is not None:
                self._node_tasks.stop()
                await self._ended.wait()
            if not self._removed:
                await announce_leave(agent, current)
            await self._manager.stop()
            await agent.leave()
            self._agent = self._current = self._renewal = self._attachments = None
            self._identity_removed.set()
            self._removed = ""
            await asyncio.to_thread(self._store.remove)
            advertise.forget_addresses(self._config)
            _log.info("left the cluster", node=current.get().node_id)

    # -- backups

    async def restore_backup(
        self, snapshot: bytes, own: HostState, address: str, *, force: bool
    ) -> bytes:
        """Become the only manager of a snapshot's cluster; return the report as JSON."""
        target = f"{BACKUP_RESTORE.path()}?force={force:d}"
        async with self._lock:
            if self._current is not None:
                check_restore_in_place(self._current.get().role, self._removed, force=force)
                return await self._manager.restore_in_place(target, snapshot, own, address)
            try:
                answer = await self._manager.restore_anew(target, snapshot, own, address)
            except ClusterError:
                await asyncio.to_thread(self._store.remove)
                raise
            event = self._assignments_event
            await self.restore()
        await _first_assignments(event)
        return answer

    async def verify_backup(self, snapshot: bytes, own: HostState) -> bytes:
        """Verify a snapshot on a host that runs no manager; return the result as JSON."""
        async with self._lock:
            if is_locked(self._config):
                raise Unavailable(LOCKED_MESSAGE)
            try:
                return await self._manager.send_backup(BACKUP_VERIFY.path(), snapshot, own)
            finally:
                await self._manager.stop_process()
                if self.is_manager:  # it was promoted meanwhile
                    await self._manager.start(())

    # -- users' containers on cluster networks

    async def attach_network(self, wanted: AttachRequest) -> Attachment:
        """Attach a user's container to a network; return when this host knows the network.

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
                    await self._assignments_event.wait()
        except TimeoutError as error:
            raise Unavailable(
                f"no manager has told this node of its place on network {wanted.network} yet",
                retry_after=1.0,
            ) from error
        return endpoint

    async def detach_network(self, task: TaskID) -> None:
        """Release the endpoint of a container that left the network. Idempotent."""
        if self._attachments is not None:
            await self._attachments.detach(task)

    def endpoints(self) -> dict[TaskID, str]:
        """Return the container id of each endpoint, also if the container no longer exists."""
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
        """Use these managers' addresses, which a manager has sent to this host."""
        if self._agent is not None:
            sent = [ManagerAddress(node_id=NodeID(m.node_id), address=m.addr) for m in managers]
            await self._agent.follow(sent, incarnation)

    def _check_in_no_cluster(self) -> None:
        if self._agent is not None:
            raise Unavailable(ALREADY_IN_CLUSTER)

    def last_assignments(self) -> Assignments:
        """Return the last assignments; empty if this host is in no cluster."""
        return self._agent.worker.assignments if self._agent is not None else Assignments()

    @property
    def is_manager(self) -> bool:
        """Whether this host has a manager that can be asked; read for every API request."""
        if self._agent is None or self._current is None:
            return False
        return self._current.get().role is Role.MANAGER and not is_locked(self._config)

    def swarm_section(self) -> dict[str, Any]:
        """Return the `Swarm` section of `docker info`, as far as this node knows it."""
        agent, current = self._agent, self._current
        if agent is None or current is None:
            return {
                "NodeID": "",
                "NodeAddr": "",
                "LocalNodeState": "inactive",
                "ControlAvailable": False,
                "Error": "",
                "RemoteManagers": None,
            }
        found = agent.state().swarm_section()
        if current.get().role is Role.MANAGER and is_locked(self._config):
            found |= {"LocalNodeState": "locked", "Error": LOCKED_MESSAGE}
        if self._removed:
            found |= {"LocalNodeState": "error", "Error": self._removed}
        return {**found, "NodeAddr": self.config.address, "ControlAvailable": self.is_manager}


async def _first_assignments(event: asyncio.Event) -> None:
    """Wait for the first assignments: then `docker node ls` shows the new node as ready.

    The host is a node already; if its managers are slow, this ends and the rest follows later.
    """
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(FIRST_ASSIGNMENTS_SECONDS):
            await event.wait()
