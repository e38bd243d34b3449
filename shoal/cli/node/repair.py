"""`shoal node repair`: writes the mesh's current peers and managers to hosts over ssh.

It helps a host that was off while all its peers or managers were replaced or moved. Without a
quorum, the peers are a manager's own copy with the hosts' new endpoints, which the cluster
stores once that has brought the quorum back.
"""

import argparse
import os
import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial

from msgspec.structs import replace

from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments, connect_as_asked, run_command
from shoal.cli.client.follower import Follower, wait_while
from shoal.cli.client.host_info import SwarmState, swarm_state
from shoal.cli.client.remote_host import RemoteHost, open_hosts
from shoal.cli.client.saved_clusters import (
    SavedCluster,
    SavedClusters,
    SavedNode,
    update_cluster,
)
from shoal.cli.client.selection import named_cluster, names_host
from shoal.cli.cluster.forming import HANDSHAKE_SECONDS
from shoal.cli.cluster.host_options import (
    add_destinations_argument,
    add_endpoint_argument,
    endpoints_of_hosts,
    with_ssh_address,
)
from shoal.cli.cluster.installation.host_facts import read_facts
from shoal.cli.cluster.nodes import inspect_node, mesh_topology
from shoal.cli.cluster.progress import HostProgress, add_progress_argument, open_progress
from shoal.cli.subcommands import Subcommands, add_command
from shoal.common.error_text import printable
from shoal.model.api.mesh import HostMesh, MeshCandidate, MeshHostOptions, MeshMembership
from shoal.model.api.quorum import RECOVER_COMMAND
from shoal.model.api.routes import docker_routes, shoal_routes
from shoal.model.errors import (
    ClusterError,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    Unavailable,
)
from shoal.model.mesh import MeshPeer, MeshTopology
from shoal.model.spec.cluster import RemoteManagers
from shoal.model.stored_causes import COPIES, parse_cause
from shoal.model.validate.mesh import canonical_options, is_in_mesh, usable_addresses

_SEARCH_SECONDS = 30
"""For a handshake while both ends still try the old endpoints too."""
_QUORUM_SECONDS = 45
_NAME_ALL = (
    "Name all managers whose IP addresses have changed in one command. If most managers are"
    f" lost for good, run `{RECOVER_COMMAND}`; changes that only they have are lost."
)


def add_commands(commands: Subcommands) -> None:
    text = "reconnect hosts to the mesh: write the current peers and managers to them over SSH"
    parser = add_command(commands, "repair", text)
    add_destinations_argument(parser)
    add_endpoint_argument(parser, "replaces the endpoints that the host was given")
    add_progress_argument(parser)
    add_connection_arguments(parser)
    parser.set_defaults(action=lambda arguments: run_command(partial(_run, arguments)))


async def _run(arguments: argparse.Namespace) -> int:
    endpoints_of_hosts(arguments)  # a wrong flag is reported before any login
    async with AsyncExitStack() as stack:
        try:
            cluster = await stack.enter_async_context(connect_as_asked(arguments))
        except ClusterError as error:  # the saved managers may be at their old addresses
            if isinstance(error, InvalidArgument | NotFound) or names_host(arguments):
                raise
            hosts = await stack.enter_async_context(
                open_hosts(arguments.hosts, arguments.identity_file)
            )
            manager = await _manager_among(hosts, named_cluster(arguments), stack, error)
            return await _repair(manager, arguments, hosts)
        return await _repair(cluster, arguments)


async def _manager_among(
    hosts: Sequence[RemoteHost],
    named: SavedCluster | None,
    stack: AsyncExitStack,
    failure: ClusterError,
) -> Client:
    reasons = [str(failure)]
    for host in hosts:
        client = await stack.enter_async_context(host.api())
        try:
            state = await swarm_state(client)
        except Unavailable as error:
            reasons.append(str(error))
            continue
        if named and not _is_of(named, state):
            reasons.append(f"{host.name} is not a known node of cluster {named.name}.")
        elif state.control_available:
            print(f"No known manager responds: using {host.name}.", file=sys.stderr)
            return client
    raise Unavailable(
        "\n".join([*reasons, "Add a running manager to the hosts that you name."])
    )


