"""`shoal dns [ls|connect|disconnect|add|rm|pause|resume]`."""

import argparse
import shlex
import sys
from collections.abc import Collection
from pathlib import Path

from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.cli.secret_input import read_secret
from shoal.cli.subcommands import add_command, set_action
from shoal.cli.tables import add_json_argument, print_json, print_table
from shoal.common.error_text import printable
from shoal.model.api.dns import (
    AddedNames,
    DnsStatus,
    NamesRequest,
    NameState,
    NameStatus,
    PauseRequest,
    Provider,
    RemovalRequest,
    ZoneRequest,
)
from shoal.model.api.routes import shoal_routes
from shoal.model.errors import FailedPrecondition, InvalidArgument, Unavailable
from shoal.model.formats.utf8 import decode_file
from shoal.model.ingress.dns_records import TTL_SECONDS
from shoal.model.ingress.domain_label import parse_domain
from shoal.model.nodes.public_addresses import is_private

_WAIT_SECONDS = 90.0
_SECONDS_PER_NAME = 4.0  # at DigitalOcean a name takes up to 9 requests, of 250 in a minute
_MAX_KEY_BYTES = 1 << 16
_UNSETTLED = (NameState.PENDING, NameState.REMOVING)
_NAME_HELP = "such as example.com or '*.example.com'"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    set_action(parser, _list)
    commands = parser.add_subparsers(metavar="COMMAND")
    listing = add_command(
        commands, "ls", "list the names with their addresses and errors", _list
    )
    add_json_argument(parser)
    add_json_argument(listing, group_has_it=True)
    connect = add_command(
        commands, "connect", "test and store the credential for a zone", _connect
    )
    _add_connect_arguments(connect)
    disconnect = add_command(
        commands, "disconnect", "forget a zone; its records stay", _disconnect
    )
    disconnect.add_argument("zone", metavar="ZONE")
    add = add_command(
        commands, "add", "point names to the nodes, and keep them up to date", _add
    )
    add.add_argument("names", metavar="NAME", nargs="+", help=_NAME_HELP)
    add.add_argument(
        "--take-over", action="store_true", help="replace existing A, AAAA and CNAME records"
    )
    add.add_argument(
        "--address-from",
        metavar="URL",
        default="",
        help="publish the IP address that this URL returns, such as a home router's",
    )
    remove = add_command(commands, "rm", "delete the records of names that were added", _remove)
    remove.add_argument("names", metavar="NAME", nargs="+", help=_NAME_HELP)
    remove.add_argument(
        "--keep-records", action="store_true", help="only stop updating the records"
    )
    for each in (
        add_command(commands, "pause", "stop changing records", _pause),
        add_command(
            commands, "resume", "change records again, after a pause or a restore", _resume
        ),
    ):
        each.add_argument("zones", metavar="ZONE", nargs="*", help="default: all")


def _add_connect_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("zone", metavar="ZONE", help="such as example.com")
    parser.add_argument(
        "--provider",
        required=True,
        type=str.lower,
        choices=list(map(str, Provider)),
        help="all but rfc2136 prompt for an API token, or read it from standard input",
    )
    parser.add_argument(
        "--server",
        default="",
        help="rfc2136: the primary name server, HOST[:PORT]; others: another URL for their API",
    )
    parser.add_argument(
        "--key-file",
        metavar="FILE",
        help="the TSIG key in the format of BIND or Knot, or the token; - is standard input",
    )


def _read_credential(arguments: argparse.Namespace) -> str:
    path = arguments.key_file
    if arguments.provider == Provider.RFC2136 and not (arguments.server and path):
        raise InvalidArgument("rfc2136 needs --server HOST[:PORT] and --key-file FILE")
    if not path:
        return read_secret("token")
    try:
        with sys.stdin.buffer if path == "-" else Path(path).open("rb") as file:
            return decode_file(file.read(_MAX_KEY_BYTES), "the key file")
    except OSError as error:
        raise InvalidArgument(f"cannot read --key-file: {error.strerror}") from error


async def _status(client: Client) -> DnsStatus:
    return await client.get(shoal_routes.DNS_STATUS.path(), DnsStatus)


async def _list(client: Client, arguments: argparse.Namespace) -> int:
    status = await _status(client)
    if not status.is_current:
        print("shoal: there is no quorum, so no record is changed now", file=sys.stderr)
    if arguments.json:
        print_json(status)
        return 0
    if not status.zones:
        print("No zone is connected. Connect one: shoal dns connect ZONE --provider PROVIDER")
        return 0
    print_table(
        ("ZONE", "PROVIDER", "TTL", "STATE"),
        (
            (zone.name, zone.provider, str(zone.ttl), zone.paused or zone.error or "connected")
            for zone in status.zones
        ),
    )
    print()
    rows = [
        (
            name.name,
            name.state,
            ",".join(name.wanted) or "-",
            ",".join(name.published) or "-",
            "" if name.state == NameState.PAUSED else name.message,
        )
        for name in _names(status)
    ]
    if rows:
        print_table(("NAME", "STATE", "WANTED", "PUBLISHED", "LAST ERROR"), rows)
    else:
        print(f"No names yet. {_add_advice(status.zones[0].name)}")
    return 0


def _add_advice(zone: str) -> str:
    return f"Point names to the nodes: shoal dns add {zone} '*.{zone}'"


def _names(status: DnsStatus) -> list[NameStatus]:
    return [name for zone in status.zones for name in zone.names]


def _normalized(text: str) -> str:
    try:
        return parse_domain(text)
    except ValueError as error:
        raise InvalidArgument(str(error)) from error


