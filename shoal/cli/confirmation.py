"""Asks the user before a risky or destructive change."""

import argparse
import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from shoal.common.aio.waiting import wait_until_readable
from shoal.common.error_text import printable
from shoal.model.errors import FailedPrecondition


def add_yes_argument(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-y", "--yes", action="store_true", help="do not ask for confirmation")


def has_terminal() -> bool:
    return sys.stdin is not None and sys.stdin.isatty()


@contextmanager
def controlling_terminal() -> Iterator[int | None]:
    """Yield the terminal at which a person watches this command, whose input may be a pipe.

    A command in the background has none, nor one whose output and errors are both redirected.
    """
    terminal = None
    if sys.stderr.isatty() or sys.stdout.isatty():
        with suppress(OSError):  # the process has no controlling terminal
            terminal = os.open("/dev/tty", os.O_RDWR)
    if terminal is None:
        yield None
        return
    try:
        yield terminal if os.tcgetpgrp(terminal) == os.getpgrp() else None
    finally:
        os.close(terminal)


async def confirm(
    lines: Sequence[str], question: str = "Continue?", *, terminal: int | None = None
) -> None:
    """Show the lines and prompt on the terminal. Raise unless the answer is yes."""
    prompt = f"{question} [y/N] "
    answer = await (
        ask(lines, prompt) if terminal is None else _ask_on(terminal, lines, prompt)
    )
    if answer.lower() not in ("y", "yes"):
        raise FailedPrecondition("cancelled")


async def confirm_plan(lines: Sequence[str], question: str, *, is_confirmed: bool) -> None:
    """Show a plan and ask. Without a terminal, raise unless `is_confirmed`."""
    if has_terminal() and not is_confirmed:
        await confirm(lines, question)
        return
    print(*map(printable, lines), sep="\n", flush=True)
    if not is_confirmed:
        raise FailedPrecondition("there is no terminal for a prompt: confirm with --yes")


async def confirm_deletion(data: Sequence[str], *, is_confirmed: bool) -> None:
    """On a terminal, ask before this data is deleted. Scripts are not asked."""
    if data and has_terminal() and not is_confirmed:
        await confirm(["This deletes for good:", *(f"- {what}" for what in data)], "Delete?")


async def confirm_warnings(warnings: Sequence[str], action: str, *, is_confirmed: bool) -> None:
    """Show the warnings, if any, and ask. Without a terminal, raise unless `is_confirmed`."""
    lines = [f"warning: {text}" for text in warnings]
    if lines and has_terminal() and not is_confirmed:
        await confirm(lines, f"{action.capitalize()} anyway?")
        return
    for line in lines:
        print(printable(line), file=sys.stderr)
    if lines and not is_confirmed:
        raise FailedPrecondition(f"nothing was changed: add --yes to {action} anyway")


async def ask(lines: Sequence[str], prompt: str) -> str:
    """Show the lines and prompt on the terminal; return the answer."""
    return await _ask_on(sys.stdin.fileno(), lines, prompt)


async def _ask_on(terminal: int, lines: Sequence[str], prompt: str) -> str:
    text = "".join(f"{printable(line)}\n" for line in lines) + prompt
    print(text, end="", file=sys.stderr, flush=True)
    if not sys.stderr.isatty():  # otherwise the command would wait on an invisible prompt
        with suppress(OSError):  # the terminal may be open for reading only
            os.write(terminal, text.encode(errors="replace"))
    await wait_until_readable(terminal)  # a blocking read would ignore Ctrl-C
    return os.read(terminal, 4096).decode(errors="replace").strip()
