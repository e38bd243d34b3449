"""`shoal volume ls|rm`: the volumes of all nodes."""

import argparse
import sys
from collections.abc import Iterator, Sequence

from shoal.cli.apps.app_selection import (
    add_app_argument,
    app_flag,
    app_name,
    current_app,
    list_apps,
)
from shoal.cli.apps.targets import volume_name
from shoal.cli.client.api import Client
from shoal.cli.client.version_check import check_version
from shoal.cli.confirmation import add_yes_argument, confirm_deletion
from shoal.cli.subcommands import Subcommands, add_command, set_action
from shoal.cli.tables import add_json_argument, print_json, print_table
from shoal.cli.volumes import replicated_volumes
from shoal.cli.volumes.host_volume import ON_A_MANAGER, HostVolume, find_volume, is_manager
from shoal.common.error_text import printable
from shoal.model.api.hosts import NODE_DOWN, Inventory, InventoryItem
from shoal.model.api.replicated_volumes import (
    CopyState,
    CopyStatus,
    ReplicatedVolumeStatus,
    VolumeState,
)
from shoal.model.api.routes.shoal_routes import INVENTORY, VOLUME_REMOVE
from shoal.model.apps.names import service_name
from shoal.model.errors import (
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    Unavailable,
)
from shoal.model.formats.units import format_size
from shoal.model.formats.wording import utc_text, with_suggestion

_HEADINGS = ("VOLUME", "APP", "NODE", "SIZE", "STATE", "USED BY")


def add_commands(commands: Subcommands) -> None:
    listing = add_command(commands, "ls", "list the volumes of all nodes")
    listing.add_argument("-a", "--app", type=app_name, help="only this app's volumes")
    listing.add_argument(
        "--no-size", action="store_true", help="do not measure the volumes, which takes time"
    )
    add_json_argument(listing)
    meaning = "delete volumes and their data, even if a stopped service claims them"
    remove = add_command(commands, "rm", meaning)
    remove.add_argument("volumes", metavar="VOLUME", nargs="+", help="such as shop/data")
    where = remove.add_mutually_exclusive_group()
    where.add_argument("--node", metavar="NODE", default="", help="the node that has the copy")
    where.add_argument(
        "--all-nodes", action="store_true", help="delete the copies on all nodes"
    )
    add_app_argument(remove)
    add_yes_argument(remove)
    for command, action in ((listing, _list), (remove, _remove)):
        set_action(command, action, needs_manager=False)


async def _inventory(client: Client, *, sizes: bool) -> Inventory:
    query = {"all": "1", "size": str(int(sizes))}
    return await client.get(INVENTORY.path(kind="volumes"), Inventory, query=query)


async def _list(client: Client, arguments: argparse.Namespace) -> int:
    await check_version(client)
    inventory = await _inventory(client, sizes=not arguments.no_size)
    volumes = sorted(inventory.items, key=lambda volume: (volume.name, volume.hostname))
    if arguments.app:
        volumes = await _volumes_of(client, arguments.app, volumes)
    if arguments.json:
        print_json(volumes)
    elif any(volume.replication for volume in volumes):
        print_table((*_HEADINGS, "COPIES"), ((*_row(v), _copies_text(v)) for v in volumes))
    else:
        print_table(_HEADINGS, map(_row, volumes))
    names = {volume.name for volume in volumes}
    statuses = [s for s in await replicated_volumes.list_replicated(client) if s.name in names]
    sys.stdout.flush()
    for notice in (*inventory.notices, *_replication_notices(statuses)):
        print(printable(notice), file=sys.stderr)
    return 0


def _replication_notices(statuses: Sequence[ReplicatedVolumeStatus]) -> Iterator[str]:
    for status in statuses:
        if status.message and status.state is not VolumeState.PLAIN:
            yield f"{status.name}: {status.message}"
        if status.failure:
            yield replicated_volumes.failure_text(status)


async def _volumes_of(
    client: Client, app: str, volumes: Sequence[InventoryItem]
) -> list[InventoryItem]:
    """Return the volumes that an app has created or uses; it may have been removed."""
    found = [status for status in await list_apps(client) if status.name == app]
    services = {service_name(app, s.name) for status in found for s in status.services}
    chosen = [v for v in volumes if v.app == app or not services.isdisjoint(v.services)]
    if not found and not chosen:
        raise NotFound(f"there is no app {app}, and no volume of it")
    return chosen


def _row(volume: InventoryItem) -> tuple[str, ...]:
    users = ",".join((*volume.services, *volume.containers))
    size = "-" if volume.size is None else format_size(volume.size)
    state = volume.state or ("in use" if users else "unused")
    if (status := volume.replication) is not None:
        size = f"{size} of {format_size(status.size)}"
        state = state if status.state is VolumeState.OK else status.state
    return volume.name, volume.app or "-", volume.hostname, size, state, users or "-"


