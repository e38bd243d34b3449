"""Forms a cluster with a mesh, with the same API calls as `shoal cluster create`."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing

from shoal.cli.client.api import Client
from shoal.cli.cluster.forming import create_cluster, join_cluster, prepare_host
from shoal.cli.cluster.nodes import wait_for_role
from shoal.cli.sandbox.plan import HostPlan
from shoal.model.api.mesh import MeshHostOptions
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.mesh import DEFAULT_MESH_PORT

_HANDSHAKE_SECONDS = 60  # all hosts share one machine's processors


def form(
    hosts: Sequence[HostPlan],
    say: Callable[[str], None],
    options: Mapping[str, MeshHostOptions] | None = None,
) -> None:
    """Create the cluster on a manager, and join the other hosts one at a time.

    Reachable hosts come first, because the others need them as relays. `options` replaces the
    default mesh options of the hosts that it names.
    """
    chosen = {host.name: default_options(host) for host in hosts} | dict(options or {})
    ordered = sorted(hosts, key=lambda host: host.is_behind_nat)
    first = next(host for host in ordered if host.role == "manager")
    asyncio.run(_form(first, [host for host in ordered if host != first], chosen, say))


def default_options(host: HostPlan) -> MeshHostOptions:
    """A reachable host gets its address as endpoint, like the one that ssh connected to."""
    endpoints = () if host.is_behind_nat else (f"{host.address}:{DEFAULT_MESH_PORT}",)
    return MeshHostOptions(given_endpoints=endpoints)


async def _form(
    first: HostPlan,
    others: Sequence[HostPlan],
    options: Mapping[str, MeshHostOptions],
    say: Callable[[str], None],
) -> None:
    async with AsyncExitStack() as stack:
        clients, candidates = {}, {}
        for host in (first, *others):
            client = Client(host.docker_host, str(host.socket))
            clients[host] = await stack.enter_async_context(aclosing(client))
            candidates[host] = await prepare_host(client, options[host.name])
        routes = [route for host in others for route in candidates[host].routes]
        node = await create_cluster(clients[first], candidates[first], other_routes=routes)
        say(f"{first.name}: created the cluster, mesh address {node.node_addr}")
        for host in others:
            try:
                node = await join_cluster(
                    clients[first],
                    clients[host],
                    candidates[host],
                    host.role,
                    handshake_seconds=_HANDSHAKE_SECONDS,
                )
                if host.role == "manager":
                    await wait_for_role(clients[first], node.node_id)
            except ClusterError as error:
                raise Unavailable(f"{host.name} could not join: {error}") from error
            say(f"{host.name}: joined as {host.role}, mesh address {node.node_addr}")
