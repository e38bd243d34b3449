"""`shoal cluster recover`: continues a cluster without a quorum from a manager that is left.

It is `docker swarm init --force-new-cluster` on the right host. `survivors` decides.
"""

import argparse
import asyncio
import sys
from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments, connect, run_command
from shoal.cli.client.earlier_state import check_not_refused, earlier_state_problem
from shoal.cli.client.endpoint import Endpoint, SshEndpoint, ssh_endpoint
from shoal.cli.client.follower import Follower, wait_while
from shoal.cli.client.host_info import SwarmState, host_info, swarm_state
from shoal.cli.client.saved_clusters import SavedCluster, SavedNode, update_cluster
from shoal.cli.client.selection import (
    has_connection_flag,
    name_cluster,
    readable_clusters,
    select,
)
from shoal.cli.client.ssh_keys import add_key_argument
from shoal.cli.cluster import survivors
from shoal.cli.cluster.nodes import inspect_node, wait_for_role
from shoal.cli.cluster.role_changes import advise_on_managers, change_role
from shoal.cli.cluster.survivors import RecoveryPlan
from shoal.cli.confirmation import add_yes_argument, confirm, has_terminal
from shoal.cli.subcommands import Subcommands, add_command
from shoal.common.aio.concurrent import run_by_key
from shoal.common.error_text import printable
from shoal.model.api.quorum import RECOVER_COMMAND, HostQuorum
from shoal.model.api.routes.docker_routes import SWARM_INIT, SWARM_SET_MANAGERS
from shoal.model.api.routes.shoal_routes import HOST_QUORUM
from shoal.model.errors import ClusterError, FailedPrecondition, InvalidArgument, Unavailable
from shoal.model.spec.cluster import InitRequest, RemoteManagers

_CONNECT_SECONDS = 10
_QUORUM_SECONDS = 60


class _Host(NamedTuple):
    """A host that responds."""

    endpoint: Endpoint
    client: Client
    name: str
    state: SwarmState

    @property
    def is_locked(self) -> bool:
        return self.state.local_node_state == "locked"

    @property
    def is_manager(self) -> bool:
        state = self.state
        return self.is_locked or (state.control_available and state.local_node_state != "error")

    @property
    def known_ids(self) -> set[str]:
        managers = self.state.remote_managers or ()
        return {self.state.node_id, *(manager.node_id for manager in managers)} - {""}


def add_commands(commands: Subcommands) -> None:
    text = "continue with the managers that are left, if the quorum is lost for good"
    parser = add_command(commands, "recover", text)
    parser.description = f"{text}; changes that had not reached them are lost"
    parser.add_argument(
        "hosts",
        nargs="*",
        metavar="HOST",
        help="[USER@]HOST[:PORT] of a node that is left; root, or a user in the group shoal"
        " (default: the saved cluster's managers, or this host)",
    )
    parser.add_argument(
        "--keep",
        default="",
        type=str.strip,
        metavar="NODE",
        help="continue from this manager (default: the one with the newest state)",
    )
    parser.add_argument(
        "--force-new-cluster",
        action="store_true",
        help="continue from a manager that has a quorum, but has returned to a VM snapshot;"
        " the changes since then are lost",
    )
    add_key_argument(parser)
    add_yes_argument(parser)
    add_connection_arguments(parser)
    parser.set_defaults(action=lambda arguments: run_command(partial(_recover, arguments)))


