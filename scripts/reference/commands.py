"""Generates the command sections of docs/reference/cli.md from the `shoal` command's parsers.

Run `make reference` after you change a command, a flag or a help text.
"""

import argparse
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping

from scripts.reference.markdown import REFERENCE, filled
from shoal.cli.__main__ import GROUPS, VERBS, build_parser
from shoal.cli.backup.files import CREDENTIALS_HELP
from shoal.cli.help.examples import examples_of
from shoal.cli.help.layout import is_connection_flag
from shoal.cli.help.parser import Parser

PAGE = REFERENCE / "cli.md"
_SHARED_BY = 3
"""An option that is the same in this many commands is described once."""
_LITERAL = re.compile(r"(`[^`]*`)")

Shared = Mapping[str, str]
"""The list item of each shared option, by its flag."""


def page_text() -> str:
    commands = list(_below(build_parser({verb.name for verb in VERBS})))
    shared = _shared_options(commands)
    index = (
        f"- {heading}: " + ", ".join(f"[{verb.name}](#shoal-{verb.name})" for verb in verbs)
        for heading, verbs in GROUPS.items()
    )
    blocks = [
        "\n".join(index),
        "## Shared options",
        'A command\'s section names the ones that it takes, after "Shared".',
        "\n".join(shared.values()),
        f"Commands with `--s3-endpoint` work with backups. {CREDENTIALS_HELP}",
        *(block for command in commands for block in _section(command, shared)),
    ]
    return filled(PAGE, {"commands": "\n\n".join(blocks)})


def _below(parser: Parser) -> Iterator[Parser]:
    for command in parser.commands.values():
        yield command
        yield from _below(command)


def _shared_options(commands: Iterable[Parser]) -> Shared:
    """Return the options that many commands have; of one flag, the most frequent meaning."""
    counts = Counter(
        (_flag(action), _item(command, action))
        for command in commands
        for action in _arguments(command)
        if action.option_strings
    )
    shared: dict[str, str] = {}
    for (flag, item), count in counts.most_common():
        if count >= _SHARED_BY:
            shared.setdefault(flag, item)
    return dict(sorted(shared.items()))


def _section(parser: Parser, shared: Shared) -> Iterator[str]:
    """Yield the Markdown blocks of a command."""
    yield f"{'##' if parser.prog.count(' ') == 1 else '###'} {parser.prog}"
    epilog = (parser.epilog or "").replace(CREDENTIALS_HELP, "")
    text = " ".join(map(_sentence, filter(None, (parser.description, epilog))))
    arguments = _arguments(parser)
    usage = _usage(parser, arguments)
    yield f"{text} Arguments: `{usage}`" if usage else text
    items, flags = [], []
    for action in arguments:
        item = _item(parser, action)
        if action.option_strings and shared.get(_flag(action)) == item:
            flags.append(f"`{_flag(action)}`")
        elif action.option_strings or action.help:
            items.append(item)
    if items:
        yield "\n".join(items)
    if flags:
        yield f"Shared: {', '.join(sorted(flags))}."
    if not parser.commands and (examples := _examples(parser)):
        yield "\n".join(["```sh", *examples, "```"])


def _arguments(parser: Parser) -> list[argparse.Action]:
    """Return the arguments to document. `--cluster` stands for all connection flags.

    A group leaves the options that it shares with subcommands to their sections.
    """
    below = {flag for command in _below(parser) for flag in command._option_string_actions}
    return [
        action
        for action in parser._actions
        if action.help != argparse.SUPPRESS
        and not isinstance(action, argparse._HelpAction | argparse._SubParsersAction)
        and (not is_connection_flag(action) or "--cluster" in action.option_strings)
        and below.isdisjoint(action.option_strings)
    ]


def _examples(parser: Parser) -> list[str]:
    return [line for line in examples_of(parser.prog) if line != parser.prog]


def _usage(parser: Parser, arguments: list[argparse.Action]) -> str:
    """Return what follows the command's name, without optional flags."""
    formatter = parser._get_formatter()
    shown = [action for action in arguments if action.required or not action.option_strings]
    formatter.add_usage(None, shown, [], prefix="")
    return " ".join(formatter.format_help().removeprefix(parser.prog).split())


def _flag(action: argparse.Action) -> str:
    return next((f for f in action.option_strings if f[1] == "-"), action.option_strings[0])


def _item(parser: Parser, action: argparse.Action) -> str:
    formatter = parser._get_formatter()
    if not action.option_strings:
        name = formatter._format_action_invocation(action)
    else:
        value = formatter._format_args(action, action.dest.upper()) if action.nargs != 0 else ""
        name = f"{', '.join(action.option_strings)} {value}".strip()
    description = f": {_sentence(formatter._expand_help(action))}" if action.help else ""
    return f"- `{name}`{description}"


def _sentence(text: str) -> str:
    """Return a help text as a Markdown sentence."""
    text = " ".join(text.split())
    first_word = text.partition(" ")[0]
    if first_word.rstrip(",").isalpha() or first_word == "default:":  # not a literal value
        text = text[0].upper() + text[1:]
    parts = _LITERAL.split(text if text.endswith(".") else f"{text}.")
    parts[::2] = (part.replace("*", r"\*").replace("<", "&lt;") for part in parts[::2])
    return "".join(parts)
