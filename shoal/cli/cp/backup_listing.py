"""`shoal app backup-files`."""

import argparse
import shlex
import stat

from msgspec.structs import replace

from shoal.cli.apps.app_selection import add_app_argument
from shoal.cli.apps.targets import target_name
from shoal.cli.client.api import Client
from shoal.cli.client.json_lines import json_lines
from shoal.cli.cp.backup_files import add_backup_arguments, announce, backup_query
from shoal.cli.subcommands import Subcommands, add_command
from shoal.cli.tables import add_json_argument, local_time, print_json, print_table
from shoal.model.api.backup_files import BackupFile, BackupListing
from shoal.model.api.routes.shoal_routes import APP_BACKUP_FILES
from shoal.model.errors import Unavailable
from shoal.model.formats.units import format_size

_TYPE_BITS = {"file": stat.S_IFREG, "directory": stat.S_IFDIR, "symlink": stat.S_IFLNK}


def add_commands(commands: Subcommands) -> None:
    parser = add_command(commands, "backup-files", "list the files in a backup", _list)
    parser.add_argument(
        "source",
        type=_source,
        metavar="SOURCE",
        help="[APP/]VOLUME[:PATH], or [APP/]SERVICE:PATH with a path in one of its volumes",
    )
    add_backup_arguments(parser, "list")
    add_json_argument(parser)
    add_app_argument(parser)


def _source(text: str) -> tuple[str, str]:
    name, _, path = text.partition(":")
    if path.encode(errors="ignore").decode() != path:
        raise argparse.ArgumentTypeError("a path in a backup must be UTF-8 text")
    return target_name(name), path or "/"


async def _list(client: Client, arguments: argparse.Namespace) -> int:
    app, query = await backup_query(client, arguments, *arguments.source)
    listing = await _whole_listing(client, APP_BACKUP_FILES.path(app=app), query)
    if arguments.json:
        print_json(listing)
        return 0
    announce(listing.origin)
    print_table(("MODE", "SIZE", "MODIFIED", "NAME"), map(_row, listing.files))
    return 0


async def _whole_listing(client: Client, route: str, query: dict[str, str]) -> BackupListing:
    async with client.stream("GET", route, query=query | {"all": "1"}) as chunks:
        pages = [page async for page in json_lines(chunks, BackupListing, silence=None)]
    if not pages:
        raise Unavailable(f"the manager at {client.url} has sent no list of files")
    files = tuple(file for page in pages for file in page.files)
    return replace(pages[0], files=files, total=pages[-1].total)


def _shown(name: str) -> str:
    """Quote a name whose spaces at either end would be invisible."""
    return shlex.quote(name) if name != name.strip() else name


def _row(file: BackupFile) -> tuple[str, ...]:
    return (
        stat.filemode(_TYPE_BITS.get(file.kind, 0) | file.mode),
        format_size(file.size) if file.kind == "file" else "-",
        local_time(file.modified_at) if file.modified_at else "-",
        _shown(file.name) + "/" * (file.kind == "directory"),
    )
