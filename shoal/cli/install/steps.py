"""A plan of changes to this machine: it is shown first, then carried out."""

import argparse
import sys
from collections.abc import Callable, Sequence
from typing import NamedTuple

from shoal.common.host.service.systemd_unit import require_root
from shoal.model.errors import FailedPrecondition


class InstallStep(NamedTuple):
    """A planned change; `text` follows "Shoal will". Without an action it is only a notice."""

    text: str
    action: Callable[[], object] | None = None


def add_plan_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-n", "--dry-run", action="store_true", help="only print the plan")
    parser.add_argument("-y", "--yes", action="store_true", help="do not ask for confirmation")


def carry_out(steps: Sequence[InstallStep], arguments: argparse.Namespace) -> None:
    """Print the plan, ask on a terminal, and carry it out unless this is a dry run."""
    if steps:
        lines = (f"  - {step.text}" for step in steps)
        print("Shoal will:", *lines, sep="\n", flush=True)
    if arguments.dry_run:
        return
    require_root()
    actions = [(step.text, step.action) for step in steps if step.action is not None]
    if actions and not arguments.yes and sys.stdin.isatty() and not _agrees():
        raise FailedPrecondition("nothing was changed")
    for text, action in actions:
        try:
            action()
        except OSError as error:
            raise FailedPrecondition(f"could not {text}: {error}") from error


def _agrees() -> bool:
    try:
        return input("Continue? [Y/n] ").strip().lower() in ("", "y", "yes")
    except EOFError, KeyboardInterrupt:
        return False
