"""Create a cluster with a mesh, and join hosts to it, through the hosts' APIs.

Every function can be called again after an interruption. A call that fails or is cancelled
takes its host out of the mesh again, unless that host has become a node. No node is ever taken
out: the quorum may need its vote, and the repeated command finishes its join.
Used by `shoal cluster create`, `shoal node add` and `shoal sandbox up`.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial

from msgspec.structs import replace

from shoal.cli.client.api import Client
from shoal.cli.client.host_info import SwarmState, swarm_state
from shoal.cli.cluster.nodes import set_role
from shoal.model.api.mesh import HostMesh, MeshCandidate, MeshHostOptions, MeshMembership
from shoal.model.api.routes import docker_routes, shoal_routes
from shoal.model.errors import (
    ClusterError,
    ErrorCode,
    FailedPrecondition,
    NotFound,
    Unavailable,
)
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.mesh import MeshPeer, MeshTopology
from shoal.model.mesh_addresses import choose_subnet, first_address
from shoal.model.spec.cluster import InitRequest
from shoal.model.subnet_conflicts import APP_POOLS

HANDSHAKE_SECONDS = 10
"""How long a new host waits for a manager to respond inside the mesh."""
_STEP_SECONDS = 120
_UNDO_SECONDS = 30

_RESTORE_SECONDS = 900

Found = Callable[[Client, str], Awaitable[None]]
"""Makes a host with this mesh address the first manager."""


class _JoinTokens(SwarmJSON, frozen=True, kw_only=True):
    worker: str
    manager: str


class _Swarm(SwarmJSON, frozen=True, kw_only=True):
    join_tokens: _JoinTokens


async def prepare_host(client: Client, options: MeshHostOptions) -> MeshCandidate:
    """Have the host create its WireGuard key, unless it has one. Refused in a cluster."""
    async with _time_limit(f"{client.url} did not create its WireGuard key", _STEP_SECONDS):
        path = shoal_routes.MESH_HOST_PREPARE.path()
        return await client.call("POST", path, MeshCandidate, body=options)


async def create_cluster(
    client: Client,
    candidate: MeshCandidate,
    *,
    other_routes: Iterable[str],
    pools: Sequence[str] = APP_POOLS,
    restore: Found | None = None,
) -> SwarmState:
    """Create a mesh and a cluster with this host as its only manager.

    `other_routes` are the subnets of the hosts that will join; the mesh must not overlap them.
    Overlay networks get their subnets from `pools`. With `restore`, the cluster does not begin
    empty, and keeps the pools of its backup.
    """
    async with _time_limit(f"{candidate.name} did not respond", _STEP_SECONDS):
        node = await swarm_state(client)
        if node.node_id:
            await _require_own_key(client, candidate)
            return node
    subnet = choose_subnet([*candidate.routes, *other_routes, *pools])
    address = first_address(subnet)
    topology = MeshTopology(
        subnet=subnet,
        peers=(replace(candidate.as_peer(address), is_manager=True),),
    )
    seconds = _RESTORE_SECONDS if restore else _STEP_SECONDS
    async with (
        _undo_on_failure(candidate, client),
        _time_limit(f"{candidate.name} did not create the cluster", seconds),
    ):
        await _apply(client, MeshMembership(address=address, topology=topology), 0)
        await (restore or partial(_init, pools))(client, address)
        return await swarm_state(client)


async def _init(pools: Sequence[str], client: Client, address: str) -> None:
    request = InitRequest(advertise_addr=address, default_addr_pool=tuple(pools))
    await client.send("POST", docker_routes.SWARM_INIT.path(), body=request)


async def join_cluster(
    manager: Client,
    client: Client,
    candidate: MeshCandidate,
    role: str,
    *,
    handshake_seconds: float = HANDSHAKE_SECONDS,
) -> SwarmState:
    """Add the host to the mesh, and join it to the cluster as a `manager` or `worker`.

    A manager may not have its vote yet when this returns. A failure may remove the host's key,
    so the next attempt starts with `prepare_host`.
    """
    async with _time_limit(f"{candidate.name} or the manager did not respond", _STEP_SECONDS):
        node = await swarm_state(client)
        peer = await _find_peer(manager, candidate)
        if node.node_id:
            if peer is None or peer.node_id != node.node_id:
                raise _in_another_cluster(candidate)
            return node
        if peer is not None and peer.node_id:  # a copy of a node's disk; that node must stay
            await client.send("DELETE", shoal_routes.MESH_HOST_REMOVE.path())
            candidate = await prepare_host(client, candidate.options)
        tokens = (await manager.get(docker_routes.SWARM_INSPECT.path(), _Swarm)).join_tokens
        token = {"manager": tokens.manager, "worker": tokens.worker}[role]
    async with (
        _undo_on_failure(candidate, client, manager),
        _time_limit(f"{candidate.name} did not join the cluster", _STEP_SECONDS),
    ):
        path = shoal_routes.MESH_MEMBER_ADD.path()
        membership = await manager.call("POST", path, MeshMembership, body=candidate)
        mesh = await _apply(client, membership, handshake_seconds)
        request = {
            "AdvertiseAddr": membership.address,
            "RemoteAddrs": [_nearest_manager(await swarm_state(manager), mesh)],
            "JoinToken": token,
        }
        await _join(client, request)
        return await swarm_state(client)


async def join_without_mesh(manager: Client, client: Client, role: str) -> None:
    """Join a host to a cluster that `docker swarm init` has created."""
    async with _time_limit(f"{client.url} did not join the cluster", _STEP_SECONDS):
        tokens = (await manager.get(docker_routes.SWARM_INSPECT.path(), _Swarm)).join_tokens
        state = await swarm_state(manager)
        managers = state.remote_managers or ()
        # Another manager may be lost, and its address may now be this very host's.
        running = [peer for peer in managers if peer.node_id == state.node_id]
        request = {
            "RemoteAddrs": [peer.addr for peer in running or managers],
            "JoinToken": tokens.manager if role == "manager" else tokens.worker,
        }
        await _join(client, request)


async def _join(client: Client, request: Mapping[str, object]) -> None:
    try:
        await client.send("POST", docker_routes.SWARM_JOIN.path(), body=request)
    except Unavailable as error:
        if error.code != ErrorCode.JOIN_CONTINUES:
            raise


async def _apply(client: Client, membership: MeshMembership, seconds: float) -> HostMesh:
    path = shoal_routes.MESH_HOST_APPLY.path()
    query = {"wait": f"{seconds:g}"}
    return await client.call("PUT", path, HostMesh, body=membership, query=query)


def _nearest_manager(cluster: SwarmState, mesh: HostMesh) -> str:
    """Return `IP:PORT` of a manager that the host reaches, without a relay if possible."""
    kinds = {path.peer: path.kind for path in mesh.paths}
    addresses = [manager.addr for manager in cluster.remote_managers or ()]
    if not addresses:
        raise Unavailable("the cluster lists no manager yet; run the command again")
    order = ("direct", "relayed", "none")
    return min(addresses, key=lambda addr: order.index(kinds.get(addr.split(":")[0], "none")))


async def _require_own_key(client: Client, candidate: MeshCandidate) -> None:
    try:
        mesh = await client.get(shoal_routes.MESH_HOST_STATUS.path(), HostMesh)
    except NotFound as error:
        raise _in_another_cluster(candidate) from error
    if mesh.public_key != candidate.public_key:
        raise _in_another_cluster(candidate)


def _in_another_cluster(candidate: MeshCandidate) -> FailedPrecondition:
    return FailedPrecondition(
        f"{candidate.name} is already a node of another cluster; "
        "run `docker swarm leave` there to take it out"
    )


async def _find_peer(manager: Client, candidate: MeshCandidate) -> MeshPeer | None:
    topology = await manager.get(shoal_routes.MESH_TOPOLOGY.path(), MeshTopology)
    return next((p for p in topology.peers if p.public_key == candidate.public_key), None)


async def _remove_member(manager: Client, candidate: MeshCandidate) -> None:
    """Remove a key that its host has deleted, and a node whose identity it has never saved."""
    with suppress(NotFound):
        peer = await _find_peer(manager, candidate)
        if peer is None:
            return
        if peer.node_id:
            await set_role(manager, peer.node_id, "worker")
            path = docker_routes.NODE_REMOVE.path(id=peer.node_id)
            await manager.send("DELETE", path, query={"force": "1"})
        else:
            path = shoal_routes.MESH_MEMBER_REMOVE.path(address=peer.address)
            await manager.send("DELETE", path)


@asynccontextmanager
async def _time_limit(failure: str, seconds: float) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError as error:
        raise Unavailable(f"{failure} within {seconds:g} s") from error


async def _undo(candidate: MeshCandidate, client: Client, manager: Client | None) -> str:
    """Take a host that is no node out of the mesh. Return what is left, if anything.

    The host itself decides, after any join in progress. The cluster forgets its key only then.
    """
    try:
        async with _time_limit("no response", _UNDO_SECONDS):
            try:
                with suppress(NotFound):
                    await client.send("DELETE", shoal_routes.MESH_HOST_REMOVE.path())
            except FailedPrecondition:
                return f"{candidate.name} has become a node, and stays one."
            if manager is not None:
                await _remove_member(manager, candidate)
    except ClusterError as problem:
        return f"{candidate.name} may still be in the mesh: {problem}."
    return ""


@asynccontextmanager
async def _undo_on_failure(
    candidate: MeshCandidate, client: Client, manager: Client | None = None
) -> AsyncIterator[None]:
    try:
        yield
    except BaseException as error:
        if left := await _undo(candidate, client, manager):
            advice = f"{left} To finish, run this command again."
            if isinstance(error, ClusterError):
                raise Unavailable(f"{error}\n{advice}") from error
            error.add_note(advice)
        raise
