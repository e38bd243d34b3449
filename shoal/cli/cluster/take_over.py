"""`shoal cluster take-over`: ends the pause of a cluster that was created from a backup."""

import argparse
import sys
from functools import partial

from shoal.cli.client.api import Client
from shoal.cli.confirmation import add_yes_argument, confirm, has_terminal
from shoal.cli.consent import Confirmed, asking_again, confirming
from shoal.cli.subcommands import Subcommands, add_command, set_action
from shoal.common.error_text import printable
from shoal.model.api.routes.shoal_routes import TAKE_OVER, TAKE_OVER_STATUS
from shoal.model.backups.take_over import TakeOverStatus
from shoal.model.errors import FailedPrecondition

_RISK = "Take over only if the old cluster is gone for good, or both will do this work."


def add_commands(commands: Subcommands) -> None:
    text = "start the backups and cron jobs of a cluster that was created from a backup"
    parser = add_command(commands, "take-over", text)
    add_yes_argument(parser)
    set_action(parser, run)


async def take_over(client: Client, confirmed: Confirmed = ()) -> None:
    """Start what is paused, without asking. Does nothing if the cluster has taken over."""
    await client.send("POST", TAKE_OVER.path(), query=confirmed)


def describe_paused(status: TakeOverStatus) -> list[str]:
    """Return lines that say what is paused, then warnings; none after the take-over."""
    return [*_paused(status), *_warnings(status)] if status.is_pending else []


async def take_over_status(client: Client) -> TakeOverStatus:
    return await client.get(TAKE_OVER_STATUS.path(), TakeOverStatus)


def _paused(status: TakeOverStatus) -> list[str]:
    return [printable(f"Paused: {work}") for work in status.paused]


def _warnings(status: TakeOverStatus) -> list[str]:
    return [printable(f"warning: {warning}.") for warning in status.warnings]


async def run(client: Client, arguments: argparse.Namespace) -> int:
    return await asking_again(partial(_ask_and_take_over, client, arguments))


async def _ask_and_take_over(client: Client, arguments: argparse.Namespace) -> int:
    if not (status := await take_over_status(client)).is_pending:
        print("Nothing is paused: this cluster has nothing to take over.")
        return 0
    if has_terminal() and not arguments.yes:
        await confirm([*_paused(status), *_warnings(status), _RISK], "Take over?")
    else:
        for line in (*([] if arguments.yes else _paused(status)), *_warnings(status)):
            print(line, file=sys.stderr)
        if not arguments.yes:
            raise FailedPrecondition(
                "take over only if the old cluster is gone for good. There is no terminal for a"
                " prompt: confirm with --yes"
            )
    await take_over(client, confirming(() if arguments.yes else status.confirmations))
    print("This cluster has taken over.")
    for work in status.paused:
        print(printable(f"Resumed: {work}"))
    return 0
