"""Connects to a saved cluster through the first of its managers that responds."""

import sys
from collections.abc import AsyncIterator, Callable, Container, Mapping
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    suppress,
)

from msgspec.structs import replace

from shoal.cli.client.api import Client
from shoal.cli.client.endpoint import Endpoint, ssh_endpoint
from shoal.cli.client.host_info import SwarmState, swarm_state
from shoal.cli.client.learning import learn_nodes
from shoal.cli.client.saved_clusters import SavedCluster, SavedNode, update_cluster
from shoal.common.error_text import printable
from shoal.model.errors import ClusterError, FailedPrecondition, Unavailable

_CONNECT_SECONDS = 10
"""How long ssh waits for a manager while there is another one to try."""
_OR_ANOTHER = "If the managers have changed, name one with `shoal cluster connect USER@HOST`."

Connect = Callable[[Endpoint], AbstractAsyncContextManager[Client]]


class _NoManager(FailedPrecondition):
    """A host responds, and is not one of the cluster's managers."""


@asynccontextmanager
async def connect_to_manager(
    cluster: SavedCluster, connect: Connect, avoid: Container[str] = ()
) -> AsyncIterator[Client]:
    """Yield a client of a manager, if possible of one that has a quorum.

    A learned manager gets the same ssh options as any other, so the user's rules for host keys
    apply to it.
    """
    nodes = [node for node in cluster.candidates if node.node_id not in avoid]
    failures: list[str] = []
    errors: dict[str, ClusterError] = {}
    chosen: tuple[SavedNode, Client, SwarmState] | None = None
    async with AsyncExitStack() as stack:
        for index, node in enumerate(nodes):
            if chosen and not node.is_manager:
                break
            endpoint = ssh_endpoint(node.url)
            if any(later.is_manager for later in nodes[index + 1 :]):
                endpoint = replace(endpoint, connect_seconds=_CONNECT_SECONDS)
            who = _introduce(node) if node in cluster.learned else ""
            try:
                client = await stack.enter_async_context(connect(endpoint))
                state = await swarm_state(client)
                _check_manager(cluster, node, state)
            except ClusterError as error:
                failures.append(printable(f"{who}{error}"))
                errors[node.url] = error
                continue
            if state.cluster.id or chosen is None:
                chosen = node, client, state
            if state.cluster.id:
                break
        if chosen is None:
            raise _no_manager(cluster, failures, errors)
        if chosen[0] is not nodes[0] or chosen[0] in cluster.learned:
            for failure in failures:
                print(f"warning: {failure}; using {printable(chosen[0].url)}", file=sys.stderr)
            _prefer(cluster, chosen[0])
        await learn_nodes(chosen[1], cluster, chosen[2])
        yield chosen[1]


def _introduce(learned: SavedNode) -> str:
    """Announce a host that ssh may ask about, and return a prefix for its errors."""
    print(printable(f"Trying the manager {learned.name} at {learned.url}"), file=sys.stderr)
    return f"{learned.name}: "


def _check_manager(cluster: SavedCluster, node: SavedNode, state: SwarmState) -> None:
    """A host that was set up anew may be in another cluster, which must not get the command."""
    if state.cluster.key != cluster.id if state.cluster.id else state.node_id != node.node_id:
        raise _NoManager(f"{node.url} is no longer in the cluster")
    if not state.control_available:
        kind = FailedPrecondition if state.error else _NoManager
        raise kind(f"{node.url}: {state.error or 'it is not a manager'}")


def _prefer(cluster: SavedCluster, manager: SavedNode) -> None:
    def move_first(saved: SavedCluster) -> None:
        if manager in saved.learned:
            saved.put(manager)
        if node := saved.node(manager.node_id):
            node.is_manager = True
            saved.nodes.sort(key=lambda other: other is not node)

    with suppress(FailedPrecondition):  # with a read-only file, the next command searches again
        update_cluster(cluster.id, move_first)


def _no_manager(
    cluster: SavedCluster, failures: list[str], errors: Mapping[str, ClusterError]
) -> Unavailable:
    remedy = (
        "Name a manager with `shoal cluster connect USER@HOST`, or stop using this cluster with"
        " `shoal cluster use --none`."
    )
    silent = [
        node
        for node in cluster.candidates
        if node.is_manager and node.url in errors
        if not isinstance(errors[node.url], _NoManager)
    ]
    if silent:  # naming another manager helps only if there is one
        hosts = " or ".join(node.name or node.url for node in silent)
        check = f"Check that {hosts} is on and reachable, and run `shoal doctor` there."
        remedy = printable(
            check if len(cluster.manager_urls) == 1 else f"{check} {_OR_ANOTHER}"
        )
    problem = f"no manager of the cluster {printable(cluster.name)} is available:"
    return Unavailable("\n  ".join([problem, *failures, remedy]))
