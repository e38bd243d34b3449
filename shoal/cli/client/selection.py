"""Which cluster a command goes to, and how the command says so."""

import argparse
import os
import sys
from contextlib import suppress

from shoal.cli.client.api import Client
from shoal.cli.client.endpoint import (
    Endpoint,
    find_default_cluster,
    find_endpoint,
    find_token,
    login_endpoint,
)
from shoal.cli.client.host_info import SwarmState, swarm_state
from shoal.cli.client.saved_clusters import SavedCluster, SavedClusters
from shoal.common.error_text import printable
from shoal.model.access.token_format import TOKEN_VARIABLE
from shoal.model.errors import ClusterError, InvalidArgument, NotFound

CLUSTER_VARIABLE = "SHOAL_CLUSTER"
_READING = frozenset(
    ("audit", "backups", "ca", "certificates", "export", "history", "logs", "ls", "open", "ps")
) | {"status", "verify"}
"""The last words of commands that change nothing. Any other command counts as a change."""


def names_host(arguments: argparse.Namespace) -> bool:
    return bool({"docker_host", "docker_context"} & vars(arguments).keys())


def has_connection_flag(arguments: argparse.Namespace) -> bool:
    return names_host(arguments) or "cluster_flag" in arguments


def named_cluster(arguments: argparse.Namespace) -> SavedCluster | None:
    """Return the cluster of `--cluster`, or else of `SHOAL_CLUSTER` unless a flag wins."""
    flags = vars(arguments)
    host = flags.get("docker_host") or flags.get("docker_context")
    if "cluster_flag" in flags:
        if host:  # argparse misses one before and one after a subcommand
            raise InvalidArgument("--cluster cannot be combined with -H or --context")
        return SavedClusters.load(os.environ).named(flags["cluster_flag"])
    if host or not (name := os.environ.get(CLUSTER_VARIABLE, "").strip()):
        return None
    if TOKEN_VARIABLE in os.environ:
        raise InvalidArgument(
            f"{CLUSTER_VARIABLE} and {TOKEN_VARIABLE} are both set, and may mean different"
            " clusters: unset one, or pass --cluster"
        )
    try:
        return SavedClusters.load(os.environ).named(name)
    except NotFound as error:
        raise InvalidArgument(f"{CLUSTER_VARIABLE}: {error}") from error


def select(
    arguments: argparse.Namespace, *, uses_default: bool = True
) -> SavedCluster | Endpoint:
    """Return where a command goes. Without `uses_default`, only a flag selects a cluster."""
    flags = vars(arguments)
    named = flags.get("docker_host", ""), flags.get("docker_context", ""), os.environ
    found: SavedCluster | Endpoint | None = None
    if uses_default or "cluster_flag" in flags:
        found = named_cluster(arguments)
    if uses_default and found is None:
        found = find_token(*named) or find_default_cluster(*named)
    if isinstance(found, SavedCluster) and found.login is not None:
        return login_endpoint(found, os.environ)
    return found or find_endpoint(*named)


async def name_cluster(
    client: Client, arguments: argparse.Namespace, cluster: SavedCluster | None = None
) -> None:
    """If several clusters are saved, say once which one a command is about to change.

    Pass `cluster` if the client is known to belong to it.
    """
    flags = vars(arguments)
    if flags.get("has_named_cluster") or flags.get("command_word") in _READING:
        return
    if len((saved := readable_clusters()).clusters) < 2:
        return
    name = cluster.name if cluster else client.url
    if cluster is None and (state := await state_if_told(client)).node_id:
        if cluster := _cluster_of(saved, state):
            name = cluster.name
        elif state.cluster.id:
            name = f"not a saved one, at {client.url}"
    arguments.has_named_cluster = True
    print(printable(f"Cluster: {name}"), file=sys.stderr, flush=True)


def readable_clusters() -> SavedClusters:
    """Return no clusters if the file is damaged: a command that names a host needs none."""
    with suppress(InvalidArgument):
        return SavedClusters.load(os.environ)
    return SavedClusters()


async def state_if_told(client: Client) -> SwarmState:
    """Return an empty state on an error, which the command's own requests then report."""
    with suppress(ClusterError):
        return await swarm_state(client)
    return SwarmState()


def _cluster_of(saved: SavedClusters, state: SwarmState) -> SavedCluster | None:
    if state.cluster.id:
        return saved.reaching(state.cluster.key)
    return next((cluster for cluster in saved.clusters if cluster.node(state.node_id)), None)
