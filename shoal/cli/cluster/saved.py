"""`shoal cluster ls`, `use`, `connect` and `forget`: the clusters saved on this machine."""

import argparse
import os
import re
import shlex
import sys
from contextlib import AsyncExitStack
from functools import partial

from shoal.cli.client import DEFAULT_SOCKET
from shoal.cli.client.command import connect, run_command
from shoal.cli.client.endpoint import SshEndpoint, ssh_endpoint
from shoal.cli.client.host_info import HostInfo, host_info
from shoal.cli.client.learning import learn_nodes
from shoal.cli.client.saved_clusters import (
    SavedCluster,
    SavedClusters,
    SavedNode,
    edit_clusters,
    login_file,
)
from shoal.cli.client.selection import CLUSTER_VARIABLE
from shoal.cli.client.ssh_keys import add_key_argument, saved_key
from shoal.cli.cluster.own_name import store_name
from shoal.cli.subcommands import Subcommands, add_command
from shoal.cli.tables import add_json_argument, print_json, print_table
from shoal.common.error_text import printable
from shoal.common.host.programs.etcd_known_bugs import find_version
from shoal.common.linux.programs import run_program
from shoal.model.access.token_format import TOKEN_VARIABLE
from shoal.model.errors import AlreadyExists, FailedPrecondition, InvalidArgument
from shoal.model.spec.cluster import NAME_LABEL

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")
_DOCKER_WITH_SOCKET_PATHS = (24,)
"""An older docker CLI refuses an `ssh://` URL that has a path."""


def add_commands(commands: Subcommands) -> None:
    listing = add_command(commands, "ls", "list the saved clusters")
    add_json_argument(listing)
    listing.set_defaults(action=_list)
    use = add_command(commands, "use", "choose the default cluster of shoal")
    choice = use.add_mutually_exclusive_group(required=True)
    choice.add_argument("name", nargs="?", metavar="NAME", help="a saved cluster")
    choice.add_argument("--none", action="store_true", help="have no default cluster")
    use.set_defaults(action=_use)
    parser = add_command(commands, "connect", "save an existing cluster as the default")
    parser.add_argument(
        "hosts",
        nargs="+",
        metavar="MANAGER",
        help="[USER@]HOST[:PORT]; root, or a user in the group shoal",
    )
    add_key_argument(parser)
    add_name_argument(parser, "its name on this machine (default: the cluster's own)")
    parser.set_defaults(action=lambda arguments: run_command(partial(_connect, arguments)))
    forget = add_command(
        commands, "forget", "remove a cluster from the saved ones; no host is changed"
    )
    forget.add_argument("name", metavar="NAME", help="a saved cluster")
    forget.set_defaults(action=_forget)
    for command in (listing, use, parser, forget):
        command.set_defaults(takes_connection=False)


def add_name_argument(
    parser: argparse.ArgumentParser,
    text: str = "the cluster's name (default: the first host's hostname)",
) -> None:
    parser.add_argument("--name", type=_cluster_name, help=text)


def name_for(saved: SavedClusters, wanted: str | None, hostname: str) -> str:
    """Return the name of a new entry. One whose cluster never came to exist is replaced."""
    name = wanted or (hostname if _NAME.fullmatch(hostname) else "cluster")
    taken = saved.find(name)
    if taken is None or not taken.id:
        return name
    if wanted:
        raise AlreadyExists(
            f"a cluster named {taken.name} is already saved: choose another --name, or run"
            f" `shoal cluster forget {taken.name}`"
        )
    return saved.free_name(name)


def usual_name(info: HostInfo) -> str:
    """Return the cluster's own name, or else the hostname of the manager that has answered."""
    own_name = (info.swarm.cluster.spec.labels or {}).get(NAME_LABEL, "")
    return own_name if _NAME.fullmatch(own_name) else info.name


def announce_default(cluster: SavedCluster) -> None:
    """Say that the cluster is the default, what overrides that, and how to use `docker`."""
    print(f"`shoal` now uses {cluster.name} by default.", end="")
    if url := next((node.url for node in cluster.nodes if node.is_manager), ""):
        print(" To use `docker` with it too:\n")
        _print_docker_commands(f"shoal-{cluster.name}", ssh_endpoint(url))
    print(flush=True)
    warn_of_variables()


def _print_docker_commands(context: str, manager: SshEndpoint) -> None:
    """Name Shoal's socket: without it, `docker` reaches a Docker Engine if the host has one."""
    version = find_version(run_program(("docker", "--version")).output)
    is_too_old = (0,) < version < _DOCKER_WITH_SOCKET_PATHS
    url = manager.url.rstrip("/")
    if not manager.path and not is_too_old:
        url += DEFAULT_SOCKET
    if key := saved_key(manager):  # `docker` has no flag for it
        print(f"  ssh-add {printable(shlex.quote(key))}")
    host = printable(shlex.quote(f"host={url}"))
    print(f"  docker context create {context} --docker {host}")
    print(f"  docker --context {context} node ls")
    if is_too_old:
        print(
            "\nIf the host also has Docker Engine, this context reaches that instead. Then"
            " upgrade your\ndocker CLI to version 24 or later, and repeat `shoal cluster use`."
        )


