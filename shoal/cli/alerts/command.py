"""`shoal alerts [ls|add|rm|test|silence|unsilence|set]`."""

import argparse
import sys

import msgspec

from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments, run_with_client
from shoal.cli.ingress.certificates import read_pem_files
from shoal.cli.secret_input import read_secret
from shoal.cli.tables import local_time, print_table
from shoal.model.alerts import ALERTS_PATH, CHANNELS_PATH, SETTINGS_PATH, SILENCES_PATH
from shoal.model.api.alerts import (
    AlertsStatus,
    ChannelKind,
    ChannelSpec,
    SettingsSpec,
    SilenceSpec,
    channel_kind,
)
from shoal.model.api.problems import PROBLEMS_PATH, Problem
from shoal.model.errors import FailedPrecondition, Unavailable

_NO_CHANNEL = "no alerts are sent: add a channel with `shoal alerts add KIND URL`"
_SETTINGS = {
    "delay": "how long a problem must last to be told, and be gone to be resolved",
    "repeat": "between reminders; 0 for none",
    "heartbeat": "between calls of a heartbeat address",
}
_MATCH = "an alert's id, a service, a host, a kind of problem, or all"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_connection_arguments(parser)
    parser.set_defaults(action=_list)
    commands = parser.add_subparsers(metavar="COMMAND")

    def command(name: str, action: object, text: str, *aliases: str) -> argparse.ArgumentParser:
        made = commands.add_parser(name, aliases=aliases, help=text, description=text)
        add_connection_arguments(made)
        made.set_defaults(action=action)
        return made

    for each in (parser, command("ls", _list, "list alerts, silences and channels", "list")):
        each.add_argument("-a", "--all", action="store_true", help="resolved alerts too")
        each.add_argument("--json", action="store_true", help="print JSON")
    _add_channel_arguments(command("add", _add, "add a channel, or replace one"))
    command("rm", _remove, "remove a channel").add_argument("name", metavar="NAME")
    test = command("test", _test, "send a test message to channels")
    test.add_argument("names", metavar="NAME", nargs="*", help="default: all")
    silence = command("silence", _silence, "hold messages back for a while")
    silence.add_argument("match", metavar="WHAT", help=_MATCH)
    silence.add_argument("--for", dest="duration", default="1h", help="default: 1h")
    silence.add_argument("--comment", default="", help="why, for the others")
    command("unsilence", _unsilence, "end a silence").add_argument(
        "match", metavar="WHAT", help=_MATCH
    )
    settings = command("set", _set, "change or show the settings")
    for name, text in _SETTINGS.items():
        settings.add_argument(f"--{name}", metavar="DURATION", help=text)
    settings.add_argument("--link", metavar="URL", help="the dashboard's address in messages")


