"""Connects a new machine to the running nodes of a backup's mesh, before a restore.

No node knows the machine's key, and no manager is left to announce it. So the nodes get it over
ssh, and the restore can then ask them what they run.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.cli.client.remote_host import open_hosts
from shoal.model.api.mesh import HostMesh, MeshCandidate, MeshHostOptions, MeshMembership
from shoal.model.api.routes import shoal_routes
from shoal.model.errors import (
    ClusterError,
    FailedPrecondition,
    NotFound,
    ResourceExhausted,
    Unavailable,
)
from shoal.model.formats.addresses import address_to_int
from shoal.model.mesh import MeshPeer, MeshTopology
from shoal.model.mesh_addresses import free_address
from shoal.model.validate.mesh import check_routes

HANDSHAKE_SECONDS = 30.0
_NOTICE_SECONDS = 15.0  # agents notice a lost manager after two heartbeats


class _Session(Struct):
    """The needed part of a `HostState`."""

    manager: str = ""


class _Node(NamedTuple):
    """A running node, with its membership from before the restore."""

    client: Client
    membership: MeshMembership


@asynccontextmanager
async def open_nodes(
    destinations: Sequence[str], identity_file: str | None
) -> AsyncIterator[list[Client]]:
    """Yield a client for each ssh destination."""
    async with open_hosts(destinations, identity_file) as hosts, AsyncExitStack() as stack:
        yield [await stack.enter_async_context(host.api()) for host in hosts]


@asynccontextmanager
async def inside_mesh(
    client: Client,
    backup: MeshTopology,
    others: Sequence[Client],
    options: MeshHostOptions,
    *,
    force: bool,
) -> AsyncIterator[str]:
    """Make the host a peer of `others`, and yield its mesh address.

    If the block fails, a host that was not in the mesh before is taken out of it again.
    """
    nodes = [await _running_node(other, backup) for other in others]
    await _check_managers_are_lost(others)
    before = await _membership_in(client, backup)
    if not (nodes or before or force):
        _check_no_worker_is_left_out(backup)
    prepare = shoal_routes.MESH_HOST_PREPARE.path()
    candidate = await client.call("POST", prepare, MeshCandidate, body=options)
    try:
        check_routes(backup.subnet, candidate)
        address = before.address if before else _free_address(backup, nodes, candidate)
        own = replace(candidate.as_peer(address), is_manager=True)
        alone = MeshMembership(address=address, topology=replace(backup, peers=()))
        await _apply(
            client, _with_peers(before or alone, [*(n.membership.own_peer for n in nodes), own])
        )
        for node in nodes:
            await _apply(node.client, _with_peers(node.membership, [own]))
        await _wait_for_paths(client, own, nodes)
        yield address
    except ClusterError as error:
        if before is None and (problems := await _undo(client, nodes)):
            raise Unavailable("\n".join([str(error), *problems])) from error
        raise


async def _membership_in(client: Client, backup: MeshTopology) -> MeshMembership | None:
    """Return the host's membership, if it has a peer in common with the backup's mesh."""
    with suppress(NotFound):
        mesh = await client.get(shoal_routes.MESH_HOST_STATUS.path(), HostMesh)
        keys = {peer.public_key for peer in mesh.membership.topology.peers}
        if not keys.isdisjoint(peer.public_key for peer in backup.peers):
            return mesh.membership
    return None


async def _running_node(client: Client, backup: MeshTopology) -> _Node:
    membership = await _membership_in(client, backup)
    if membership is None:
        raise FailedPrecondition(
            f"{client.url} is not in the mesh of the backup's cluster: leave it out of --node"
        )
    return _Node(client, membership)


async def _check_managers_are_lost(nodes: Sequence[Client]) -> None:
    """A working manager would take the new key off its nodes, and two clusters would result."""
    path, follower = shoal_routes.HOST_STATE.path(), Follower()
    for node in nodes:
        session = await follower.ask(node.get, path, _Session)
        while manager := session.manager:
            if follower.waited > _NOTICE_SECONDS:
                raise FailedPrecondition(
                    f"{node.url} still has a working manager at {manager}: stop the managers"
                    " first, or run `shoal restore --force` on one of them; changes since the"
                    " backup are lost"
                )
            session = await follower.poll(node.get, path, _Session)


def _check_no_worker_is_left_out(backup: MeshTopology) -> None:
    if workers := sorted(p.name for p in backup.peers if p.node_id and not p.is_manager):
        raise FailedPrecondition(
            "the backup's cluster has a mesh, and no node knows this host's key: add --node"
            f" USER@HOST for each node that still runs (the workers were {', '.join(workers)})."
            " If none does, add --force"
        )


def _free_address(
    backup: MeshTopology, nodes: Sequence[_Node], candidate: MeshCandidate
) -> str:
    topologies = (backup, *(node.membership.topology for node in nodes))
    taken = {peer.address for topology in topologies for peer in topology.peers}
    if (address := free_address(backup.subnet, taken)) is None:
        raise ResourceExhausted(
            f"the mesh's subnet {backup.subnet} has no free address for {candidate.name}"
        )
    return address


def _with_peers(membership: MeshMembership, added: Sequence[MeshPeer]) -> MeshMembership:
    """Add peers; each replaces any earlier one with its address or key."""
    peers = list(membership.topology.peers)
    for new in added:
        peers = [
            p for p in peers if p.address != new.address and p.public_key != new.public_key
        ]
        peers.append(new)
    peers.sort(key=lambda peer: address_to_int(peer.address))
    return replace(membership, topology=replace(membership.topology, peers=tuple(peers)))


async def _apply(client: Client, membership: MeshMembership) -> None:
    await client.send("PUT", shoal_routes.MESH_HOST_APPLY.path(), body=membership)


async def _wait_for_paths(client: Client, own: MeshPeer, nodes: Sequence[_Node]) -> None:
    follower = Follower()
    while True:
        mesh = await follower.poll(client.get, shoal_routes.MESH_HOST_STATUS.path(), HostMesh)
        reached = {path.peer for path in mesh.paths if path.kind != "none"}
        silent = [node.client.url for node in nodes if node.membership.address not in reached]
        if not silent:
            return
        if follower.waited > HANDSHAKE_SECONDS:
            raise Unavailable(
                f"{own.name} has no WireGuard path to {', '.join(silent)} after"
                f" {HANDSHAKE_SECONDS:g} s: open port {own.port}/udp on {own.name}, and give"
                " its public IP address with --advertise-addr if it is behind NAT"
            )


async def _undo(client: Client, nodes: Sequence[_Node]) -> list[str]:
    """Take the host out of the mesh; return what could not be undone."""
    try:
        with suppress(NotFound):
            await client.send("DELETE", shoal_routes.MESH_HOST_REMOVE.path())
    except ClusterError as error:  # the restore may have succeeded, and then needs its peers
        return [f"{client.url} stays in the mesh: {error}"]
    problems = []
    for node in nodes:
        try:
            await _apply(node.client, node.membership)
        except ClusterError as error:
            problems.append(f"{node.client.url} keeps the new host's key: {error}")
    return problems
