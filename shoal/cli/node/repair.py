"""`shoal node repair`: writes the mesh's current peers and managers to hosts over ssh.

It helps a host that was off while all its peers or managers were replaced or moved.
"""

import argparse
from functools import partial

from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments, run_with_client
from shoal.cli.client.host_info import swarm_state
from shoal.cli.client.remote_host import RemoteHost, open_hosts
from shoal.cli.client.saved_clusters import SavedNode, update_cluster
from shoal.cli.cluster.forming import HANDSHAKE_SECONDS
from shoal.cli.cluster.host_options import (
    add_destinations_argument,
    add_endpoint_argument,
    endpoints_of_hosts,
    with_ssh_address,
)
from shoal.cli.cluster.nodes import mesh_topology
from shoal.cli.cluster.progress import add_progress_argument, open_progress
from shoal.cli.subcommands import Subcommands
from shoal.model.api import docker_routes, shoal_routes
from shoal.model.api.mesh import HostMesh, MeshCandidate, MeshHostOptions, MeshMembership
from shoal.model.errors import FailedPrecondition, NotFound, Unavailable
from shoal.model.mesh import MeshPeer, MeshTopology
from shoal.model.spec.cluster import RemoteManager, RemoteManagers
from shoal.model.validate.mesh import canonical_options


def add_commands(commands: Subcommands) -> None:
    text = "reconnect hosts to the mesh: write the current peers and managers to them over SSH"
    parser = commands.add_parser("repair", help=text, description=text)
    add_destinations_argument(parser)
    add_endpoint_argument(parser, "replaces the endpoints that the host was given")
    add_progress_argument(parser)
    add_connection_arguments(parser)
    parser.set_defaults(action=partial(run_with_client, verb=_repair, needs_manager=False))


async def _repair(cluster: Client, arguments: argparse.Namespace) -> int:
    endpoints = endpoints_of_hosts(arguments)
    state = await swarm_state(cluster)
    if not state.control_available:  # its peers may be older than those they would replace
        raise FailedPrecondition(
            f"{cluster.url} is not a manager, or is locked: name a running manager with -H"
            " ssh://USER@HOST"
        )
    has_quorum = bool(state.cluster.id)
    if arguments.endpoints and not has_quorum:
        raise FailedPrecondition(f"--endpoint needs a manager with a quorum: {state.error}")
    known = await _current_topology(cluster, has_quorum=has_quorum)
    async with open_hosts(arguments.hosts) as hosts:
        with open_progress("Repairing", arguments.progress) as progress:

            async def identify(host: RemoteHost) -> MeshPeer:
                progress.step(host.name, "Checking")
                return await _find_peer(host, known)

            peers = dict(zip(hosts, await progress.on_each(hosts, identify), strict=True))
            for host, peer in peers.items() if has_quorum else ():
                with progress.about(host.name):
                    await _update_endpoints(cluster, peer, endpoints[host.name], host.address)
            topology = await _current_topology(cluster, has_quorum=has_quorum)

            async def repair(host: RemoteHost) -> None:
                peer = peers[host]
                progress.step(host.name, "Repairing")
                membership = MeshMembership(address=peer.address, topology=topology)
                await _write_peers(host, membership, state.remote_managers or ())
                node = SavedNode(
                    node_id=peer.node_id,
                    name=peer.name,
                    url=host.endpoint.url,
                    is_manager=peer.is_manager,
                )
                update_cluster(state.cluster.key, lambda saved: saved.put(node))
                progress.done(host.name, "Repaired", f"{peer.name} reaches a manager")

            await progress.on_each(hosts, repair)
    return 0


async def _current_topology(cluster: Client, *, has_quorum: bool) -> MeshTopology:
    """Without a quorum, which a repair may bring back, use the manager's own copy."""
    try:
        if not has_quorum:
            own = await cluster.get(shoal_routes.MESH_HOST_STATUS.path(), HostMesh)
            return own.membership.topology
        if topology := await mesh_topology(cluster):
            return topology
    except NotFound:
        pass
    raise FailedPrecondition(f"{cluster.url} is in no mesh, so there are no peers to write")


async def _find_peer(host: RemoteHost, topology: MeshTopology) -> MeshPeer:
    async with host.api() as client:
        try:
            node_id = (await swarm_state(client)).node_id
        except Unavailable as error:
            raise Unavailable(
                "Shoal does not respond there.\n  Run `systemctl start shoal`, or `shoal node"
                " add` if the host was set up anew."
            ) from error
    peer = next((p for p in topology.peers if node_id and p.node_id == node_id), None)
    if peer is None:
        raise FailedPrecondition(
            "it is not a node of this cluster.\n  To make it one, run `shoal node add`."
        )
    return peer


async def _update_endpoints(
    cluster: Client, peer: MeshPeer, given: tuple[str, ...], ssh_address: str
) -> None:
    """Tell the cluster where the host is now."""
    options = MeshHostOptions(
        port=peer.port,
        allows_relay=peer.allows_relay,
        given_endpoints=given or peer.given_endpoints,
    )
    options = with_ssh_address(canonical_options(options), ssh_address)
    if options.given_endpoints != peer.given_endpoints:
        candidate = MeshCandidate(
            public_key=peer.public_key,
            name=peer.name,
            options=options,
            own_addresses=peer.own_addresses,
        )
        await cluster.send("POST", shoal_routes.MESH_MEMBER_ADD.path(), body=candidate)


async def _write_peers(
    host: RemoteHost, membership: MeshMembership, managers: tuple[RemoteManager, ...]
) -> None:
    async with host.api() as client:
        # The leader sends these too, but an agent accepts them only from a manager it knows.
        body = RemoteManagers(remote_managers=managers)
        await client.send("POST", docker_routes.SWARM_SET_MANAGERS.path(), body=body)
        path, query = shoal_routes.MESH_HOST_APPLY.path(), {"wait": str(HANDSHAKE_SECONDS)}
        await client.send("PUT", path, body=membership, query=query)