def warn_of_variables() -> None:
    for name in (CLUSTER_VARIABLE, TOKEN_VARIABLE, "DOCKER_HOST", "DOCKER_CONTEXT"):
        if os.environ.get(name):
            print(
                f"warning: {name} overrides the default cluster: run `unset {name}`",
                file=sys.stderr,
            )


def _cluster_name(text: str) -> str:
    if not _NAME.fullmatch(name := text.strip()):
        raise argparse.ArgumentTypeError("use up to 63 letters, digits, dots and dashes")
    return name


def _list(arguments: argparse.Namespace) -> int:
    saved = SavedClusters.load(os.environ)
    if arguments.json:
        listed = [
            {
                "Name": cluster.name,
                "Default": cluster is saved.default_cluster,
                "Managers": cluster.manager_urls,
            }
            for cluster in saved.clusters
        ]
        print_json(listed)
        return 0
    rows = (
        (
            cluster.name,
            "*" if cluster is saved.default_cluster else "",
            ", ".join(cluster.manager_urls),
        )
        for cluster in saved.clusters
    )
    print_table(("NAME", "DEFAULT", "MANAGERS"), rows)
    if saved.default_cluster:
        warn_of_variables()
    return 0


def _use(arguments: argparse.Namespace) -> int:
    with edit_clusters() as saved:
        cluster = None if arguments.none else saved.named(arguments.name)
        saved.default = cluster.name if cluster else ""
    if cluster:
        announce_default(cluster)
    else:
        print("`shoal` has no default cluster: it uses the current Docker context.")
    return 0


def _forget(arguments: argparse.Namespace) -> int:
    with edit_clusters() as saved:
        cluster = saved.named(arguments.name)
        if cluster is saved.default_cluster:
            saved.default = ""
        saved.clusters.remove(cluster)
        login_file(cluster, os.environ).unlink(missing_ok=True)
    print(f"Forgot {printable(cluster.name)}. Its hosts were not changed.")
    if cluster.login is not None:
        print("Your login string is deleted here. It stays valid until an admin revokes it.")
    return 0


async def _connect(arguments: argparse.Namespace) -> int:
    managers: dict[str, list[SavedNode]] = {}
    async with AsyncExitStack() as stack:
        logins = []
        for endpoint in [
            ssh_endpoint(host, arguments.identity_file) for host in arguments.hosts
        ]:
            client = await stack.enter_async_context(connect(endpoint))
            info = await host_info(client)
            logins.append((client, info))
            node = _working_manager(endpoint.url, info)
            managers.setdefault(info.swarm.cluster.key, []).append(node)
        if len(managers) > 1:
            one, other, *_ = (nodes[0].url for nodes in managers.values())
            raise InvalidArgument(f"{one} and {other} are in different clusters")
        ((cluster_id, nodes),) = managers.items()
        client, info = logins[0]
        own_name = (info.swarm.cluster.spec.labels or {}).get(NAME_LABEL, "")
        cluster = _save_as_default(cluster_id, nodes, arguments.name, usual_name(info))
        await learn_nodes(client, cluster, info.swarm)
        if arguments.name and not own_name:
            await store_name(client, arguments.name)
    announce_default(cluster)
    return 0


def _working_manager(url: str, info: HostInfo) -> SavedNode:
    state = info.swarm
    if not state.cluster.id:
        reason = state.error or f"it is {'a worker' if state.node_id else 'in no cluster'}"
        raise FailedPrecondition(f"{url} is not a working manager: {printable(reason)}")
    return SavedNode(node_id=state.node_id, name=info.name, url=url, is_manager=True)


def _save_as_default(
    cluster_id: str, nodes: list[SavedNode], wanted: str | None, usual: str
) -> SavedCluster:
    with edit_clusters() as saved:
        cluster = saved.of_cluster_id(cluster_id) or SavedCluster(name="", id=cluster_id)
        saved.clusters = [other for other in saved.clusters if other is not cluster]
        if wanted or not cluster.name:
            cluster.name = name_for(saved, wanted, usual)
        saved.clusters = [c for c in saved.clusters if c is not saved.find(cluster.name)]
        saved.clusters.append(cluster)
        for node in nodes:
            cluster.put(node)
        cluster.nodes.sort(key=lambda node: node not in nodes)
        cluster.stamp = ""
        saved.default = cluster.name
    return cluster
