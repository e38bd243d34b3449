"""Gets the owner's consent to the risky changes that the manager has refused."""

import argparse
import shlex
import sys
from collections.abc import Sequence
from typing import NamedTuple

from shoal.cli.confirmation import add_yes_argument, confirm, controlling_terminal, has_terminal
from shoal.common.error_text import printable
from shoal.model.apps.consent import needs_consent
from shoal.model.apps.risks import RiskKind, RiskyChange
from shoal.model.errors import FailedPrecondition


class Consent(NamedTuple):
    """What a command line accepts in advance: all risky changes, or those of some kinds.

    `command` has that line's words after `shoal`, or is empty if they must not be printed.
    """

    yes: bool = False
    kinds: Sequence[str] = ()
    command: Sequence[str] = ()

    def covers(self, risk: RiskyChange) -> bool:
        return self.yes or risk.kind in self.kinds or not needs_consent(risk)


NO_CONSENT = Consent()
Confirmed = Sequence[tuple[str, str]]
"""The query parameters with which a request accepts kinds of risky changes."""


def add_consent_arguments(parser: argparse.ArgumentParser) -> None:
    add_yes_argument(parser)
    parser.add_argument(
        "--accept",
        action="append",
        default=[],
        metavar="KIND",
        help="go on despite risky changes of this kind, which a stopped command names",
    )
    parser.set_defaults(command_line=())


def consent_of(arguments: argparse.Namespace) -> Consent:
    return Consent(arguments.yes, arguments.accept, arguments.command_line)


async def accepted(risks: Sequence[RiskyChange], given: Consent) -> Confirmed:
    """Get consent to the risks of a manager's forecast, and print those that need no question.

    The manager checks the request again, so a kind that has appeared since then stops it.
    """
    lacking = [risk for risk in risks if not given.covers(risk)]
    for risk in risks:
        if risk not in lacking:
            print(printable(risk.warning), file=sys.stderr)
    if lacking:
        await ask_for_consent(lacking, given)
    seen = (risk.kind for risk in risks if needs_consent(risk))
    kinds = dict.fromkeys((*seen, *(RiskKind if given.yes else given.kinds)))
    return [("confirmed", str(kind)) for kind in kinds]


async def ask_for_consent(risks: Sequence[RiskyChange], given: Consent) -> None:
    """Ask the person at the terminal. Raise if the answer is no, or if there is nobody."""
    warnings = [risk.warning for risk in risks]
    with controlling_terminal() as terminal:
        if terminal is not None or has_terminal():
            await confirm(warnings, terminal=None if has_terminal() else terminal)
            return
    kinds = dict.fromkeys(risk.kind for risk in risks)
    flags = [word for kind in kinds for word in ("--accept", kind)]
    way = f"repeat the command with `{shlex.join(flags)}`"
    if given.command and "--" not in given.command:
        way = f"run `{shlex.join(('shoal', *given.command, *flags))}`"
    lines = (f"- {risk.message}" for risk in risks)
    raise FailedPrecondition(
        "\n".join(
            (
                "nothing was changed, because this needs consent:",
                *lines,
                f"To go on anyway, {way}",
            )
        )
    )
