"""Remembers the clusters to which each project folder went, and asks before it goes elsewhere.

The record is beside the saved clusters, never in the folder. No manager knows of it, so this is
the one risky change that the client finds.
"""

import argparse
import os
from pathlib import Path
from typing import NamedTuple

import msgspec

from shoal.cli.apps.progress.display import say
from shoal.cli.client.api import Client
from shoal.cli.client.endpoint import TokenEndpoint, UnixEndpoint
from shoal.cli.client.host_info import swarm_state
from shoal.cli.client.saved_clusters import SavedCluster, clusters_file, locked
from shoal.cli.client.selection import named_cluster, readable_clusters, select, state_if_told
from shoal.cli.consent import ask_for_consent, consent_of
from shoal.common.linux.synced_files import replace_file
from shoal.model.apps.risks import RiskKind, RiskyChange
from shoal.model.errors import FailedPrecondition

_MAX_FOLDERS = 1000
_MAX_CLUSTERS = 20


class Destination(msgspec.Struct, frozen=True):
    """A cluster by its `ClusterIdentity.key`, and what it was called at the time."""

    key: str
    name: str


_Folders = dict[str, list[Destination]]
"""Both the folders and their clusters are in the order of their last deploy."""


class Visit(NamedTuple):
    """A deploy of a folder. `destination` is None if it is not to be remembered."""

    folder: str
    destination: Destination | None = None
    is_saved: bool = False

    def remember(self) -> None:
        if (new := self.destination) is None or _read().get(self.folder, [])[-1:] == [new]:
            return
        try:
            with locked(path := _file()):
                folders = _read()
                earlier = [old for old in folders.pop(self.folder, ()) if old.key != new.key]
                folders[self.folder] = [*earlier, new][-_MAX_CLUSTERS:]
                kept = dict(list(folders.items())[-_MAX_FOLDERS:])
                replace_file(path.resolve(), msgspec.json.encode(kept))
        except FailedPrecondition as error:
            if self.is_saved:  # a script that names its host may have no home directory
                say(f"warning: this folder's cluster is not remembered: {error}")


async def check_cluster(
    client: Client, directory: Path, arguments: argparse.Namespace
) -> Visit:
    """Treat a deploy as a risky change if the folder last went to another cluster.

    A cluster from the environment is only questioned the first time. A flag plainly asks for
    its cluster, unless its name has meant another one before.
    """
    folder = _folder_key(directory)
    target, saved = select(arguments), readable_clusters()
    is_on_a_host = isinstance(target, UnixEndpoint) and not saved.clusters
    is_token = isinstance(target, TokenEndpoint) and target.saved is None
    if is_on_a_host or is_token:  # there is no other cluster to mean
        return Visit(folder)
    is_saved = isinstance(target, SavedCluster | TokenEndpoint)
    earlier = _read(must_open=bool(saved.clusters)).get(folder, [])
    if isinstance(target, SavedCluster):
        key = target.id
    elif earlier and saved.clusters:  # it may be another cluster, so an error must stop
        key = (await swarm_state(client)).cluster.key
    else:
        key = (await state_if_told(client)).cluster.key
    if not key:
        return Visit(folder)

    def destination(key: str, otherwise: str) -> Destination:
        cluster = saved.reaching(key)
        return Destination(key, cluster.name if cluster else otherwise)

    new = destination(key, client.url)
    is_default = is_saved and named_cluster(arguments) is None
    expected = earlier[-1:] if is_default else earlier
    if earlier and saved.clusters and all(old.key != key for old in expected):
        old = destination(earlier[-1].key, earlier[-1].name)
        is_old_saved = saved.reaching(old.key) is not None
        flags = vars(arguments)
        is_reused = any(one.name == new.name for one in earlier)
        is_named = "cluster_flag" in flags and not is_reused
        risk = RiskyChange(
            kind=RiskKind.OTHER_CLUSTER,
            service="",
            message=_message(old, new, is_old_saved=is_old_saved),
            only_tells=bool(
                is_named or flags.get("docker_host") or flags.get("docker_context")
            ),
        )
        consent = consent_of(arguments)
        if arguments.dry_run or consent.covers(risk):
            say(risk.warning)
        else:
            await ask_for_consent([risk], consent)
    return Visit(folder, new, is_saved)


def _message(old: Destination, new: Destination, *, is_old_saved: bool) -> str:
    text = (
        f"this folder was last deployed to the cluster {old.name}, and now goes to"
        f" {'another one of that name' if old.name == new.name else new.name}"
    )
    if old.key.partition("/")[0] == new.key.partition("/")[0]:
        text += ". One of them was created from a backup of the other"
    return f"{text}. For {old.name}, pass --cluster {old.name}" if is_old_saved else text


def _folder_key(directory: Path) -> str:
    return os.fsencode(directory.resolve()).decode(errors="backslashreplace")


def _file() -> Path:
    return clusters_file(os.environ).with_name("folders.json")


def _read(*, must_open: bool = False) -> _Folders:
    """A missing or damaged file has no folders, and the next deploy replaces it."""
    try:
        return msgspec.json.decode(_file().read_bytes(), type=_Folders)
    except FileNotFoundError, msgspec.MsgspecError, UnicodeError, RecursionError:
        return {}
    except OSError as error:
        if must_open:
            raise FailedPrecondition(
                f"cannot tell to which cluster this folder was last deployed: {_file()}:"
                f" {error.strerror}. Make the file readable, or delete it"
            ) from error
        return {}
