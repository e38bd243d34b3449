"""`shoal restore FILE`."""

import argparse

from shoal.cli.backup import files
from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments, run_with_client
from shoal.common.error_text import printable
from shoal.model.api.shoal_routes import BACKUP_RESTORE
from shoal.model.backup import Contents, RestoreReport


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_connection_arguments(parser)
    files.add_file_arguments(parser)
    parser.add_argument(
        "--advertise-addr",
        default="",
        metavar="ADDRESS",
        help="same as for `docker swarm init`",
    )
    parser.add_argument(
        "--force",
        action="store_true",
        help="restore even on a manager, while managers are running, or if no node would"
        " reconnect",
    )


def run(arguments: argparse.Namespace) -> int:
    arguments.passphrase = files.ask_passphrase(is_new=False)
    return run_with_client(arguments, _restore, needs_manager=False, uses_default_cluster=False)


def describe(contents: Contents) -> str:
    counts = ", ".join(f"{kind}: {count}" for kind, count in contents.objects.items())
    return (
        f"Backup of cluster {contents.cluster_id}, {contents.taken_at:%Y-%m-%d %H:%M:%S} UTC,"
        f" Shoal {contents.release}\n  {counts}"
    )


async def _restore(client: Client, arguments: argparse.Namespace) -> int:
    snapshot = await files.read_cluster_backup(arguments)
    query = {"advertise": arguments.advertise_addr, "force": str(int(arguments.force))}
    report = await client.call(
        "POST", BACKUP_RESTORE.path(), RestoreReport, body=snapshot, query=query
    )
    print(describe(report.contents))
    print(f"Restored: this host is manager {report.node_id}, incarnation {report.incarnation}.")
    print(f"  running tasks adopted: {report.kept_tasks}")
    for note in report.notes:
        print(f"  {printable(note)}")
    return 0
