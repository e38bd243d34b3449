"""Commands whose subcommands have a module each.

Such a module defines `add_commands(commands)`. It adds its parsers, and sets their default
`action` to a function that takes the parsed arguments and returns the exit status.
"""

import argparse
from typing import TypeAlias

Subcommands: TypeAlias = "argparse._SubParsersAction[argparse.ArgumentParser]"


def add_subcommands(parser: argparse.ArgumentParser) -> Subcommands:
    return parser.add_subparsers(metavar="COMMAND", required=True)
