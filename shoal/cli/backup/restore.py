"""`shoal restore FILE`, or a schedule's place instead of the file."""

import argparse
import asyncio
import gzip
import io
import os
import zlib

import msgspec

from shoal.cli.backup import files, places
from shoal.cli.backup.after_restore import conclude_restore
from shoal.cli.backup.passphrases import OLD_PASSPHRASE, choose_passphrases
from shoal.cli.backup.restore_mesh import inside_mesh, open_nodes
from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments, run_with_client
from shoal.cli.client.host_info import swarm_state
from shoal.cli.client.ssh_keys import add_key_argument
from shoal.cli.confirmation import add_yes_argument, confirm_deletion
from shoal.common.error_text import printable
from shoal.model.api.mesh import MeshHostOptions
from shoal.model.api.routes.shoal_routes import BACKUP_RESTORE
from shoal.model.backups.recreation import Origin
from shoal.model.cluster_backups import Contents, RestoreReport, is_s3_url
from shoal.model.errors import InvalidArgument
from shoal.model.mesh import DEFAULT_MESH_PORT, MeshTopology
from shoal.model.validate.mesh import canonical_options

_HEADER_BYTES = 1 << 20


class _Header(msgspec.Struct):
    """The needed part of a snapshot's first line."""

    mesh: MeshTopology | None = None


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "restore a cluster backup with this host as manager; --force deletes the cluster state"
        " that the host has. For an app's data, use `shoal app restore`"
    )
    add_connection_arguments(parser)
    files.add_file_arguments(parser)
    places.add_choice_arguments(parser)
    parser.add_argument(
        "--advertise-addr",
        default="",
        metavar="ADDRESS",
        help="same as for `docker swarm init`; on a mesh, the IP address or DNS name at which"
        " the nodes reach this host",
    )
    parser.add_argument(
        "--node",
        action="append",
        default=[],
        dest="nodes",
        metavar="USER@HOST",
        help="on a mesh, a node that still runs; it gets this host's key over ssh (repeatable)",
    )
    add_key_argument(parser)
    parser.add_argument(
        "--mesh-port",
        type=int,
        metavar="PORT",
        help=f"on a mesh, this host's UDP port (default: {DEFAULT_MESH_PORT})",
    )
    parser.add_argument(
        "--force",
        action="store_true",
        help="restore even on a manager, while managers are running, or if no node would"
        " reconnect; deletes the cluster state that this host has",
    )
    add_yes_argument(parser)
    parser.epilog = (
        f"{parser.epilog} A backup from before a change of the passphrase needs the current"
        f" passphrase, and also the earlier one, from {OLD_PASSPHRASE} or a prompt."
    )


def run(arguments: argparse.Namespace) -> int:
    files.set_passphrase(arguments)
    return run_with_client(arguments, _restore, needs_manager=False, uses_default_cluster=False)


def describe(contents: Contents) -> str:
    counts = ", ".join(f"{kind}: {count}" for kind, count in contents.objects.items())
    return (
        f"Backup of cluster {contents.cluster_id}, {contents.taken_at:%Y-%m-%d %H:%M:%S} UTC,"
        f" Shoal {contents.release}\n  {counts}"
    )


async def _restore(client: Client, arguments: argparse.Namespace) -> int:
    await places.choose_file(arguments)
    await _choose_passphrases(arguments)
    snapshot = await files.read_cluster_backup(arguments)
    mesh = mesh_in(snapshot)
    if mesh is not None and not (await swarm_state(client)).node_id:
        report = await _restore_on_new_host(client, arguments, snapshot, mesh)
    elif arguments.nodes or arguments.mesh_port is not None:
        why = "the backup's cluster has no mesh" if mesh is None else "this host is a node"
        raise InvalidArgument(
            f"--node and --mesh-port connect a new host to a mesh, and {why}: leave them out"
        )
    else:
        if arguments.force:
            changes = "every change to the cluster since the backup, if this host is a manager"
            await confirm_deletion([changes], is_confirmed=arguments.yes)
        report = await _send(client, arguments, snapshot, arguments.advertise_addr)
    print(describe(report.contents))
    print(f"Restored: this host is manager {report.node_id}, incarnation {report.incarnation}.")
    print(f"  running tasks adopted: {report.kept_tasks}")
    for note in report.notes:
        print(f"  {printable(note)}")
    await conclude_restore(client)
    return 0


async def _choose_passphrases(arguments: argparse.Namespace) -> None:
    """Set `passphrase` to the file's, and `new_passphrase` to the one that has replaced it."""
    file, arguments.new_passphrase = arguments.file, ""
    if file == "-" or not (is_s3_url(file) or await asyncio.to_thread(os.path.isfile, file)):
        return  # a pipe can be read only once
    is_script = bool(os.environ.get(files.PASSPHRASE))
    of_file, current = await choose_passphrases(arguments, needs_current=not is_script)
    arguments.passphrase = of_file
    arguments.new_passphrase = "" if current == of_file else current


async def _restore_on_new_host(
    client: Client, arguments: argparse.Namespace, snapshot: bytes, mesh: MeshTopology
) -> RestoreReport:
    options = canonical_options(
        MeshHostOptions(
            port=DEFAULT_MESH_PORT if arguments.mesh_port is None else arguments.mesh_port,
            given_endpoints=(arguments.advertise_addr,) if arguments.advertise_addr else (),
        )
    )
    async with (
        open_nodes(arguments.nodes, arguments.identity_file) as nodes,
        inside_mesh(client, mesh, nodes, options, force=arguments.force) as address,
    ):
        return await _send(client, arguments, snapshot, address)


async def _send(
    client: Client, arguments: argparse.Namespace, snapshot: bytes, address: str
) -> RestoreReport:
    query = {"advertise": address, "force": str(int(arguments.force))}
    path = BACKUP_RESTORE.path()
    if not arguments.new_passphrase:
        return await client.call("POST", path, RestoreReport, body=snapshot, query=query)
    body = msgspec.json.encode(Origin(passphrase=arguments.new_passphrase)) + b"\n" + snapshot
    query["origin"] = "1"
    return await client.call("POST", path, RestoreReport, body=body, query=query)


def mesh_in(snapshot: bytes) -> MeshTopology | None:
    """Return the mesh in the snapshot's header. The host explains one that is unreadable."""
    try:
        with gzip.open(io.BytesIO(snapshot)) as lines:
            return msgspec.json.decode(lines.readline(_HEADER_BYTES), type=_Header).mesh
    except OSError, EOFError, zlib.error, msgspec.MsgspecError, UnicodeError:
        return None
