"""The command reference describes every flag, also where it says a thing only once."""

import argparse
import re

from scripts.reference import commands as cli_reference
from shoal.cli.__main__ import VERBS, build_parser

_FLAG = re.compile(r"(?<![\w-])--?[\w-]+")
_IN_THE_INTRODUCTION = {"-h", "--help", "-H", "--context"}
_WITHOUT_CLUSTER = re.compile(r"All commands take `--cluster`, except (.*)")


def items(text: str) -> list[set[str]]:
    """Return the spellings of each option that a text describes."""
    return [set(_FLAG.findall(item)) for item in re.findall(r"(?m)^- `(-[^`]*)`", text)]


def flags_of_host_toml() -> set[str]:
    page = cli_reference.PAGE.with_name("host-toml.md").read_text()
    keys = re.findall(r"(?m)^\| `(\w+)`", page)
    return {f"--{no}{key.replace('_', '-')}" for key in keys for no in ("", "no-")}


def is_said_to_take_cluster(prog: str, page: str) -> bool:
    exceptions = re.findall(r"`(.*?)`", _WITHOUT_CLUSTER.search(page)[1])
    return not any(f"{prog} ".startswith(f"shoal {name} ") for name in exceptions)


def test_every_flag_is_described_in_its_section_or_where_that_points() -> None:
    start, *parts = re.split(r"(?m)^#+ (shoal .*)$", cli_reference.page_text())
    shared, described = items(start), {}
    for prog, text in zip(parts[::2], parts[1::2], strict=True):
        named = set(_FLAG.findall("".join(re.findall(r"(?m)^Shared: .*", text))))
        described[prog] = set().union(
            *items(text), *(flags for flags in shared if flags & named)
        )
        for other, flags in re.findall(r"(?m)^As for \[`(.*?)`\]\S+: (.*)", text):
            described[prog] |= set(_FLAG.findall(flags)) & described[other]
        for flags in re.findall(r"(?m)^The keys of \[`host.toml`\]\S+: (.*)", text):
            described[prog] |= set(_FLAG.findall(flags)) & flags_of_host_toml()
        if is_said_to_take_cluster(prog, start):
            described[prog].add("--cluster")
    for command in cli_reference._below(build_parser({verb.name for verb in VERBS})):
        below = (described[child.prog] for child in cli_reference._below(command))
        actions = (action for action in command._actions if action.help != argparse.SUPPRESS)
        flags = {flag for action in actions for flag in action.option_strings}
        missing = flags.difference(described[command.prog], _IN_THE_INTRODUCTION, *below)
        assert not missing, command.prog


def test_page_says_exactly_which_commands_take_a_cluster() -> None:
    page = cli_reference.page_text()
    for command in cli_reference._below(build_parser({verb.name for verb in VERBS})):
        if not command.commands:
            has_flag = "--cluster" in command._option_string_actions
            assert is_said_to_take_cluster(command.prog, page) == has_flag, command.prog


def test_page_has_no_color_codes_of_python_3_14(monkeypatch) -> None:
    monkeypatch.setenv("FORCE_COLOR", "1")
    assert "\x1b" not in cli_reference.page_text()
