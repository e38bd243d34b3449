"""Enters a cluster's mesh with a join token, for `docker swarm join` through the join port."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

from msgspec.structs import replace

from agent.mesh.host_mesh import Mesh
from shoal.common.cluster import advertise
from shoal.common.cluster.join_client import contact_manager, request_membership
from shoal.common.cluster.join_token import parse_token
from shoal.common.cluster.join_wire import DEFAULT_MANAGER_PORT, MemberAnswer, split_address
from shoal.model.api.mesh import MeshHostOptions, MeshMembership
from shoal.model.errors import InvalidArgument
from shoal.model.validate.mesh import (
    canonical_endpoint,
    canonical_options,
    check_membership,
    check_routes,
)

HANDSHAKE_SECONDS = 20.0


@asynccontextmanager
async def entered_mesh(
    mesh: Mesh, wanted: advertise.RequestedAddresses, token: str, routes: Sequence[str]
) -> AsyncIterator[advertise.RequestedAddresses]:
    """Set up the mesh, and yield the addresses for a join inside it; undo it on failure.

    The advertised address, if one was given, becomes this host's endpoint.
    """
    parsed = parse_token(token)
    contact = await contact_manager(wanted.manager, parsed)
    endpoints = tuple(filter(None, [advertise.requested_address(wanted)]))
    options = canonical_options(MeshHostOptions(given_endpoints=endpoints))
    try:
        candidate = await mesh.prepare(options, routes)
        check_routes(contact.mesh_subnet, candidate)
        answer = await request_membership(contact, parsed, replace(candidate, routes=()))
        check_membership(answer.membership)
        await mesh.apply(_with_known_endpoint(answer, wanted.manager))
        await mesh.wait_for_manager(HANDSHAKE_SECONDS)
        yield replace(wanted, advertise=answer.membership.address, manager=answer.manager)
    except BaseException:
        await mesh.remove()  # the managers delete a member that does not join
        raise


def _with_known_endpoint(answer: MemberAnswer, contacted: str) -> MeshMembership:
    """Add the address at which the manager has just responded to its endpoints."""
    host = split_address(contacted, DEFAULT_MANAGER_PORT)[0]
    manager = split_address(answer.manager, DEFAULT_MANAGER_PORT)[0]
    topology = answer.membership.topology
    try:
        peers = tuple(
            replace(p, given_endpoints=(*p.given_endpoints, canonical_endpoint(host, p.port)))
            if p.address == manager
            else p
            for p in topology.peers
        )
    except InvalidArgument:  # a tunnel on loopback, which carries no UDP
        return answer.membership
    return replace(answer.membership, topology=replace(topology, peers=peers))
