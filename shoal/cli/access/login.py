"""`shoal login`: saves a cluster from the login string that `shoal access add` has made."""

import argparse
import os
import sys
from functools import partial

from shoal.cli.client.command import connect, run_command
from shoal.cli.client.endpoint import token_endpoint
from shoal.cli.client.host_info import HostInfo, host_info
from shoal.cli.client.learning import with_managers
from shoal.cli.client.saved_clusters import (
    SavedCluster,
    SavedClusters,
    SavedLogin,
    edit_clusters,
    save_login_string,
)
from shoal.cli.cluster.saved import add_name_argument, name_for, usual_name, warn_of_variables
from shoal.cli.secret_input import read_pasted_secret
from shoal.common.error_text import printable
from shoal.model.access.token_format import (
    PASTED,
    TOKEN_PREFIX,
    Token,
    format_token,
    parse_token,
)
from shoal.model.errors import InvalidArgument, Unavailable

_EXPOSED = (
    "do not pass the login string as an argument, where other users and your shell's history"
    " get it. Ask an admin for a new one, which revokes this one. Then run `shoal login`, and"
    " paste it at the prompt"
)
_NO_ARGUMENTS = """\
this command takes no address or user name: it prompts for the string of `shoal access add`.
  For a registry such as ghcr.io, run `shoal registry login REGISTRY --username NAME`.
  For the registry of a deploy from git, an admin runs `shoal git login`.
  For a cluster that you reach with SSH, run `shoal cluster connect USER@HOST`."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "save a cluster as the default, from the login string that an admin got from `shoal"
        " access add`; it comes from a prompt or from standard input"
    )
    add_name_argument(parser, "its name on this machine (default: the cluster's own)")
    # The arguments of `docker login` get an answer that repeats none of them.
    hidden = partial(parser.add_argument, help=argparse.SUPPRESS)
    hidden("words", nargs="*")
    hidden("-u", "--username", "-p", "--password", dest="credentials", action="append")
    hidden("--password-stdin", action="store_true")
    parser.set_defaults(action=_run, credentials=[])


def _run(arguments: argparse.Namespace) -> int:
    if words := [*arguments.words, *arguments.credentials]:
        is_exposed = any(TOKEN_PREFIX in word for word in words)
        print(f"shoal login: {_EXPOSED if is_exposed else _NO_ARGUMENTS}", file=sys.stderr)
        return 2
    token = parse_token(read_pasted_secret("login string", _is_complete), PASTED)
    return run_command(partial(_log_in, token, arguments.name))


def _is_complete(text: str) -> bool:
    try:
        parse_token(text, PASTED)
    except InvalidArgument:
        return False
    return True


async def _log_in(token: Token, wanted: str | None) -> int:
    async with connect(token_endpoint(token, PASTED, "the cluster")) as client:
        info = await host_info(client)
    if not info.swarm.has_quorum:  # such a manager cannot know which users were removed
        raise Unavailable(
            "the cluster has no quorum, so nothing was saved: tell an admin, and try again"
        )
    with edit_clusters() as saved:
        former, count = saved.default_cluster, len(saved.clusters)
        cluster = _entry(saved, token, info, wanted)
        save_login_string(cluster, format_token(token), os.environ)
        saved.default = cluster.name
    print(
        printable(f"Logged in to {cluster.name} as {token.name}. `shoal` uses it by default.")
    )
    if len(saved.clusters) == count:
        print("This replaces your earlier login to it.")
    if former is not None and former.id != cluster.id:
        print(
            printable(
                f"{former.name} stays saved: `shoal cluster use {former.name}` selects it."
            )
        )
    sys.stdout.flush()
    warn_of_variables()
    return 0


def _entry(
    saved: SavedClusters, token: Token, info: HostInfo, wanted: str | None
) -> SavedCluster:
    """Add the entry of this user and cluster. It replaces only their earlier login."""
    login = SavedLogin(
        user=token.name,
        cluster_id=info.swarm.cluster.key,
        port=token.port,
        addresses=list(token.addresses),
    )
    login = with_managers(login, info.swarm)
    earlier = saved.of_cluster_id(login.entry_id)
    saved.clusters = [other for other in saved.clusters if other is not earlier]
    if earlier is not None and not wanted:
        name = earlier.name
    else:
        name = name_for(saved, wanted, usual_name(info))
    if saved.find(name) is not None:  # an unfinished `cluster create` still needs its entry
        name = saved.free_name(name)
    saved.clusters.append(cluster := SavedCluster(name=name, id=login.entry_id, login=login))
    return cluster
