"""Decides which hosts become members of the mesh, and binds them to their nodes. Pure."""

from datetime import datetime

from msgspec.structs import replace

from manager.state.keyed_changes import insert, put
from manager.state.mesh.topology import is_removed, topology_of
from manager.state.view import View, mesh_of
from shoal.model.api.mesh import MeshCandidate, MeshMembership
from shoal.model.changes import Change, Delete, Update
from shoal.model.errors import (
    Conflict,
    FailedPrecondition,
    NotFound,
    ResourceExhausted,
    Unavailable,
)
from shoal.model.ids import NodeID
from shoal.model.mesh import MESH_SETTINGS, MeshMember, MeshPeer, MeshSettings
from shoal.model.mesh_addresses import free_address
from shoal.model.validate.mesh import check_routes

NO_MESH = (
    "this cluster has no mesh, because it was created with `docker swarm init`: add hosts with"
    " `shoal node add USER@HOST`, or the command that `docker swarm join-token worker` prints"
)


def initial_records(
    membership: MeshMembership, node: NodeID, now: datetime
) -> tuple[MeshSettings, MeshMember]:
    """Return the mesh records of a new cluster, whose only node is this host."""
    topology = membership.topology
    settings = MeshSettings(
        id=MeshSettings.id_for(MESH_SETTINGS),
        created_at=now,
        updated_at=now,
        subnet=topology.subnet,
        is_join_port_open=topology.is_join_port_open,
    )
    return settings, member_of(membership.own_peer, node, now)


def member_of(peer: MeshPeer, node: str, now: datetime) -> MeshMember:
    """Return the record of a host that is known as a peer."""
    return MeshMember(
        id=MeshMember.id_for(peer.address),
        created_at=now,
        updated_at=now,
        address=peer.address,
        public_key=peer.public_key,
        name=peer.name,
        node_id=node,
        port=peer.port,
        allows_relay=peer.allows_relay,
        given_endpoints=peer.given_endpoints,
        own_addresses=peer.own_addresses,
    )


def admit(
    view: View, candidate: MeshCandidate, now: datetime
) -> tuple[tuple[Change, ...], str]:
    """Return the changes that make a validated candidate a member, and its mesh address.

    A known key keeps its address and its node, and gets the new options.
    """
    settings = _settings(view)
    known = _member_with_key(view, candidate.public_key)
    address = known.address if known is not None else _new_address(view, settings, candidate)
    peer = candidate.as_peer(address)
    if known is None:
        return (insert(member_of(peer, "", now)),), address
    member = member_of(peer, "" if is_removed(view, known) else known.node_id, now)
    return (put(view, replace(member, created_at=known.created_at)),), address


def check_token_holder(view: View, candidate: MeshCandidate) -> None:
    """Check a host that asks with a join token alone: it may not change a node's member."""
    if not _settings(view).is_join_port_open:
        raise FailedPrecondition(
            f"this cluster has a mesh, and its join port is closed: add {candidate.name} with"
            " `shoal node add USER@HOST`, or run `shoal cluster join-port open` first"
        )
    known = _member_with_key(view, candidate.public_key)
    if known is not None and _has_connected(view, known):
        raise Conflict(
            f"the WireGuard key of {candidate.name} belongs to node {known.node_id}: remove"
            " that node with `shoal node rm`; the cluster loses its volumes. If this host is"
            " a copy of it, join again instead: the host then creates a new key"
        )


def set_join_port(view: View, now: datetime, *, is_open: bool) -> tuple[Change, ...]:
    """Return the changes that open or close the managers' join port to other hosts."""
    settings = _settings(view)
    if settings.is_join_port_open == is_open:
        return ()
    return (Update(replace(settings, is_join_port_open=is_open, updated_at=now)),)


def membership_of(view: View, address: str) -> MeshMembership:
    """Return the membership of a host that was just admitted."""
    topology = topology_of(view)
    if topology is None or all(peer.address != address for peer in topology.peers):
        raise Unavailable("this manager has not caught up yet; try again", retry_after=1.0)
    return MeshMembership(address=address, topology=topology)


def _settings(view: View) -> MeshSettings:
    if (settings := mesh_of(view)) is None:
        raise FailedPrecondition(NO_MESH)
    return settings


def _member_with_key(view: View, key: str) -> MeshMember | None:
    return next((m for m in view.all_keyed(MeshMember) if m.public_key == key), None)


def _new_address(view: View, settings: MeshSettings, candidate: MeshCandidate) -> str:
    check_routes(settings.subnet, candidate)
    taken = {member.address for member in view.all_keyed(MeshMember)}
    taken.update(address for node in view.nodes() for address in (node.addr, node.joined_from))
    address = free_address(settings.subnet, taken)
    if address is None:
        raise ResourceExhausted(
            f"the mesh's subnet {settings.subnet} has no free address for {candidate.name}:"
            " remove nodes that are no longer used with `shoal node rm`; the cluster loses"
            " their volumes"
        )
    return address


def withdraw(view: View, address: str) -> Change:
    """Return the deletion of a member that is not a node of the cluster."""
    member = view.keyed(MeshMember, address)
    if member is None:
        raise NotFound(f"mesh member {address} not found")
    if member.node_id and not is_removed(view, member):
        raise Conflict(
            f"{address} is the mesh address of node {member.node_id}: remove that node with"
            " `shoal node rm`; the cluster loses its volumes"
        )
    return Delete(member)


def bind(
    view: View, hostname: str, address: str, source: str, node: NodeID, now: datetime
) -> tuple[Change, ...]:
    """Return the changes that bind a joining host's member to its new node.

    The request must come from the advertised address: inside the mesh, WireGuard guarantees
    that only the member's key can send from it. A cluster without a mesh needs no change.
    """
    if mesh_of(view) is None:
        return ()
    member = view.keyed(MeshMember, address)
    if member is None or source != address or is_removed(view, member):
        raise FailedPrecondition(
            f"this cluster has a mesh, and {hostname} ({source}) is not in it: add the host"
            " with `shoal node add USER@HOST`, which also installs the cluster's version"
        )
    if _has_connected(view, member):
        raise Conflict(
            f"the mesh address {address} of {hostname} belongs to node {member.node_id}:"
            " remove that node with `shoal node rm`, then run `shoal node add` again; the"
            " cluster loses that node's volumes"
        )
    return (Update(replace(member, node_id=node, updated_at=now)),)


def _has_connected(view: View, member: MeshMember) -> bool:
    """Whether the member is a node whose agent has had a session. If not, it may join anew."""
    node = view.node(NodeID(member.node_id))
    return node is not None and node.description is not None and not node.left