def _is_of(cluster: SavedCluster, state: SwarmState) -> bool:
    """A manager that has started without a quorum does not know its cluster's ID."""
    if state.cluster.id:
        return state.cluster.key == cluster.id
    return any(node.node_id == state.node_id for node in cluster.candidates)


async def _repair(
    cluster: Client, arguments: argparse.Namespace, hosts: Sequence[RemoteHost] = ()
) -> int:
    endpoints = endpoints_of_hosts(arguments)
    state = await swarm_state(cluster)
    if not state.control_available:  # its peers may be older than those they would replace
        raise FailedPrecondition(
            f"{cluster.url} is not a manager, or is locked: name a running manager with -H"
            " ssh://USER@HOST"
        )
    known = await _current_topology(cluster, has_quorum=state.has_quorum)
    async with AsyncExitStack() as stack:
        hosts = hosts or await stack.enter_async_context(
            open_hosts(arguments.hosts, arguments.identity_file)
        )
        progress = stack.enter_context(open_progress("Repairing", arguments.progress))

        async def identify(host: RemoteHost) -> MeshPeer:
            progress.step(host.name, "Checking")
            peer = with_endpoints(
                await _find_peer(host, known), endpoints[host.name], host.address
            )
            async with host.api() as client:
                await _check_is_no_copy(cluster, await swarm_state(client), state)
            if state.has_quorum:
                return peer
            own = (await read_facts(host)).addresses
            outside = (address for address in own if not is_in_mesh(address, known.subnet))
            return replace(peer, own_addresses=usable_addresses(outside))

        peers = dict(zip(hosts, await progress.on_each(hosts, identify), strict=True))
        if state.has_quorum:
            await _store_endpoints(cluster, peers.values())
            topology = await _current_topology(cluster, has_quorum=True)
        else:
            topology = with_peers(known, peers.values())
            own = await cluster.get(shoal_routes.MESH_HOST_STATUS.path(), HostMesh)
            await _apply(cluster, replace(own.membership, topology=topology), 0)
        await _write(peers, topology, state, progress)
    if not state.has_quorum:
        await _await_quorum(cluster, list(peers.values()))
    return 0


def with_endpoints(peer: MeshPeer, given: tuple[str, ...], ssh_address: str) -> MeshPeer:
    """Return a peer with the `given` endpoints, or else its own, and the address of ssh."""
    options = MeshHostOptions(port=peer.port, given_endpoints=given or peer.given_endpoints)
    options = with_ssh_address(canonical_options(options), ssh_address)
    return replace(peer, given_endpoints=options.given_endpoints)


def with_peers(topology: MeshTopology, moved: Iterable[MeshPeer]) -> MeshTopology:
    by_address = {peer.address: peer for peer in moved}
    return replace(topology, peers=tuple(by_address.get(p.address, p) for p in topology.peers))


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
    advice = (
        ""
        if has_quorum
        else ". If the managers have lost their quorum because their IP addresses have"
        f" changed, run `{RECOVER_COMMAND} USER@HOST...` with all hosts; changes that"
        " only a missing manager has are lost"
    )
    raise FailedPrecondition(
        f"{cluster.url} is in no mesh, so there are no peers to write{advice}"
    )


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


async def _check_is_no_copy(cluster: Client, host: SwarmState, manager: SwarmState) -> None:
    """A refused copy gets the node's endpoint and saved address only if the original is off."""
    if parse_cause(host.error).kind not in COPIES:
        return
    if not manager.has_quorum or not (await inspect_node(cluster, host.node_id)).is_down:
        raise FailedPrecondition(
            "it is a copy of a node that is not known to be down.\n  To make it a node of its"
            " own, run `shoal node add`. To let it replace the original, turn that off, and"
            " repair it once `shoal node ls` shows the node as down."
        )


