"""Generates the command sections of docs/reference/cli.md from the `shoal` command's parsers.

Run `make reference` after you change a command, a flag or a help text.
"""

import argparse
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from scripts.reference.markdown import REFERENCE, code_list, filled
from shoal.cli.__main__ import GROUPS, VERBS, build_parser
from shoal.cli.backup.files import CREDENTIALS_HELP
from shoal.cli.help.layout import is_connection_flag
from shoal.cli.help.parser import Parser
from shoal.common.host.config import setting_descriptions

PAGE = REFERENCE / "cli.md"
_SHARED_BY = 3
"""An argument or option that is the same in this many commands is described once."""
_REPEATED_WORDS = 12
"""A command refers to an earlier one instead of repeating this many words of its options."""
_CLUSTER = "--cluster"
_REPEATABLE = re.compile(r"(\S+) \[\1 \.\.\.\]")
"""argparse's `NAME [NAME ...]`, which Docker's manual writes as `NAME...`."""
_LITERAL = re.compile(r"(`[^`]*`)")

Shared = Mapping[str, str]
"""The list item of each shared argument or option, by its name."""


def page_text() -> str:
    commands = list(_below(build_parser({verb.name for verb in VERBS})))
    shared = _shared(commands)
    index = (
        f"- {heading}: " + ", ".join(f"[{verb.name}](#shoal-{verb.name})" for verb in verbs)
        for heading, verbs in GROUPS.items()
    )
    blocks = [
        "\n".join(index),
        "## Shared arguments",
        "These apply wherever a command's section does not describe the argument.",
        "\n".join(item for name, item in shared.items() if not name.startswith("-")),
        "## Shared options",
        'A command\'s section names the ones that it takes, after "Shared".',
        "\n".join(item for name, item in shared.items() if name.startswith("-")),
        f"All commands take `{_CLUSTER}`, except {code_list(_without_cluster(commands))}.",
        f"Commands with `--s3-endpoint` work with backups. {CREDENTIALS_HELP}",
    ]
    for position, command in enumerate(commands):
        blocks += _section(command, shared, commands[:position])
    return filled(PAGE, {"commands": "\n\n".join(blocks)})


def _below(parser: Parser) -> Iterator[Parser]:
    for command in parser.commands.values():
        yield command
        yield from _below(command)


def _shared(commands: Sequence[Parser]) -> Shared:
    """Return the arguments that many commands have; of one name, the most frequent meaning.

    A positional argument is not shared if some command has no help text for it: the shared
    meaning would seem to apply there.
    """
    arguments = [(command, action) for command in commands for action in _arguments(command)]
    undescribed = {
        _name(command, action)
        for command, action in arguments
        if not action.option_strings and not action.help
    }
    counts = Counter((_name(*argument), _item(*argument)) for argument in arguments)
    shared: dict[str, str] = {}
    for (name, item), count in counts.most_common():
        if count >= _SHARED_BY and name not in undescribed:
            shared.setdefault(name, item)
    return dict(sorted(shared.items()))


def _without_cluster(commands: Sequence[Parser]) -> list[str]:
    """Return the commands without `--cluster`, or their group if none in it has the flag."""
    names: list[str] = []
    for command in commands:
        name = command.prog.removeprefix("shoal ")
        family = (command, *_below(command))
        takes_cluster = any(_CLUSTER in member._option_string_actions for member in family)
        if not takes_cluster and name.rpartition(" ")[0] not in names:
            names.append(name)
    return names


def _section(parser: Parser, shared: Shared, earlier: Sequence[Parser]) -> Iterator[str]:
    """Yield the Markdown blocks of a command."""
    yield f"{'##' if parser.prog.count(' ') == 1 else '###'} {parser.prog}"
    epilog = (parser.epilog or "").replace(CREDENTIALS_HELP, "")
    text = " ".join(map(_sentence, filter(None, (parser.description, epilog))))
    arguments = _arguments(parser)
    usage = _usage(parser, arguments)
    if parser.commands and not arguments:
        return  # The description of a group only sums up the sections that follow.
    yield f"{text} Arguments: `{usage}`" if usage else text
    own = _own_items(parser, shared)
    label, elsewhere = _described_elsewhere(parser, shared, earlier)
    if items := [item for name, item in own.items() if name not in elsewhere]:
        yield "\n".join(items)
    if elsewhere:
        spellings = (parser._option_string_actions[flag].option_strings for flag in elsewhere)
        yield f"{label}: {code_list(map('/'.join, spellings))}."
    flags = {_name(parser, action) for action in arguments if action.option_strings}
    if shared_flags := sorted(flags - own.keys() - {_CLUSTER}):
        yield f"Shared: {code_list(shared_flags)}."


def _own_items(parser: Parser, shared: Shared) -> dict[str, str]:
    """Return the list items of a command's arguments that are not shared, by name."""
    items = {
        _name(parser, action): _item(parser, action)
        for action in _arguments(parser)
        if action.option_strings or action.help
    }
    return {name: item for name, item in items.items() if shared.get(name) != item}


def _described_elsewhere(
    parser: Parser, shared: Shared, earlier: Sequence[Parser]
) -> tuple[str, list[str]]:
    """Return a linked label and the command's flags that the link's target describes."""
    own = _own_items(parser, shared)
    options = {name: item for name, item in own.items() if name.startswith("-")}
    if parser.prog == "shoal host":
        settings = {f"--{key.replace('_', '-')}" for key in setting_descriptions()}
        return "The keys of [`host.toml`](host-toml.md)", [f for f in options if f in settings]
    repeated = {other: _same_items(options, _own_items(other, shared)) for other in earlier}
    other = max(repeated, key=lambda other: _word_count(repeated[other]), default=None)
    if other and _word_count(repeated[other]) >= _REPEATED_WORDS:
        return f"As for [`{other.prog}`](#{other.prog.replace(' ', '-')})", [*repeated[other]]
    return "", []


def _same_items(items: Mapping[str, str], others: Mapping[str, str]) -> dict[str, str]:
    return {name: item for name, item in items.items() if others.get(name) == item}


def _word_count(items: Mapping[str, str]) -> int:
    return sum(len(item.split()) for item in items.values())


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
        and (not is_connection_flag(action) or _CLUSTER in action.option_strings)
        and below.isdisjoint(action.option_strings)
    ]


def _usage(parser: Parser, arguments: list[argparse.Action]) -> str:
    """Return what follows the command's name, without optional flags."""
    formatter = parser._get_formatter()
    shown = [action for action in arguments if action.required or not action.option_strings]
    formatter.add_usage(None, shown, [], prefix="")
    usage = " ".join(formatter.format_help().removeprefix(parser.prog).split())
    return _REPEATABLE.sub(r"\1...", usage)


def _name(parser: Parser, action: argparse.Action) -> str:
    """Return an option's long flag, or a positional argument's placeholder."""
    if not action.option_strings:
        return parser._get_formatter()._format_action_invocation(action)
    return next((f for f in action.option_strings if f[1] == "-"), action.option_strings[0])


def _item(parser: Parser, action: argparse.Action) -> str:
    formatter = parser._get_formatter()
    if not action.option_strings:
        name = _name(parser, action)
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