async def _recover(arguments: argparse.Namespace) -> int:
    async with AsyncExitStack() as stack:
        hosts = await _find_hosts(stack, arguments)
        managers = {host.state.node_id: host for host in hosts if host.is_manager}
        await name_cluster(next(iter(managers.values())).client, arguments)
        if working := next((host for host in hosts if host.state.has_quorum), None):
            await _continue_from_earlier_state(working, hosts, arguments)
            return 0
        views = await run_by_key(
            (node_id, host.client.get(HOST_QUORUM.path(), HostQuorum))
            for node_id, host in managers.items()
        )
        plan = survivors.choose(views, arguments.keep)
        kept = managers[plan.kept.node_id]
        if kept.is_locked:
            raise FailedPrecondition(
                f"{kept.name} is locked: run `docker swarm unlock` there, and try again"
            )
        await _confirm(
            list(survivors.consequences(plan)), plan.kept.name, is_confirmed=arguments.yes
        )
        for host in managers.values():  # the user may have taken long to answer
            if (await swarm_state(host.client)).has_quorum:
                raise survivors.has_quorum_error(host.name)
        await _force(kept, hosts)
        try:
            await _bring_back(kept.client, plan)
        finally:  # also after Ctrl-C, because a repeated command would not say it
            for line in survivors.next_steps(plan):
                print(printable(line), flush=True)
        await advise_on_managers(kept.client)
    return 0


async def _continue_from_earlier_state(
    manager: _Host, hosts: Sequence[_Host], arguments: argparse.Namespace
) -> None:
    """Recover a cluster that has a quorum, which is needed only if its store has gone back."""
    if (problem := await earlier_state_problem(manager.client)) is None:
        raise survivors.has_quorum_error(manager.name)
    text = f"{problem.title}. {problem.reason}"
    if not arguments.force_new_cluster:
        raise FailedPrecondition(f"{text} Nothing was changed.")
    await _confirm([text], manager.name, is_confirmed=arguments.yes)
    await _force(manager, hosts)
    print("The other nodes reconnect now. Deploy your current releases again.", flush=True)


async def _find_hosts(stack: AsyncExitStack, arguments: argparse.Namespace) -> list[_Host]:
    """Reach the named hosts, and the other managers of their saved cluster."""
    endpoints: list[Endpoint] = [ssh_endpoint(host) for host in arguments.hosts]
    saved = None
    if not endpoints or has_connection_flag(arguments):
        if isinstance(target := select(arguments), SavedCluster):
            saved = target
        else:
            endpoints.insert(0, target)
    key = arguments.identity_file
    hosts = await _reach(stack, endpoints, key)
    for host in hosts:
        if not host.state.node_id:
            _warn(f"{host.client.url} is in no cluster")
    hosts = [host for host in hosts if host.state.node_id]
    ids = set[str]().union(*(host.known_ids for host in hosts))
    clusters = readable_clusters().clusters
    saved = saved or next((c for c in clusters if ids & {n.node_id for n in c.nodes}), None)
    if saved is not None:
        hosts += await _reach_saved(
            stack, saved, hosts, {endpoint.url for endpoint in endpoints}, key
        )
    if (first := next((host for host in hosts if host.is_manager), None)) is None:
        for host in hosts:
            check_not_refused(host.state)
        raise Unavailable(
            f"no manager was reached. Name one that is left: {RECOVER_COMMAND} USER@HOST. If"
            " none is left, restore a backup with `shoal restore`, or on new hosts with"
            " `shoal cluster create --from`. Changes that the manager or backup lacks are"
            " lost"
        )
    for host in hosts:
        if not host.known_ids & first.known_ids:
            raise InvalidArgument(
                f"{first.client.url} and {host.client.url} know no common manager, so they may"
                " be in different clusters. Nothing was changed."
            )
    return list({host.state.node_id: host for host in reversed(hosts)}.values())[::-1]


async def _reach_saved(
    stack: AsyncExitStack,
    saved: SavedCluster,
    reached: Sequence[_Host],
    tried: set[str],
    key: str | None,
) -> list[_Host]:
    """Reach the saved managers; then the workers that may have been promoted since."""
    found, ids = list[_Host](), {node.node_id for node in saved.candidates}
    if reached and not any(host.known_ids & ids for host in reached):
        raise InvalidArgument(f"{reached[0].client.url} is not in the cluster {saved.name}")
    for is_manager in (True, False):
        hosts = [*reached, *found]
        named = set[str]().union(*(host.known_ids for host in hosts if host.is_manager))
        endpoints = [
            ssh_endpoint(node.url)
            for node in saved.candidates
            if node.is_manager is is_manager and node.url not in tried
            if is_manager or not named or node.node_id in named
            if all(host.state.node_id != node.node_id for host in hosts)
        ]
        for host in await _reach(stack, endpoints, key):
            if host.state.node_id in ids:
                found.append(host)
            else:
                _warn(f"{host.client.url} is no longer in the cluster")
    return found


