"""`shoal env`: sets, unsets, lists and imports an app's stored variables."""

import argparse
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

import msgspec

from shoal.cli.apps.canary_flags import add_canary_arguments
from shoal.cli.apps.display import say
from shoal.cli.apps.rollout import add_rollout_arguments
from shoal.cli.client.api import Client
from shoal.cli.client.command import run_with_client
from shoal.cli.settings.changes import (
    add_change_arguments,
    add_command,
    add_group,
    explain_failed,
    list_settings,
    send_change,
    services_text,
    settings_owner,
)
from shoal.cli.settings.value_input import input_name, read_input, read_value
from shoal.cli.tables import print_table
from shoal.common.clock import SystemClock
from shoal.model.api.app_settings import SettingsList, VariablesChange
from shoal.model.api.shoal_routes import SETTINGS_REVEAL
from shoal.model.apps.settings import check_variable, check_variable_name
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.formats.text_encoding import decode_text, has_byte_order_mark
from shoal.model.formats.wording import ago, did_you_mean

_HIDDEN = "********"
_TO_SERVICE = "also put them into this service's environment, even if it does not name them"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = add_group(parser)
    setting = add_command(commands, "set", "store variables and restart what uses them", _set)
    setting.add_argument(
        "variables",
        nargs="+",
        metavar="KEY[=VALUE]",
        help="a single KEY gets its value from a prompt or from standard input",
    )
    add_change_arguments(setting, _TO_SERVICE)
    unset = add_command(commands, "unset", "remove stored variables", _unset)
    unset.add_argument("names", nargs="+", metavar="KEY")
    add_change_arguments(unset, "only undo `set --service` for this service")
    listing = add_command(commands, "ls", "list variables and the services they reach", _list)
    listing.add_argument("name", nargs="?", default="", metavar="KEY", help="only this one")
    listing.add_argument(
        "--reveal", action="store_true", help="show values; with KEY, print only its value"
    )
    listing.add_argument("--json", action="store_true", help="print JSON")
    importing = add_command(commands, "import", "store the variables of a .env file", _import)
    importing.add_argument(
        "file",
        nargs="?",
        default=".env",
        metavar="FILE",
        help="- for standard input (default: .env)",
    )
    add_change_arguments(importing, _TO_SERVICE)
    applying = add_command(
        commands, "apply", "roll out pending variables and secrets", _apply, reviews=False
    )
    applying.set_defaults(service=[], no_deploy=False)
    add_canary_arguments(applying)
    add_rollout_arguments(applying)


def run(arguments: argparse.Namespace) -> int:
    status: int = arguments.action(arguments)
    return status


def _set(arguments: argparse.Namespace) -> int:
    change = VariablesChange(set=parse_assignments(arguments.variables))
    return run_with_client(arguments, partial(send_change, change))


def parse_assignments(words: Sequence[str]) -> dict[str, str]:
    """Return the values by name. Errors repeat no word, since it may be a password."""
    if len(words) == 1 and "=" not in words[0]:
        check_variable_name(words[0])
        text = _value_text(read_value())
        if not text:
            raise InvalidArgument(
                f"standard input has no value for {words[0]}: write KEY= for an empty one"
            )
        check_variable(words[0], text)
        return {words[0]: text}
    values: dict[str, str] = {}
    for position, word in enumerate(words, 1):
        name, equals, value = word.partition("=")
        if not equals:
            raise InvalidArgument(
                f"argument {position} has no =: write KEY=VALUE, in quotes if it has spaces"
            )
        check_variable_name(name)
        if values.setdefault(name, value) != value:
            raise InvalidArgument(f"{name} is given twice, with different values")
    return values


def _value_text(content: bytes) -> str:
    """Decode a value. Unlike in a file, a null byte or a CR stands for itself."""
    if not has_byte_order_mark(content):
        with suppress(UnicodeDecodeError):
            return content.decode()
    return decode_text(content, "the value")


def _unset(arguments: argparse.Namespace) -> int:
    change = VariablesChange(unset=tuple(dict.fromkeys(arguments.names)))
    return run_with_client(arguments, partial(send_change, change))


def _import(arguments: argparse.Namespace) -> int:
    name = input_name(arguments.file)
    if not (text := decode_text(read_input(arguments.file), name)):
        raise InvalidArgument(f"{name} is empty: write lines of NAME=value")
    change = VariablesChange(dotenv=text, dotenv_name=name)
    return run_with_client(arguments, partial(send_change, change))


def _apply(arguments: argparse.Namespace) -> int:
    return run_with_client(arguments, partial(send_change, VariablesChange()))


def _list(arguments: argparse.Namespace) -> int:
    return run_with_client(arguments, _print_variables)


async def _print_variables(client: Client, arguments: argparse.Namespace) -> int:
    app, name = await settings_owner(client, arguments), arguments.name
    known = (await list_settings(client, app)).variables
    variables = [variable for variable in known if name in ("", variable.name)]
    if name and not variables:
        hint = did_you_mean(name, (variable.name for variable in known))
        raise NotFound(f"app {app} has no variable {name}" + (f": {hint}" if hint else ""))
    if arguments.reveal:
        path = SETTINGS_REVEAL.path(app=app)
        variables = list((await client.get(path, SettingsList, query={"name": name})).variables)
    if arguments.json:
        print(msgspec.json.encode(variables).decode())
    elif arguments.reveal and name:
        print(variables[0].value)
    elif not variables:
        flag = " --review" * arguments.review
        say(f"{app} has no stored variables. Add one with `shoal env set{flag} KEY=VALUE`.")
    else:
        now = SystemClock().now()
        print_table(
            ("NAME", "VALUE", "SERVICES", "UPDATED"),
            (
                (
                    variable.name,
                    _HIDDEN if variable.value is None else variable.value,
                    services_text(variable, is_review=arguments.review),
                    ago(variable.updated_at, now),
                )
                for variable in variables
            ),
        )
        explain_failed(variables)
    return 0
