"""Runs the steps of manual pages in a terminal, and compares or rewrites their output."""

import re
from dataclasses import replace
from difflib import unified_diff
from pathlib import Path

import pytest

from tests.e2e.manual.pages import (
    Command,
    ConsoleBlock,
    FileBlock,
    HiddenCommand,
    comparable,
    read_steps,
    rewrite_block,
)
from tests.e2e.manual.terminal import Terminal
from tests.polling import eventually

_REMINDER = re.compile(
    r"^(Still [a-z]+ing .*|[A-Z].*: [\d.]+ [kMG]?B.*, [\d.]+ [kMG]?B/s.*)\n", re.MULTILINE
)
"""What a command says after 20 seconds, so only on a slow machine."""
_COPY_BAR = re.compile(r"^\[\+\] .*\n ✔ Copy +Done .*\n", re.MULTILINE)
"""A copy has a bar only if it takes more than half a second."""


def follow(pages: list[Path], terminal: Terminal, config: pytest.Config) -> None:
    differences: list[str] = []
    for page in pages:
        for step in read_steps(page):
            if isinstance(step, FileBlock):
                step.write(terminal.directory)
            elif isinstance(step, HiddenCommand):
                run_hidden(terminal, step)
            elif (commands := run_block(terminal, step)) != step.commands:
                if config.getoption("rewrite_manual"):
                    rewrite_block(page, step, commands)
                else:
                    shown, printed = ("".join(map(str, c)) for c in (step.commands, commands))
                    differences += unified_diff(
                        shown.splitlines(True), printed.splitlines(True), page.name, "printed"
                    )
    if differences:
        pytest.fail("".join(differences) + "If this is right, run with --rewrite-manual.")


def run_hidden(terminal: Terminal, command: HiddenCommand) -> None:
    status, output = eventually(
        lambda: terminal.run(command.line), lambda result: result[0] == 0 or not command.repeat
    )
    assert status == 0, f"{command.line}\n{output}"


def run_block(terminal: Terminal, block: ConsoleBlock) -> list[Command]:
    """Return the block's commands, with the real output wherever the page's differs."""
    commands = []
    for command in block.commands:
        status, output = terminal.run(command.line, command.node)
        output = _COPY_BAR.sub("", _REMINDER.sub("", output))
        must_fail = block.fails and command is block.commands[-1]
        assert (status != 0) == must_fail, f"status {status} of {command.line}\n{output}"
        same = comparable(output) == comparable(command.output)
        commands.append(command if same else replace(command, output=output))
    return commands
