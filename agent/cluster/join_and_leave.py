"""`docker swarm init`, `join` and `leave`, and restoring a backup: they need no manager."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

import msgspec

from agent.cluster.leave_calls import leave_managers
from agent.cluster.local_manager import check_force_new_cluster, check_restore_in_place
from agent.cluster.mesh_entry import entered_mesh
from agent.cluster.node_lifecycle import NodeLifecycle
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.aio.waiting import wait_for_event
from shoal.common.cluster import advertise
from shoal.common.cluster.join_client import Joined, JoiningHost, MeshRequired, has_mesh, join
from shoal.common.cluster.known_managers import save_managers
from shoal.common.engine_http.body import decode
from shoal.common.host.config import HostConfig
from shoal.common.host.data_key_files import LOCKED_MESSAGE, is_locked
from shoal.common.host.ports import AGENT_PORT, MANAGER_PORTS, check_free
from shoal.common.pki.certificates import Role, new_key_pem
from shoal.common.pki.identity import Identity
from shoal.model.api.mesh import MeshCandidate, MeshHostOptions, MeshMembership
from shoal.model.api.routes.shoal_routes import BACKUP_RESTORE, BACKUP_VERIFY, RECREATE
from shoal.model.cluster_backups import HostState
from shoal.model.defaults import spec_of_init
from shoal.model.errors import ClusterError, FailedPrecondition, InvalidArgument, Unavailable
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.spec.cluster import InitRequest
from shoal.model.validate.cluster import check_init
from shoal.model.validate.node import check_availability

JOIN_SECONDS = 20.0
FIRST_ASSIGNMENTS_SECONDS = 3.0
_FINISH_SECONDS = 60.0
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
DAMAGED_LEAVES = (
    "Leaving with `--force` deletes the node's tasks and, on a manager, its copy of the store."
)


class JoinRequest(SwarmJSON, frozen=True, kw_only=True):
    """The body of `POST /swarm/join`."""

    listen_addr: str = ""
    advertise_addr: str = ""
    data_path_addr: str = ""
    remote_addrs: tuple[str, ...] = ()
    join_token: str = ""
    availability: str = ""


class JoinAndLeave:
    """The commands that change this host's cluster membership. They run one at a time.

    An init, a join and a leave are finished even if their client is gone. Half of one would
    leave a host that is neither a node nor able to become one.

    Args:
        config: the host's configuration, without advertised addresses.
        cluster: this host as a node.
        detach_all: disconnects standalone containers from the cluster's networks.
        check_data_path: raises if VXLAN reaches none of the given managers.
    """

    def __init__(
        self,
        config: HostConfig,
        cluster: NodeLifecycle,
        detach_all: Callable[[], Awaitable[None]],
        check_data_path: Callable[[Sequence[str]], Awaitable[None]],
    ) -> None:
        self._config = config
        self._cluster = cluster
        self._detach_all = detach_all
        self._check_data_path = check_data_path
        self._lock = asyncio.Lock()

    async def init(self, body: bytes) -> tuple[int, bytes]:
        """Create a cluster on this host, or force a new one; return (status, JSON)."""
        return await uninterrupted(self._init(body), _FINISH_SECONDS)

    async def _init(self, body: bytes) -> tuple[int, bytes]:
        request = decode(body, InitRequest)
        async with self._lock:
            if request.force_new_cluster and self._cluster.identity is not None:
                return 200, await self._force_new(request, self._cluster.identity.get())
            self._check_in_no_cluster()
            check_init(request)
            wanted = advertise.RequestedAddresses(
                listen=request.listen_addr,
                advertise=request.advertise_addr,
                data_path=request.data_path_addr,
            )
            config = await self._choose_addresses(wanted)
            try:
                check_free(config, (*MANAGER_PORTS, AGENT_PORT))
            except ClusterError:
                advertise.forget_addresses(self._config)
                raise
            status, answer = await self._cluster.manager.create_cluster(
                body, self._cluster.routes()
            )
            if status != 200:
                await self._cluster.manager.stop()
                advertise.forget_addresses(self._config)
                return status, answer
            event = self._cluster.node.next_assignments
            own = (config.manager_address,)
            save_managers(self._config.state, own)
            self._cluster.use_identity(self._cluster.identity_store.load(), own)
        await _first_assignments(event)
        return status, answer

    async def _choose_addresses(self, wanted: advertise.RequestedAddresses) -> HostConfig:
        """Save the addresses. A mesh is removed unless its address is the advertised one."""
        mesh = self._cluster.mesh
        if mesh.address and wanted.advertise.partition(":")[0] in (mesh.address, mesh.device):
            mesh.require_working()
            wanted = _inside_mesh(wanted, mesh.address, self._config)
        else:
            await mesh.remove()
        config = await asyncio.to_thread(advertise.choose_addresses, self._config, wanted)
        await mesh.refresh()  # it guards the chosen ports
        return config

    async def prepare_mesh(self, options: MeshHostOptions) -> MeshCandidate:
        """Create this host's WireGuard key, unless it has one."""
        async with self._lock:
            self._check_in_no_cluster()
            return await self._cluster.mesh.prepare(options, self._cluster.routes())

    async def apply_mesh(self, membership: MeshMembership) -> None:
        """Set up the mesh before init or join, or replace the peers of a node."""
        async with self._lock:
            if self._cluster.agent is not None:
                _check_keeps_address(membership, advertise.mesh_address(self._config))
            await self._cluster.mesh.apply(membership)
            self._cluster.retry_after_removal()

    async def remove_mesh(self) -> None:
        """Undo `prepare_mesh` and `apply_mesh`."""
        async with self._lock:
            if self._cluster.agent is not None or self._cluster.damage:
                raise FailedPrecondition(
                    "this host is in a cluster: `docker swarm leave` takes it out of the"
                    " cluster and its mesh"
                )
            await self._cluster.mesh.remove()

    async def _force_new(self, request: InitRequest, me: Identity) -> bytes:
        """Make this host the only manager; return the node id as JSON once ready."""
        check_force_new_cluster(request, me.role, self._cluster.config, self._cluster.removed)
        await self._cluster.manager.force_new_cluster(spec_of_init(request))
        return msgspec.json.encode(me.node_id)

    async def join(self, request: JoinRequest) -> None:
        """Join an existing cluster; when joining as a manager, wait until it is ready."""
        joined, event = await uninterrupted(self._become_node(request), _FINISH_SECONDS)
        if joined.identity.role is Role.MANAGER:
            await self._cluster.manager.wait_until_joined(JOIN_SECONDS)
        await _first_assignments(event)
        if self._cluster.agent is not None:
            await self._check_data_path(
                [m.node_id for m in self._cluster.agent.state().managers]
            )

    async def _become_node(self, request: JoinRequest) -> tuple[Joined, asyncio.Event]:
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
            try:
                joined = await self._request_identity(request, wanted)
            except MeshRequired:
                mesh, routes = self._cluster.mesh, self._cluster.routes()
                async with entered_mesh(mesh, wanted, request.join_token, routes) as inside:
                    joined = await self._request_identity(request, inside)
            await self._cluster.mesh.refresh()  # the manager may have named other ports
            save_managers(self._config.state, joined.managers)
            await asyncio.to_thread(self._cluster.identity_store.save, joined.identity)
            event = self._cluster.node.next_assignments
            self._cluster.use_identity(joined.identity, joined.managers)
        return joined, event

    async def _request_identity(
        self, request: JoinRequest, wanted: advertise.RequestedAddresses
    ) -> Joined:
        """Choose this host's addresses and get its certificate; a failure saves nothing."""
        try:
            config = await self._choose_addresses(wanted)
        except advertise.NeedsIPv4:
            if not self._cluster.mesh.address and await has_mesh(
                wanted.manager, request.join_token
            ):
                raise MeshRequired from None
            raise
        newcomer = JoiningHost(
            hostname=config.hostname,
            address=config.address,
            availability=request.availability or "active",
            is_in_mesh=bool(self._cluster.mesh.address),
        )
        try:
            async with asyncio.timeout(JOIN_SECONDS):
                return await join(
                    wanted.manager,
                    request.join_token,
                    newcomer,
                    new_key_pem(),
                    self._take_ports,
                )
        except TimeoutError as error:
            advertise.forget_addresses(self._config)
            raise Unavailable(
                f"no manager at {wanted.manager} responded within {JOIN_SECONDS:.0f} s"
            ) from error
        except ClusterError:
            advertise.forget_addresses(self._config)
            raise

    def _take_ports(self, agent_port: int) -> None:
        check_free(advertise.follow_agent_port(self._config, agent_port), (AGENT_PORT,))

    async def leave(self, *, force: bool) -> None:
        """Remove this host's tasks, manager and identity."""
        await uninterrupted(self._leave(force=force), _FINISH_SECONDS)

    async def _leave(self, *, force: bool) -> None:
        async with self._lock:
            agent, current = self._cluster.agent, self._cluster.identity
            if self._cluster.damage:
                if not force:
                    raise Unavailable(f"{self._cluster.damage}. {DAMAGED_LEAVES}")
                await self._detach_all()
                await self._cluster.leave_damaged()
                return
            if agent is None or current is None:
                raise Unavailable(NOT_IN_CLUSTER)
            if current.get().role is Role.MANAGER and not self._cluster.removed:
                if not force:
                    raise Unavailable(MANAGER_LEAVES)
                await leave_managers(agent, current.get())
            await self._detach_all()
            await self._cluster.leave()

    async def restore_backup(
        self, snapshot: bytes, own: HostState, address: str, *, force: bool, has_origin: bool
    ) -> bytes:
        """Become the only manager of a snapshot's cluster; return the report as JSON."""
        target = f"{BACKUP_RESTORE.path()}?force={force:d}&origin={has_origin:d}"
        async with self._lock:
            if self._cluster.identity is not None:
                check_restore_in_place(
                    self._cluster.identity.get().role, self._cluster.removed, force=force
                )
                return await self._cluster.manager.restore_in_place(
                    target, snapshot, own, address
                )
            if self._cluster.damage:
                check_restore_in_place(Role.MANAGER, "", force=force)
            answer, event = await self._restore_anew(target, snapshot, own, address)
        await _first_assignments(event)
        return answer

    async def recreate(self, body: bytes, own: HostState, address: str) -> bytes:
        """Become the first node of a new cluster with a backup's state; return its summary."""
        async with self._lock:
            self._check_in_no_cluster()
            answer, event = await self._restore_anew(RECREATE.path(), body, own, address)
        await _first_assignments(event)
        return answer

    async def _restore_anew(
        self, target: str, body: bytes, own: HostState, address: str
    ) -> tuple[bytes, asyncio.Event]:
        await self._choose_addresses(advertise.RequestedAddresses(advertise=address))
        try:
            answer = await self._cluster.manager.restore_anew(target, body, own)
        except ClusterError:
            if not self._cluster.damage:  # else users may still repair it
                await asyncio.to_thread(self._cluster.identity_store.remove)
            raise
        event = self._cluster.node.next_assignments
        await self._cluster.restore()
        return answer, event

    async def verify_backup(self, snapshot: bytes, own: HostState) -> bytes:
        """Verify a snapshot on a host that runs no manager; return the result as JSON."""
        async with self._lock:
            if is_locked(self._config):
                raise Unavailable(LOCKED_MESSAGE)
            try:
                return await self._cluster.manager.send_backup(
                    BACKUP_VERIFY.path(), snapshot, own
                )
            finally:
                await self._cluster.manager.stop_process()
                if self._cluster.is_manager:  # it was promoted meanwhile
                    await self._cluster.manager.start(())

    def _check_in_no_cluster(self) -> None:
        if self._cluster.damage:
            raise Unavailable(
                f"This node is already part of a swarm, but {self._cluster.damage}"
            )
        if self._cluster.agent is not None:
            raise Unavailable(ALREADY_IN_CLUSTER)