def _add_channel_arguments(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("kind", type=channel_kind, choices=list(map(str, ChannelKind)))
    add("url", metavar="URL", help="https://..., or for mail smtp://HOST[:PORT] or smtps://...")
    add("--name", default="", help="default: its kind")
    add("--severity", default="warning", help="the least: warning (default), error or critical")
    add("--user", default="", help="log in as this user")
    add(
        "--password-stdin",
        "--token-stdin",
        action="store_true",
        help="read the user's password, or else a bearer or bot token, from standard input",
    )
    add("--ca", metavar="FILE", help="also trust this CA")
    add(
        "--to",
        metavar="ADDRESS",
        action="append",
        default=[],
        help="mail: may be repeated; Telegram: the chat id",
    )
    add("--from", metavar="ADDRESS", dest="sender", default="", help="mail: the sender")
    add("--no-tls", action="store_true", help="mail: use plain text, even to log in")


def run(arguments: argparse.Namespace) -> int:
    return run_with_client(arguments, arguments.action)


async def _list(client: Client, arguments: argparse.Namespace) -> int:
    status = await client.get(ALERTS_PATH, AlertsStatus)
    if not status.current:
        print("shoal: there is no quorum: this is the last known state", file=sys.stderr)
    if arguments.json:
        print(msgspec.json.encode(status).decode())
        return 0
    rows = [
        (
            one.id,
            one.state,
            one.severity,
            local_time(one.since),
            ",".join(one.sent_to) or "-",
            one.title,
        )
        for one in status.alerts
        if arguments.all or one.resolved_at is None
    ]
    if rows:
        print_table(("ALERT", "STATE", "SEVERITY", "SINCE", "SENT TO", "TITLE"), rows)
    if status.current:
        await _print_unreported(client, status, has_table=bool(rows))
    if status.silences:
        print()
        _print_silences(status)
    print()
    _print_channels(status)
    return 0


async def _print_unreported(client: Client, status: AlertsStatus, *, has_table: bool) -> None:
    """A problem becomes an alert only after the delay, and only if there is a channel."""
    active = {alert.cause for alert in status.alerts if alert.resolved_at is None}
    problems = await client.get(PROBLEMS_PATH, list[Problem])
    rows = [
        (problem.severity, problem.title) for problem in problems if problem.id not in active
    ]
    if rows:
        why = "yet" if status.channels else "because there is no channel"
        print("\n" * has_table + f"No alert was sent for these problems {why}:")
        print_table(("SEVERITY", "PROBLEM"), rows)
    elif not has_table:
        print("No active alerts.")


async def _add(client: Client, arguments: argparse.Namespace) -> int:
    given = {k: v for k, v in vars(arguments).items() if k in ChannelSpec.__struct_fields__}
    given["ca"] = read_pem_files([arguments.ca]) if arguments.ca else ""
    given["secret"] = (
        read_secret("password" if arguments.user else "token")
        if arguments.password_stdin
        else ""
    )
    _print_channels(
        await client.call("POST", CHANNELS_PATH, AlertsStatus, body=ChannelSpec(**given))
    )
    print(f"\nTry it with `shoal alerts test {arguments.name or arguments.kind}`.")
    return 0


async def _remove(client: Client, arguments: argparse.Namespace) -> int:
    _print_channels(
        await client.call("DELETE", f"{CHANNELS_PATH}/{arguments.name}", AlertsStatus)
    )
    return 0


async def _test(client: Client, arguments: argparse.Namespace) -> int:
    channels = (await client.get(ALERTS_PATH, AlertsStatus)).channels
    if not channels:
        raise FailedPrecondition(_NO_CHANNEL)
    code = 0
    for name in arguments.names or [one.name for one in channels]:
        try:
            await client.send("POST", f"{CHANNELS_PATH}/{name}/test")
        except Unavailable as error:
            print(f"shoal: {error}", file=sys.stderr)
            code = 1
        else:
            print(f"{name}: delivered")
    return code


async def _silence(client: Client, arguments: argparse.Namespace) -> int:
    spec = SilenceSpec(
        match=arguments.match, duration=arguments.duration, comment=arguments.comment
    )
    _print_silences(await client.call("POST", SILENCES_PATH, AlertsStatus, body=spec))
    return 0


async def _unsilence(client: Client, arguments: argparse.Namespace) -> int:
    await client.send("DELETE", SILENCES_PATH, query={"match": arguments.match})
    print(f"The silence for {arguments.match} has ended.")
    return 0


async def _set(client: Client, arguments: argparse.Namespace) -> int:
    spec = SettingsSpec(**{k: getattr(arguments, k) for k in SettingsSpec.__struct_fields__})
    if spec != SettingsSpec():
        await client.send("POST", SETTINGS_PATH, body=spec)
    settings = msgspec.structs.asdict((await client.get(ALERTS_PATH, AlertsStatus)).settings)
    print_table(("SETTING", "VALUE"), [(k, v or "-") for k, v in settings.items()])
    return 0


def _print_silences(status: AlertsStatus) -> None:
    rows = [(one.match, local_time(one.until), one.by, one.comment) for one in status.silences]
    print_table(("SILENCED", "UNTIL", "BY", "COMMENT"), rows)


def _print_channels(status: AlertsStatus) -> None:
    rows = [
        (
            one.name,
            one.kind,
            "-" if one.kind == ChannelKind.HEARTBEAT else one.severity,
            one.destination,
            one.error,
        )
        for one in status.channels
    ]
    if rows:
        print_table(("CHANNEL", "KIND", "SEVERITY", "TO", "LAST ERROR"), rows)
    else:
        print(f"So far {_NO_CHANNEL}.")
