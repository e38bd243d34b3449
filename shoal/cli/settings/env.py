"""`shoal env`: sets, unsets, lists, imports and copies an app's stored variables."""

import argparse
from collections.abc import Sequence

from shoal.cli.apps.app_selection import app_name
from shoal.cli.apps.canary_flags import add_canary_arguments
from shoal.cli.apps.json_result import add_json_result
from shoal.cli.apps.progress.display import say
from shoal.cli.apps.rollout import add_rollout_arguments
from shoal.cli.client.api import Client
from shoal.cli.settings.changes import (
    add_app_command,
    add_change_arguments,
    add_group,
    explain_failed,
    list_settings,
    owner_flags,
    removal_notes,
    send_change,
    services_text,
    settings_owner,
)
from shoal.cli.settings.listed_values import HEADINGS, HIDDEN, listed_values
from shoal.cli.settings.value_input import input_name, read_input, read_value
from shoal.cli.subcommands import Subcommands, set_action
from shoal.cli.tables import add_json_argument, print_json, print_table
from shoal.common.clock import SystemClock
from shoal.common.error_text import printable
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.api.apps.settings import SettingsList, VariablesChange
from shoal.model.api.routes.shoal_routes import SETTINGS_REVEAL
from shoal.model.apps.settings import check_variable, check_variable_name
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.formats.utf8 import decode_file
from shoal.model.formats.wording import ago, did_you_mean

_TO_SERVICE = "also put them into this service's environment, even if it does not name them"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = add_group(parser)
    setting = add_app_command(commands, "set", "store variables and restart what uses them")
    set_action(setting, send_change, prepare=_read_assignments)
    setting.add_argument(
        "variables",
        nargs="+",
        metavar="KEY[=VALUE]",
        help="a single KEY gets its value from a prompt or from standard input",
    )
    add_change_arguments(setting, _TO_SERVICE)
    unset = add_app_command(commands, "unset", "remove stored variables")
    set_action(unset, send_change, prepare=_read_names)
    unset.add_argument("names", nargs="+", metavar="KEY")
    add_change_arguments(unset, "only undo `set --service` for this service")
    listing = add_app_command(commands, "ls", "list variables and the services they reach")
    set_action(listing, _list)
    listing.add_argument("name", nargs="?", default="", metavar="KEY", help="only this one")
    listing.add_argument(
        "--reveal", action="store_true", help="show values; with KEY, print only its value"
    )
    add_json_argument(listing)
    importing = add_app_command(
        commands, "import", "store the variables of a .env file, or of `shoal env ls --reveal`"
    )
    set_action(importing, send_change, prepare=_read_file)
    importing.add_argument(
        "file",
        nargs="?",
        default=".env",
        metavar="FILE",
        help="- for standard input (default: .env)",
    )
    add_change_arguments(importing, _TO_SERVICE)
    _add_copy_command(commands)
    applying = add_app_command(
        commands, "apply", "roll out pending variables and secrets", reviews=False
    )
    set_action(applying, send_change)
    applying.set_defaults(change=VariablesChange(), service=[], no_deploy=False)
    add_canary_arguments(applying)
    add_rollout_arguments(applying)
    add_json_result(applying)


def _add_copy_command(commands: Subcommands) -> None:
    copying = add_app_command(
        commands, "copy", "store another app's variables; deploys nothing", reviews=False
    )
    set_action(copying, _copy)
    copying.add_argument(
        "--from",
        dest="source",
        required=True,
        type=app_name,
        metavar="APP",
        help="the app to copy from; its secrets and withheld variables are left out",
    )
    copying.set_defaults(
        service=[],
        no_deploy=True,
        timeout=0,
        canary=CanaryOptions(),
        yes=False,
        accept=(),
        command_line=(),
        progress="auto",
    )


def _read_assignments(arguments: argparse.Namespace) -> None:
    arguments.change = VariablesChange(set=parse_assignments(arguments.variables))


def parse_assignments(words: Sequence[str]) -> dict[str, str]:
    """Return the values by name. Errors repeat no word, since it may be a password."""
    if len(words) == 1 and "=" not in words[0]:
        check_variable_name(words[0])
        text = read_value("store it with `shoal secret set NAME --file FILE`")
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


def _read_names(arguments: argparse.Namespace) -> None:
    arguments.change = VariablesChange(unset=tuple(dict.fromkeys(arguments.names)))


def _read_file(arguments: argparse.Namespace) -> None:
    name = input_name(arguments.file)
    if not (text := decode_file(read_input(arguments.file), name)):
        raise InvalidArgument(f"{name} is empty: write lines of NAME=value")
    if (values := listed_values(text, name)) is not None:
        arguments.change = VariablesChange(set=values)
    else:
        arguments.change = VariablesChange(dotenv=text, dotenv_name=name)


async def _copy(client: Client, arguments: argparse.Namespace) -> int:
    arguments.change = VariablesChange(copy_from=arguments.source)
    return await send_change(client, arguments)


async def _list(client: Client, arguments: argparse.Namespace) -> int:
    app = await settings_owner(client, arguments)
    name = arguments.name
    settings = await list_settings(client, app)
    known = settings.variables
    removed = (
        variable for variable in settings.removed_variables if name in ("", variable.name)
    )
    notes = removal_notes(app, removed)
    variables = [variable for variable in known if name in ("", variable.name)]
    if name and notes:
        raise NotFound(notes[0])
    if name and not variables:
        hint = did_you_mean(name, (variable.name for variable in known))
        raise NotFound(f"app {app} has no variable {name}" + (f": {hint}" if hint else ""))
    if arguments.reveal:
        path = SETTINGS_REVEAL.path(app=app)
        variables = list((await client.get(path, SettingsList, query={"name": name})).variables)
    if arguments.json:
        print_json(variables)
    elif arguments.reveal and name:
        print(variables[0].value)
    elif not variables:
        command = f"shoal env set KEY=VALUE {owner_flags(app)}"
        say(f"{app} has no stored variables. Add one with `{command}`.")
    else:
        now = SystemClock().now()
        print_table(
            HEADINGS,
            (
                (
                    variable.name,
                    HIDDEN if variable.value is None else variable.value,
                    services_text(variable, is_review=arguments.review),
                    ago(variable.updated_at, now),
                )
                for variable in variables
            ),
        )
        if names := [
            variable.name
            for variable in variables
            if variable.value != (variable.value and printable(variable.value))
        ]:
            say(f"The table does not show the exact value of {', '.join(names)}: add --json.")
        explain_failed(variables)
    for note in notes:
        say(f"{note}.")
    return 0
