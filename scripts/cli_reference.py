"""Generates the command sections of docs/reference/cli.md from the `shoal` command's parsers.

Run `make cli-reference` after you change a command, a flag or a help text.
"""

import argparse
import re
from collections.abc import Iterator
from pathlib import Path

from shoal.cli.__main__ import VERBS, build_parser
from shoal.cli.help.examples import examples_of

PAGE = Path(__file__).resolve().parents[1] / "docs" / "reference" / "cli.md"
_MARKER = "<!-- `make cli-reference` generates the rest of this page. -->\n"
_CONNECTION_FLAGS = (["-H"], ["--context"])
"""Most commands have these. The page's introduction describes them once."""
_LITERAL = re.compile(r"(`[^`]*`)")


def page_text() -> str:
    """Return the page with its introduction unchanged and the rest generated."""
    introduction, _, _ = PAGE.read_text().partition(_MARKER)
    parser = build_parser({verb.name for verb in VERBS})
    commands = list(_subcommands(parser))
    rows = [
        f"| [`{command.prog}`](#{command.prog.replace(' ', '-')}) | {_sentence(summary)} |"
        for command, summary in commands
    ]
    blocks = ["\n".join(["| Command | Description |", "| --- | --- |", *rows])]
    for command, summary in commands:
        blocks.extend(_section(command, summary, "##"))
    return f"{introduction}{_MARKER}\n" + "\n\n".join(blocks) + "\n"


def _subcommands(
    parser: argparse.ArgumentParser,
) -> Iterator[tuple[argparse.ArgumentParser, str]]:
    """Yield each subcommand that `--help` lists, with its one-line summary."""
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for listed in action._choices_actions:
                yield action.choices[listed.dest], listed.help or ""


def _section(parser: argparse.ArgumentParser, summary: str, heading: str) -> Iterator[str]:
    """Yield the Markdown blocks of a command and its subcommands."""
    arguments = [action for action in parser._actions if _is_documented(action)]
    yield f"{heading} {parser.prog}"
    texts = dict.fromkeys(filter(None, (summary, parser.description, parser.epilog)))
    yield " ".join(map(_sentence, texts))
    yield f"```text\n{_usage(parser, arguments)}\n```"
    rows = [
        _row(parser, action) for action in arguments if action.option_strings or action.help
    ]
    if rows:
        yield "\n".join(["| Argument | Description |", "| --- | --- |", *rows])
    if (examples := examples_of(parser.prog)) and not any(_subcommands(parser)):
        yield "\n".join(["```sh", *examples, "```"])
    for command, text in _subcommands(parser):
        yield from _section(command, text, "###")


def _is_documented(action: argparse.Action) -> bool:
    return action.help != argparse.SUPPRESS and not (
        isinstance(action, argparse._HelpAction) or action.option_strings in _CONNECTION_FLAGS
    )


def _usage(parser: argparse.ArgumentParser, arguments: list[argparse.Action]) -> str:
    has_options = any(action.option_strings and not action.required for action in arguments)
    formatter = argparse.HelpFormatter(parser.prog + " [OPTIONS]" * has_options, width=1000)
    shown = [action for action in arguments if action.required or not action.option_strings]
    formatter.add_usage(None, shown, [], prefix="")
    return formatter.format_help().strip()


def _row(parser: argparse.ArgumentParser, action: argparse.Action) -> str:
    formatter = argparse.HelpFormatter(parser.prog)
    if not action.option_strings:
        name = formatter._format_action_invocation(action)
    else:
        value = formatter._format_args(action, action.dest.upper()) if action.nargs != 0 else ""
        name = f"{', '.join(action.option_strings)} {value}".strip()
    description = _sentence(formatter._expand_help(action)) if action.help else ""
    return "| " + " | ".join(c.replace("|", r"\|") for c in (f"`{name}`", description)) + " |"


def _sentence(text: str) -> str:
    """Return a help text as a Markdown sentence."""
    text = " ".join(text.split())
    first_word = text.partition(" ")[0]
    if first_word.rstrip(",").isalpha() or first_word == "default:":  # not a literal value
        text = text[0].upper() + text[1:]
    parts = _LITERAL.split(text if text.endswith(".") else f"{text}.")
    parts[::2] = (re.sub(r"([*<])", r"\\\1", part) for part in parts[::2])
    return "".join(parts)


if __name__ == "__main__":
    PAGE.write_text(page_text())
