"""Declares commands and what they run.

A command's default `action` is a function that takes the parsed arguments and returns the exit
status. A module with subcommands for another module's command defines `add_commands(commands)`.
"""

import argparse
from collections.abc import Awaitable, Callable

from shoal.cli.client.api import Client
from shoal.cli.client.command import add_connection_arguments, run_with_client
from shoal.model.formats.units import parse_duration

type Subcommands = argparse._SubParsersAction[argparse.ArgumentParser]
ClientAction = Callable[[Client, argparse.Namespace], Awaitable[int]]


def add_subcommands(parser: argparse.ArgumentParser) -> Subcommands:
    return parser.add_subparsers(metavar="COMMAND", required=True)


def add_command(
    commands: Subcommands,
    name: str,
    text: str,
    action: ClientAction | None = None,
) -> argparse.ArgumentParser:
    """Add a subcommand. `text` describes it in the list of commands and in its own help."""
    parser = commands.add_parser(name, help=text, description=text)
    if action:
        set_action(parser, action)
    return parser


def set_action(
    parser: argparse.ArgumentParser,
    action: ClientAction,
    *,
    prepare: Callable[[argparse.Namespace], None] | None = None,
    needs_manager: bool = True,
) -> None:
    """Add the connection flags, and let the command run `action` with a client.

    `prepare` checks flags and prompts for secrets. It runs before the event loop, in which
    Ctrl-C would not end a prompt.
    """

    def run(arguments: argparse.Namespace) -> int:
        if prepare:
            prepare(arguments)
        return run_with_client(arguments, action, needs_manager=needs_manager)

    add_connection_arguments(parser)
    parser.set_defaults(action=run)


def seconds(text: str) -> float:
    """Parse the value of `--timeout`: a duration, or a number of seconds."""
    try:
        return parse_duration(f"{text}s" if text.isdigit() else text) / 1e9
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from error
