"""`shoal git grant|login|grants|revoke`: what the commits of a source may use."""

import argparse

from shoal.cli.apps.app_selection import add_app_argument, add_optional_app, app_name
from shoal.cli.apps.targets import named_app
from shoal.cli.client.api import Client
from shoal.cli.registry import add_login_arguments, check_login, read_password
from shoal.cli.subcommands import Subcommands, add_command, set_action
from shoal.cli.tables import add_json_argument, print_json, print_table
from shoal.common.error_text import printable
from shoal.model.api.apps.git_grants import GrantsChange, GrantsStatus
from shoal.model.api.routes.git_routes import GRANT_CHANGE, GRANT_LIST
from shoal.model.errors import InvalidArgument
from shoal.model.git.grant_names import parse_grant
from shoal.model.git.grants import Grant, GrantKind, grant_command

_FLAGS = {
    GrantKind.HOST_PATH: ("PATH", "[:ro]", "exactly this path on the hosts"),
    GrantKind.DEVICE: ("DEVICE", "[:rwm]", "this device, by its path or CDI name"),
    GrantKind.VOLUME: ("NAME", "[:ro]", "the volume with this name"),
    GrantKind.LOGIN: ("REPOSITORY", "", "the login for this image repository"),
}


def add_commands(commands: Subcommands) -> None:
    grant = add_command(
        commands, "grant", "let pushes use host paths, devices or volumes", _grant
    )
    login = add_command(commands, "login", "store a registry login for private images")
    set_action(login, _login, prepare=_read_login)
    show = add_command(commands, "grants", "list a source's grants and registry logins", _show)
    revoke = add_command(commands, "revoke", "remove grants or registry logins", _revoke)
    for parser in (grant, show, revoke):
        add_optional_app(parser, "default: the selected app")
        add_app_argument(parser)
    for kind, (name, mode, text) in _FLAGS.items():
        revoke.add_argument(f"--{kind}", dest=kind, action="append", metavar=name, help=text)
        if kind != GrantKind.LOGIN:
            grant.add_argument(
                f"--{kind}", dest=kind, action="append", metavar=name + mode, help=text
            )
    revoke.add_argument("--all", action="store_true", help="all grants and logins")
    add_json_argument(show)
    add = login.add_argument
    add("app", type=app_name, metavar="APP", help="an app that is deployed from git")
    add("login", nargs="+", metavar="REPOSITORY", help="such as ghcr.io/acme/shop")
    add_login_arguments(login)


async def _grant(client: Client, arguments: argparse.Namespace) -> int:
    if not (grants := _named_grants(arguments)):
        raise InvalidArgument("give --host-path, --device or --volume")
    before = await _status(client, await named_app(client, arguments, arguments.app))
    await _change(client, before.app, GrantsChange(add=grants))
    print(
        "Deployers cannot change or enter a service that uses a granted path, device or volume."
    )
    return _print_next_step(before.app)


def _read_login(arguments: argparse.Namespace) -> None:
    registries = {grant.name.partition("/")[0] for grant in _named_grants(arguments)}
    arguments.registry, *others = sorted(registries)
    if others:
        raise InvalidArgument(
            f"a login is for one registry, not for {arguments.registry} and {others[0]}: run"
            " the command for each"
        )
    read_password(arguments)


async def _login(client: Client, arguments: argparse.Namespace) -> int:
    grants, registry = _named_grants(arguments), arguments.registry
    username, password = arguments.username.strip(), arguments.password
    await _status(client, arguments.app)
    await check_login(client, registry, username, password)
    request = GrantsChange(add=grants, username=username, password=password)
    await _change(client, arguments.app, request)
    return _print_next_step(arguments.app)


async def _revoke(client: Client, arguments: argparse.Namespace) -> int:
    if not (grants := _named_grants(arguments)) and not arguments.all:
        raise InvalidArgument("give --host-path, --device, --volume, --login or --all")
    before = await _status(client, await named_app(client, arguments, arguments.app))
    await _change(client, before.app, GrantsChange(revoke=grants, revoke_all=arguments.all))
    return 0


async def _show(client: Client, arguments: argparse.Namespace) -> int:
    status = await _status(client, await named_app(client, arguments, arguments.app))
    if arguments.json:
        print_json(status)
    elif status.grants:
        rows = ((grant.kind, grant.argument, grant.effect) for grant in status.grants)
        print_table(("KIND", "NAME", "A PUSH CAN"), rows)
    else:
        _print_status(status)
    return 0


def _named_grants(arguments: argparse.Namespace) -> tuple[Grant, ...]:
    given = vars(arguments)
    return tuple(parse_grant(kind, text) for kind in _FLAGS for text in given.get(kind) or ())


async def _status(client: Client, app: str) -> GrantsStatus:
    return await client.get(GRANT_LIST.path(app=app), GrantsStatus)


async def _change(client: Client, app: str, request: GrantsChange) -> None:
    _print_status(
        await client.call("POST", GRANT_CHANGE.path(app=app), GrantsStatus, body=request)
    )


def _print_status(status: GrantsStatus) -> None:
    lines = [f"The source of {status.app} has no grants or registry logins."]
    if status.grants:
        lines = [f"Whoever can push to {status.branch} of {status.url} can:"]
        lines += (f"- {grant.effect}" for grant in status.grants)
    if status.lapsed:
        lines.append("Some have lapsed with a change of the source. To give them again:")
        if grants := [grant for grant in status.lapsed if grant.kind != GrantKind.LOGIN]:
            lines.append(grant_command(status.app, grants))
        logins = (grant.name for grant in status.lapsed if grant not in grants)
        lines += (f"shoal git login {status.app} {name} --username USER" for name in logins)
    for line in (*lines, *status.notices):
        print(printable(line))


def _print_next_step(app: str) -> int:
    print("Review apps get none of this, and it lapses if the source's URL or branch changes.")
    print(f"To retry a refused commit, run `shoal git sync {app}`.")
    return 0
