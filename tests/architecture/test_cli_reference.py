"""The command reference describes every flag, also where it says a thing only once."""

import argparse
import re

from scripts.reference import commands as cli_reference
from shoal.cli.__main__ import VERBS, build_parser

_FLAG = re.compile(r"(?<![\w-])--?[\w-]+")
_IN_THE_INTRODUCTION = {"-h", "--help", "-H", "--context"}


def items(text: str) -> list[set[str]]:
    """Return the spellings of each option that a text describes."""
    return [set(_FLAG.findall(item)) for item in re.findall(r"(?m)^- `(-[^`]*)`", text)]


def test_every_flag_is_described_in_its_section_or_named_there_as_shared() -> None:
    start, *parts = re.split(r"(?m)^#+ (shoal .*)$", cli_reference.page_text())
    shared, described = items(start), {}
    for prog, text in zip(parts[::2], parts[1::2], strict=True):
        named = set(_FLAG.findall("".join(re.findall(r"(?m)^Shared: .*", text))))
        described[prog] = set().union(
            *items(text), *(flags for flags in shared if flags & named)
        )
    for command in cli_reference._below(build_parser({verb.name for verb in VERBS})):
        below = (described[child.prog] for child in cli_reference._below(command))
        actions = (action for action in command._actions if action.help != argparse.SUPPRESS)
        flags = {flag for action in actions for flag in action.option_strings}
        missing = flags.difference(described[command.prog], _IN_THE_INTRODUCTION, *below)
        assert not missing, command.prog


def test_page_has_no_color_codes_of_python_3_14(monkeypatch) -> None:
    monkeypatch.setenv("FORCE_COLOR", "1")
    assert "\x1b" not in cli_reference.page_text()