async def _reach(
    stack: AsyncExitStack, endpoints: Sequence[Endpoint], key: str | None
) -> list[_Host]:
    """Log in one at a time, since each host may prompt. Warn of those that do not respond."""

    async def identify(endpoint: Endpoint, client: Client) -> _Host | None:
        try:
            info = await host_info(client)
        except ClusterError as error:
            _warn(str(error))
            return None
        return _Host(endpoint, client, printable(info.name), info.swarm)

    tasks = []
    async with asyncio.TaskGroup() as group:
        for endpoint in endpoints:
            brief = endpoint
            if isinstance(endpoint, SshEndpoint):
                brief = replace(endpoint, connect_seconds=_CONNECT_SECONDS, identity_file=key)
            try:
                client = await stack.enter_async_context(connect(brief))
            except ClusterError as error:
                _warn(str(error))
            else:
                tasks.append(group.create_task(identify(endpoint, client), name=endpoint.url))
    return [host for task in tasks if (host := task.result())]


def _warn(text: str) -> None:
    print(printable(f"warning: {text}"), file=sys.stderr, flush=True)


async def _confirm(lines: Sequence[str], kept: str, *, is_confirmed: bool) -> None:
    if has_terminal() and not is_confirmed:
        await confirm(lines, f"Continue from {printable(kept)}?")
        return
    print(*map(printable, lines), sep="\n", file=sys.stderr, flush=True)
    if not is_confirmed:
        raise FailedPrecondition("nothing was changed: add --yes to recover")


async def _force(kept: _Host, hosts: Sequence[_Host]) -> None:
    """Make a host the only manager, and tell the others, which it may not find by itself."""

    async def obstacle() -> str:
        state = await swarm_state(kept.client)
        return "" if state.has_quorum else f"{kept.name} has no quorum: {state.error}"

    def save(saved: SavedCluster) -> None:
        for host in hosts:
            if isinstance(host.endpoint, SshEndpoint):
                url = host.endpoint.url
                saved.put(SavedNode(node_id=host.state.node_id, name=host.name, url=url))
        for node in saved.nodes:
            node.is_manager = node.node_id == kept.state.node_id

    await kept.client.send("POST", SWARM_INIT.path(), body=InitRequest(force_new_cluster=True))
    await wait_while(obstacle, _QUORUM_SECONDS, "Run `shoal doctor` there.")
    state = await Follower().ask(swarm_state, kept.client)
    print(f"The cluster has a quorum again, with {kept.name} as its manager.", flush=True)
    body = RemoteManagers(remote_managers=state.remote_managers or ())
    for host in hosts:
        try:
            if host is not kept:
                await host.client.send("POST", SWARM_SET_MANAGERS.path(), body=body)
        except ClusterError as error:
            _warn(f"{host.name} was not told the manager's address: {error}")
    update_cluster(state.cluster.key, save)


async def _bring_back(cluster: Client, plan: RecoveryPlan) -> None:
    """Wait until the other survivors are workers, and promote an even number of them."""
    try:
        await wait_for_role(cluster, plan.kept.node_id)
        for manager in plan.others:
            print(printable(f"Waiting for {manager.name} to follow."), flush=True)
            await wait_for_role(cluster, manager.node_id)
        for manager in plan.promoted:
            node = await Follower().ask(inspect_node, cluster, manager.node_id)
            await change_role(cluster, node, "manager")
            print(printable(f"{manager.name} is a manager again."), flush=True)
    except ClusterError as error:
        raise FailedPrecondition(
            f"{error}\nThe cluster works, so it needs no second recovery. Once `shoal node ls`"
            " shows the nodes as ready, use `shoal node promote`."
        ) from error
