"""`--json` for a command that prints one object on stdout, however it ends.

The command prints its usual text, which goes to stderr, and notes facts in that object.
"""

import argparse
import sys
from collections.abc import Callable
from contextlib import redirect_stdout
from contextvars import ContextVar
from typing import Protocol

from shoal.cli.tables import add_json_argument
from shoal.common.engine_http.error_statuses import class_of
from shoal.model.errors import ClusterError, Internal, code_of

SIGNALED = 128
"""From this exit status on, a signal has ended the command."""


class Outcome(Protocol):
    """The printed object. `summary` and `code` are those of an error that ends the command."""

    summary: str
    code: str

    def print_at_exit(self, status: int) -> None: ...


def add_json_outcome[T: Outcome](
    parser: argparse.ArgumentParser, current: ContextVar[T], kind: type[T], help_text: str
) -> None:
    """Add `--json` to a command whose action is set. `current` gives the action its object."""
    action: Callable[[argparse.Namespace], int] = parser.get_default("action")

    def run(arguments: argparse.Namespace) -> int:
        if not arguments.json:
            return action(arguments)
        token, status = current.set(outcome := kind()), SIGNALED
        try:
            with redirect_stdout(sys.stderr):
                status = action(arguments)
        except Exception as error:
            status = 1
            note_error(
                outcome, error if isinstance(error, ClusterError) else Internal(repr(error))
            )
            raise
        finally:
            current.reset(token)
            outcome.print_at_exit(status)
        return status

    add_json_argument(parser, help_text)
    parser.set_defaults(action=run)


def note_error(outcome: Outcome, error: ClusterError) -> None:
    outcome.summary = str(error)
    outcome.code = code_of(error) or class_of(error).__name__


def note_interruption(outcome: Outcome) -> None:
    outcome.summary, outcome.code = outcome.summary or "interrupted", "Interrupted"
