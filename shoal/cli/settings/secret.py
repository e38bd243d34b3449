"""`shoal secret`: sets, removes and lists an app's secrets, which services read from files."""

import argparse
import os

from shoal.cli.apps.progress.display import say
from shoal.cli.client.api import Client
from shoal.cli.confirmation import confirm_deletion, has_terminal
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
from shoal.cli.settings.value_input import read_input, read_value
from shoal.cli.subcommands import set_action
from shoal.cli.tables import add_json_argument, print_json, print_table
from shoal.common.clock import SystemClock
from shoal.model.api.apps.settings import SecretsChange
from shoal.model.apps.settings import check_secret_key
from shoal.model.errors import InvalidArgument
from shoal.model.formats.wording import ago


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = add_group(parser)
    setting = add_app_command(commands, "set", "store a secret and restart what uses it")
    set_action(setting, send_change, prepare=_read_secret)
    setting.add_argument(
        "secret",
        metavar="NAME[=VALUE]",
        help="without a value, it comes from a prompt, standard input or --file",
    )
    setting.add_argument("--file", help="store this file unchanged; - for standard input")
    add_change_arguments(setting, "also give it to this service, as /run/secrets/NAME")
    removing = add_app_command(commands, "rm", "delete stored secrets and their values")
    set_action(removing, _delete)
    removing.add_argument("names", nargs="+", metavar="NAME")
    add_change_arguments(removing, "only undo `set --service` for this service")
    listing = add_app_command(commands, "ls", "list secrets and the services they reach")
    set_action(listing, _list)
    add_json_argument(listing)


def _read_secret(arguments: argparse.Namespace) -> None:
    name, equals, value = arguments.secret.partition("=")
    check_secret_key(name)
    if equals and arguments.file is not None:
        raise InvalidArgument("give either NAME=VALUE or --file, not both")
    if arguments.file is not None:
        content = read_input(arguments.file)
    elif equals:
        content = os.fsencode(value)
    else:
        content = read_value("add `--file -` to store the bytes as they are").encode()
    arguments.change = SecretsChange(set={name: content})


async def _delete(client: Client, arguments: argparse.Namespace) -> int:
    names = tuple(dict.fromkeys(arguments.names))
    if has_terminal() and not arguments.service:  # which only takes them from those services
        app = await settings_owner(client, arguments)
        stored = (secret.name for secret in (await list_settings(client, app)).secrets)
        values = [f"the value of secret {name} of {app}" for name in stored if name in names]
        await confirm_deletion(values, is_confirmed=arguments.yes)
    arguments.change = SecretsChange(remove=names)
    return await send_change(client, arguments)


async def _list(client: Client, arguments: argparse.Namespace) -> int:
    app = await settings_owner(client, arguments)
    settings = await list_settings(client, app)
    secrets = settings.secrets
    now = SystemClock().now()
    if arguments.json:
        print_json(secrets)
    elif not secrets:
        command = f"shoal secret set NAME {owner_flags(app)}"
        say(f"{app} has no stored secrets. Add one with `{command}`.")
    else:
        rows = (
            (
                secret.name,
                services_text(secret, is_review=arguments.review),
                ago(secret.updated_at, now),
            )
            for secret in secrets
        )
        print_table(("NAME", "SERVICES", "UPDATED"), rows)
        explain_failed(secrets)
    for note in removal_notes(app, settings.removed_secrets):
        say(f"{note}.")
    return 0
