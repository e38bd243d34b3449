"""Gets the owner's consent to the risky changes that the manager has refused."""

import argparse
import shlex
import sys
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import NamedTuple

from shoal import __version__
from shoal.cli.client.api import Client
from shoal.cli.confirmation import add_yes_argument, confirm, controlling_terminal, has_terminal
from shoal.common.error_text import printable
from shoal.model.api.routes.shoal_routes import API_VERSIONS
from shoal.model.api.routes.versions import ApiVersions
from shoal.model.apps.consent import needs_consent
from shoal.model.apps.risks import BACKUP_FAILED, MAX_CONFIRMATIONS, RiskKind, RiskyChange
from shoal.model.errors import ClusterError, ErrorCode, FailedPrecondition, InvalidArgument
from shoal.model.formats.wording import with_suggestion
from shoal.model.releases import series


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
"""The query parameters with which a request accepts risky changes, by ID or by kind."""
UNCHANGED = "nothing was changed"


def add_consent_arguments(parser: argparse.ArgumentParser) -> None:
    add_yes_argument(parser)
    parser.add_argument(
        "--accept",
        action="append",
        default=[],
        metavar="KIND",
        help="go on despite risky changes of this kind, which a stopped command names",
    )
    parser.set_defaults(command_line=(), check_arguments=_check_kinds)


async def _check_kinds(client: Client, arguments: argparse.Namespace) -> None:
    """Refuse a mistyped kind. Only a manager of a later release can have other kinds."""
    known = [*RiskKind, BACKUP_FAILED]
    if not (unknown := [kind for kind in arguments.accept if kind not in known]):
        return
    served = await client.get(API_VERSIONS.path(), ApiVersions)
    if series(served.release) <= series(__version__):
        text = f"--accept: {unknown[0][:40]!r} is not a kind of risky change"
        raise InvalidArgument(with_suggestion(text, unknown[0], known))


def consent_of(arguments: argparse.Namespace) -> Consent:
    return Consent(arguments.yes, arguments.accept, arguments.command_line)


async def accepted(
    risks: Sequence[RiskyChange],
    given: Consent,
    earlier: Confirmed | None = None,
    state: str = UNCHANGED,
) -> Confirmed:
    """Get consent to the risks of a manager's forecast, and print those that need no question.

    The manager checks the request again, so a risk that has appeared since then stops it,
    unless the command line covers it. `earlier` is this command's consent so far, which the
    result includes. `state` says what the command has changed so far.
    """
    if earlier is None:
        for risk in filter(given.covers, risks):
            print(printable(risk.warning), file=sys.stderr)
        earlier = confirming(RiskKind if given.yes else given.kinds)
    agreed = [value for _, value in earlier]
    lacking = [r for r in risks if not given.covers(r) and confirmation_of(r) not in agreed]
    if lacking:
        await ask_for_consent(lacking, given, state)
    later_kinds = (risk.kind for risk in risks if given.yes and needs_consent(risk))
    return confirming((*agreed, *map(confirmation_of, lacking), *later_kinds))


def confirmation_of(risk: RiskyChange) -> str:
    """Return the value of `confirmed` that accepts a risk which the owner has seen."""
    return risk.id or risk.kind  # COMPAT(peer 0.8): Its forecasts have no IDs.


def confirming(values: Iterable[str]) -> Confirmed:
    """Return the query for the IDs or kinds of risks, or for a plan's `confirmations`."""
    return [("confirmed", str(value)) for value in dict.fromkeys(values)]


async def asking_again[T](attempt: Callable[[], Awaitable[T]]) -> T:
    """Run `attempt`, which reads a plan, asks and writes, until the plan was still true."""
    for _ in range(MAX_CONFIRMATIONS):
        try:
            return await attempt()
        except ClusterError as error:
            if error.code != ErrorCode.NEEDS_CONSENT:
                raise
        print("The cluster has changed meanwhile, so the plan is made again.", file=sys.stderr)
    raise FailedPrecondition(
        "the risks of this command keep changing: see `shoal status`, and run it again once"
        " other changes have finished"
    )


def accepting_flags(risks: Iterable[RiskyChange]) -> list[str]:
    kinds = dict.fromkeys(risk.kind for risk in risks)
    return [word for kind in kinds for word in ("--accept", kind)]


async def ask_for_consent(
    risks: Sequence[RiskyChange], given: Consent, state: str = UNCHANGED
) -> None:
    """Ask the person at the terminal. Raise if the answer is no, or if there is nobody."""
    warnings = [risk.warning for risk in risks]
    with controlling_terminal() as terminal:
        if terminal is not None or has_terminal():
            await confirm(warnings, terminal=None if has_terminal() else terminal)
            return
    flags = accepting_flags(risks)
    way = f"repeat the command with `{shlex.join(flags)}`"
    if given.command and "--" not in given.command:
        way = f"run `{shlex.join(('shoal', *given.command, *flags))}`"
    lines = (f"- {risk.message}" for risk in risks)
    raise FailedPrecondition(
        "\n".join(
            (
                f"{state}, because this needs consent:",
                *lines,
                f"To go on anyway, {way}",
            )
        )
    )