def _inside_mesh(
    wanted: advertise.RequestedAddresses, address: str, config: HostConfig
) -> advertise.RequestedAddresses:
    """Override the settings of `host.toml` that would send traffic outside the mesh."""
    if wanted.data_path not in ("", address):
        raise InvalidArgument(
            f"DataPathAddr: in a mesh, containers' traffic uses the mesh address {address}",
            field="DataPathAddr",
        )
    is_bound = config.listen_address and wanted.listen in ("", advertise.DEFAULT_LISTEN)
    return msgspec.structs.replace(
        wanted, data_path=address, listen=address if is_bound else wanted.listen
    )


def _check_keeps_address(membership: MeshMembership, address: str) -> None:
    if not address:
        raise FailedPrecondition(
            "this host is in a cluster without a mesh, and a running cluster cannot get one"
        )
    if membership.address != address:
        raise FailedPrecondition(
            f"this node has the mesh address {address}, not {membership.address[:60]!r}: is it"
            " a node of another cluster?"
        )


async def _first_assignments(event: asyncio.Event) -> None:
    """Wait for the first assignments, so `docker node ls` shows the node as ready.

    The host has already joined; if the managers are slow, the wait just times out.
    """
    await wait_for_event(event, FIRST_ASSIGNMENTS_SECONDS)