def _copies_text(volume: InventoryItem) -> str:
    copies = volume.replication.copies if volume.replication is not None else ()
    return ", ".join(f"{copy.hostname} ({_copy_state(copy)})" for copy in copies) or "-"


def _copy_state(copy: CopyStatus) -> str:
    state = str(copy.state)
    if copy.percent is not None:
        state += f" {copy.percent}%"
    elif copy.stale_since is not None and copy.state is CopyState.STALE:
        state += f" since {utc_text(copy.stale_since)}"
    return f"{state}, node down" if copy.is_down else state


async def _remove(client: Client, arguments: argparse.Namespace) -> int:
    """Find every volume first, so that a wrong name deletes nothing."""
    known: Sequence[InventoryItem] = ()
    if await is_manager(client):
        known = (await _inventory(client, sizes=False)).items
    elif arguments.all_nodes or app_flag(arguments):
        raise FailedPrecondition(f"--all-nodes and --app need a manager: {ON_A_MANAGER}")
    names = dict.fromkeys(_full_name(text, arguments, known) for text in arguments.volumes)
    replicated = await _replicated(client, list(names), arguments, known)
    known = [volume for volume in known if volume.replication is None]
    plain = [
        name
        for name in names
        if name not in replicated
        or (arguments.all_nodes and any(v.name == name for v in known))
    ]
    found = [copy for name in plain for copy in await _copies(client, name, arguments, known)]
    data = [f"the data in volume {name}, with all its copies" for name in replicated]
    data += (f"the data in {volume.title}" for volume in found)
    await confirm_deletion(data, is_confirmed=arguments.yes)
    for name in replicated:
        await replicated_volumes.remove(client, name)
    for volume in found:
        await client.send("DELETE", VOLUME_REMOVE.path(), query=volume.query)
        print(f"Removed {volume.title}", flush=True)
    return 0


async def _replicated(
    client: Client,
    names: list[str],
    arguments: argparse.Namespace,
    known: Sequence[InventoryItem],
) -> list[str]:
    """Return the replicated volumes among those to remove; raise if one cannot be removed."""
    if not any(volume.replication for volume in known):
        return []
    replicated = await replicated_volumes.replicated_among(client, names, arguments.node)
    for name in replicated:
        if arguments.node:
            raise InvalidArgument(
                f"volume {name} is replicated, and one copy cannot be deleted alone. To keep"
                f" the data on one node, run `shoal volume replicate --off {name}`; to delete"
                " the data on both, leave out --node"
            )
        others = [v.hostname for v in known if v.name == name and v.replication is None]
        if others and not arguments.all_nodes:
            raise InvalidArgument(
                f"volume {name} is replicated, and {others[0]} has a plain volume of that name:"
                f" choose that one with --node {others[0]}, or add --all-nodes"
            )
        await replicated_volumes.remove(client, name, only_check=True)
    return replicated


def _full_name(text: str, arguments: argparse.Namespace, known: Sequence[InventoryItem]) -> str:
    """Return a volume's name. With `--app`, it is never that of another app's volume."""
    if app := app_flag(arguments):
        own = {volume.name for volume in known if volume.app == app}
        if (name := volume_name(text, app, own)) not in own:
            sentence = f"app {app} has no volume {text}: see `shoal volume ls`"
            keys = (volume.removeprefix(f"{app}_") for volume in own)
            raise NotFound(with_suggestion(sentence, text, keys))
        return name
    names = {volume.name for volume in known}
    if text in names or "/" in text:
        return volume_name(text)
    app = current_app(arguments)
    return volume_name(text, app, {volume.name for volume in known if volume.app == app})


async def _copies(
    client: Client, name: str, arguments: argparse.Namespace, known: Sequence[InventoryItem]
) -> list[HostVolume]:
    copies = [volume for volume in known if volume.name == name]
    if not copies and not arguments.node and known:
        app = current_app(arguments)
        keys = (
            volume.name.removeprefix(f"{app}_") for volume in known if app and volume.app == app
        )
        sentence = f"no such volume on any node: {name}; see `shoal volume ls`"
        raise NotFound(with_suggestion(sentence, name, keys))
    # On a worker, no copies are known.
    if arguments.node or not copies:
        return [await find_volume(client, name, arguments.node, choose=list)]
    if len(copies) > 1 and not arguments.all_nodes:
        hosts = ", ".join(sorted(copy.hostname for copy in copies))
        raise InvalidArgument(
            f"volume {name} is on {hosts}: choose one with --node, or add --all-nodes"
        )
    for copy in copies:
        if copy.state == NODE_DOWN:
            raise Unavailable(
                f"volume {name} is on {copy.hostname}, which does not respond: try again when"
                " that node is back"
            )
    return [HostVolume(client, name, copy.nodes[0], copy.hostname) for copy in copies]
