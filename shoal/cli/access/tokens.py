"""`shoal token create|ls|rm`: revocable credentials for CI, limited to apps."""

import argparse
import sys

from shoal.cli.apps.app_selection import APP_VARIABLE, selected_app
from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments
from shoal.cli.subcommands import add_command, add_subcommands, set_action
from shoal.cli.tables import add_json_argument, print_json, print_table
from shoal.common.clock import SystemClock
from shoal.model.access.api import Role
from shoal.model.access.token_format import TOKEN_VARIABLE
from shoal.model.api.routes.shoal_routes import TOKEN_CREATE, TOKEN_LIST, TOKEN_REMOVE
from shoal.model.api.tokens import CreatedToken, TokenRequest, TokenStatus
from shoal.model.git.reviews import review_scope


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_connection_arguments(parser)
    commands = add_subcommands(parser)
    create = add_command(commands, "create", f"print a new value for {TOKEN_VARIABLE}")
    add = create.add_argument
    add("name", metavar="NAME", nargs="?", default="", help="default: APP-ci")
    add(
        "-a",
        "--app",
        dest="apps",
        metavar="APP",
        action="append",
        help="an app that it may use, which need not exist yet; repeat it for several (default:"
        f" {APP_VARIABLE}, or the project in this directory)",
    )
    add("--review", action="store_true", help="only for the review apps of those apps")
    roles = [Role.DEPLOYER.value, Role.VIEWER.value]
    add("--role", type=str.lower, choices=roles, default=roles[0], help="default: deployer")
    add("--days", type=int, help="let it expire (default: valid until it is removed)")
    add(
        "--address",
        dest="addresses",
        metavar="HOST",
        action="append",
        help="a manager's DNS name or IP address; repeat it for several (default: all)",
    )
    listing = add_command(commands, "ls", "list the tokens, without their values")
    for command in (create, listing):
        add_json_argument(command)
    remove = add_command(commands, "rm", "revoke tokens, and end their connections")
    remove.add_argument("names", metavar="NAME", nargs="+")
    for command, action in ((create, _create), (listing, _list), (remove, _remove)):
        set_action(command, action)


async def _create(client: Client, arguments: argparse.Namespace) -> int:
    """Create a token; print only its value to stdout."""
    apps = arguments.apps or [await selected_app(client, arguments)]
    request = TokenRequest(
        apps=tuple(map(review_scope, apps) if arguments.review else apps),
        name=arguments.name,
        role=Role(arguments.role),
        days=arguments.days,
        addresses=tuple(arguments.addresses or ()),
    )
    token = await client.call("POST", TOKEN_CREATE.path(), CreatedToken, body=request)
    if token.warning:
        print(f"shoal: warning: {token.warning}", file=sys.stderr)
    until = f"{token.expires:%Y-%m-%d}, or " if token.expires else ""
    print(
        f"Token {token.name} is a {token.role} of {', '.join(token.apps)} until {until}`shoal"
        f" token rm {token.name}`.\nIt connects to port {token.port} of"
        f" {', '.join(token.addresses)}.\nStore it as the secret {TOKEN_VARIABLE}; it is not"
        " shown again.",
        file=sys.stderr,
    )
    if arguments.json:
        print_json(token)
    else:
        print(token.token)
    return 0


async def _list(client: Client, arguments: argparse.Namespace) -> int:
    tokens = await client.get(TOKEN_LIST.path(), list[TokenStatus])
    if arguments.json:
        print_json(tokens)
        return 0
    rows = [
        (t.name, t.role, ",".join(t.apps), f"{t.created:%Y-%m-%d}", _expiry(t), t.created_by)
        for t in tokens
    ]
    print_table(("NAME", "ROLE", "APPS", "CREATED", "EXPIRES", "BY"), rows)
    return 0


def _expiry(token: TokenStatus) -> str:
    if token.expires is None:
        return "never"
    return "expired" if token.expires <= SystemClock().now() else f"{token.expires:%Y-%m-%d}"


async def _remove(client: Client, arguments: argparse.Namespace) -> int:
    for name in arguments.names:
        await client.send("DELETE", TOKEN_REMOVE.path(name=name))
        print(name)
    return 0