async def _connect(client: Client, arguments: argparse.Namespace) -> int:
    zone = _normalized(arguments.zone)
    await _status(client)  # an old cluster is refused before the prompt
    request = ZoneRequest(
        zone=zone,
        provider=arguments.provider,
        server=arguments.server,
        credential=_read_credential(arguments),
    )
    status = await client.call("POST", shoal_routes.DNS_CONNECT.path(), DnsStatus, body=request)
    print(f"Connected {zone}: the credential can read and change it.")
    found = next((each for each in status.zones if each.name == zone), None)
    if found is not None and found.paused:
        print(f"Changes of its records are {found.paused}.")
    elif found is not None and found.names:
        return await _report(client, [name.name for name in found.names])
    else:
        print(_add_advice(zone))
    return 0


async def _disconnect(client: Client, arguments: argparse.Namespace) -> int:
    zone = _normalized(arguments.zone)
    before = [each for each in (await _status(client)).zones if each.name == zone]
    await client.send("DELETE", shoal_routes.DNS_DISCONNECT.path(zone=zone))
    print(f"Disconnected {zone}, and deleted its credential.")
    if left := [name.name for each in before for name in each.names if name.published]:
        print(f"The records of {', '.join(left)} stay, and no longer follow the nodes.")
    return 0


async def _add(client: Client, arguments: argparse.Namespace) -> int:
    request = NamesRequest(
        names=tuple(arguments.names),
        address_from=arguments.address_from,
        take_over=arguments.take_over,
    )
    added = await client.call("POST", shoal_routes.DNS_ADD.path(), AddedNames, body=request)
    if added.replaced:
        print(
            "Replacing these records:", *(f"  {printable(r)}" for r in added.replaced), sep="\n"
        )
    return await _report(client, added.names)


async def _remove(client: Client, arguments: argparse.Namespace) -> int:
    names = list(dict.fromkeys(map(_normalized, arguments.names)))
    request = RemovalRequest(names=tuple(names), keep_records=arguments.keep_records)
    await client.send("POST", shoal_routes.DNS_REMOVE.path(), body=request)
    left = {name.name: name for name in _names(await _settled(client, names))}
    for name in names:
        if name not in left:
            kept = "; its records stay as they are" if arguments.keep_records else ""
            print(f"Removed {name}{kept}.")
    if failed := [left[name] for name in names if name in left]:
        forget = shlex.join(["shoal", "dns", "rm", "--keep-records", *(n.name for n in failed)])
        raise FailedPrecondition(f"{_reasons(failed)}. Shoal keeps trying, until `{forget}`")
    return 0


async def _pause(client: Client, arguments: argparse.Namespace) -> int:
    zones = tuple(map(_normalized, arguments.zones))
    path = shoal_routes.DNS_PAUSE.path()
    status = await client.call("POST", path, DnsStatus, body=PauseRequest(zones=zones))
    paused = ", ".join(zones or [zone.name for zone in status.zones])
    print(f"Paused {paused}: the records stay as they are until `shoal dns resume`.")
    return 0


async def _resume(client: Client, arguments: argparse.Namespace) -> int:
    zones = tuple(map(_normalized, arguments.zones))
    path = shoal_routes.DNS_RESUME.path()
    status = await client.call("POST", path, DnsStatus, body=PauseRequest(zones=zones))
    resumed = [zone for zone in status.zones if not zones or zone.name in zones]
    print(f"Resumed {', '.join(zone.name for zone in resumed)}.")
    return await _report(client, [name.name for zone in resumed for name in zone.names])


async def _current_status(client: Client) -> DnsStatus:
    if not (status := await _status(client)).is_current:  # it may not know the new names
        raise Unavailable(f"{client.url} has no quorum")
    return status


async def _settled(client: Client, names: Collection[str]) -> DnsStatus:
    """Wait until the leader has tried to write these names."""
    seconds = _WAIT_SECONDS + _SECONDS_PER_NAME * len(names)
    follower = Follower("shoal dns ls")
    while True:
        status = await follower.poll(_current_status, client)
        waiting = [n.name for n in _names(status) if n.name in names and n.state in _UNSETTLED]
        if not waiting:
            return status
        if follower.waited > seconds:
            raise Unavailable(
                f"the leader has not written {', '.join(waiting)} within {seconds:.0f} s,"
                " and keeps trying: see `shoal dns ls` and `shoal status`"
            )
        follower.remind(f"Still writing {', '.join(waiting)}; this goes on if you press Ctrl-C")


async def _report(client: Client, names: Collection[str]) -> int:
    """Print the published addresses; raise unless all of the names have theirs."""
    status = await _settled(client, names)
    found = [name for name in _names(status) if name.name in names]
    published = [name for name in found if name.state == NameState.PUBLISHED]
    for name in published:
        note = f" ({printable(name.message)})" if name.message else ""
        print(f"{name.name} points to {', '.join(name.published)}{note}.")
    if any(all(map(is_private, name.published)) for name in published):
        print(
            "These are private IP addresses: only visitors on that network reach them. Behind a"
            " router, add --address-from URL."
        )
    for zone in status.zones:
        if zone.ttl > TTL_SECONDS and any(name in published for name in zone.names):
            print(f"The provider's lowest TTL is {zone.ttl} s: a failover takes that long.")
    if failed := [name for name in found if name not in published]:
        raise FailedPrecondition(f"{_reasons(failed)}. Shoal keeps trying: see `shoal dns ls`")
    return 0


def _reasons(names: Collection[NameStatus]) -> str:
    return "; ".join(
        f"{', '.join(name.name for name in names if name.message == message)}: {message}"
        for message in dict.fromkeys(name.message for name in names)
    )