async def _store_endpoints(cluster: Client, peers: Iterable[MeshPeer]) -> None:
    """Tell the cluster where the hosts are now."""
    topology = await _current_topology(cluster, has_quorum=True)
    stored = {peer.public_key: peer for peer in topology.peers}
    for peer in peers:
        if (before := stored.get(peer.public_key)) is None:
            raise FailedPrecondition(
                f"{peer.name} was removed from the cluster. To add it again, run `shoal node"
                " add USER@HOST`"
            )
        if peer.given_endpoints != before.given_endpoints:
            options = MeshHostOptions(
                port=before.port,
                allows_relay=before.allows_relay,
                given_endpoints=peer.given_endpoints,
            )
            candidate = MeshCandidate(
                public_key=peer.public_key,
                name=before.name,
                options=options,
                own_addresses=peer.own_addresses,
            )
            await cluster.send("POST", shoal_routes.MESH_MEMBER_ADD.path(), body=candidate)


async def _write(
    peers: Mapping[RemoteHost, MeshPeer],
    topology: MeshTopology,
    state: SwarmState,
    progress: HostProgress,
) -> None:
    """Give all hosts the peers before any waits: a handshake may need both ends."""

    async def write(host: RemoteHost) -> None:
        progress.step(host.name, "Repairing")
        async with host.api() as client:
            # The leader sends these too, but an agent accepts them only from a known manager.
            body = RemoteManagers(remote_managers=state.remote_managers or ())
            await client.send("POST", docker_routes.SWARM_SET_MANAGERS.path(), body=body)
            await _apply(
                client, MeshMembership(address=peers[host].address, topology=topology), 0
            )
        _save(peers[host], host, state)

    async def wait(host: RemoteHost) -> None:
        async with host.api() as client:
            mesh = await client.get(shoal_routes.MESH_HOST_STATUS.path(), HostMesh)
            seconds = HANDSHAKE_SECONDS if state.has_quorum else _SEARCH_SECONDS
            await _apply(client, mesh.membership, seconds)
        progress.done(host.name, "Repaired", f"{peers[host].name} reaches a manager")

    await progress.on_each(peers, write)
    try:
        await progress.on_each(peers, wait)
    except FailedPrecondition as error:
        if state.has_quorum:
            raise
        raise FailedPrecondition(f"{error}\n{_NAME_ALL}") from error


async def _apply(client: Client, membership: MeshMembership, seconds: int) -> None:
    path = shoal_routes.MESH_HOST_APPLY.path()
    await client.send("PUT", path, body=membership, query={"wait": str(seconds)})


def _save(peer: MeshPeer, host: RemoteHost, state: SwarmState) -> None:
    """A manager that has started without a quorum does not know its cluster's ID."""
    ids = peer.node_id, state.node_id
    clusters = SavedClusters.load(os.environ).clusters
    key = state.cluster.key or next((c.id for c in clusters if any(map(c.node, ids))), "")
    node = SavedNode(
        node_id=peer.node_id, name=peer.name, url=host.endpoint.url, is_manager=peer.is_manager
    )
    update_cluster(key, lambda saved: saved.put(node))


async def _await_quorum(cluster: Client, peers: Sequence[MeshPeer]) -> None:
    async def obstacle() -> str:
        if (state := await swarm_state(cluster)).has_quorum:
            await _store_endpoints(cluster, peers)
            return ""
        return f"the hosts have the new peers, but {cluster.url} reports: {state.error}"

    if not any(peer.is_manager for peer in peers):
        print(
            "warning: the managers have no quorum, so the cluster cannot store these endpoints."
            " Run the command again when it is back.",
            file=sys.stderr,
        )
        return
    await wait_while(obstacle, _QUORUM_SECONDS, _NAME_ALL)
    print("The managers have a quorum again, and the cluster has stored the new endpoints.")
    mesh = await Follower().ask(cluster.get, shoal_routes.MESH_HOST_STATUS.path(), HostMesh)
    silent = {p.peer for p in mesh.paths if p.kind == "none"} - {p.address for p in peers}
    if names := [p.name for p in mesh.membership.topology.peers if p.address in silent]:
        print(
            f"No path to {printable(', '.join(names))} yet. Repair those too if their IP"
            " addresses have changed."
        )
