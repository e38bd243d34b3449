"""An argument parser whose help has examples, and whose errors suggest what was meant."""

import argparse
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NoReturn

from typing_extensions import override

from shoal.cli.help.examples import examples_of
from shoal.cli.help.synonyms import SYNONYMS
from shoal.common.error_text import printable_lines
from shoal.model.formats.wording import did_you_mean

Groups = Mapping[str, Sequence[str]]
"""The names of subcommands, by heading."""

_RELEASED_FIRST = {
    "shoal access add": {"--address"},
    "shoal access update": {"--address"},
    "shoal deploy": {"--context", "--dry-run", "--no-cache", "--remove-orphans"},
    "shoal env ls": {"--reveal"},
    "shoal host": {"--labels", "--metrics-address", "--no-tlsverify"},
    "shoal logs": {"--all"},
    "shoal ps": {"--all"},
    "shoal sandbox up": {"--bare", "--managers"},
    "shoal token create": {"--role"},
}
"""Released options that keep an abbreviation, such as `--d`, which a newer one also matches."""


class Parser(argparse.ArgumentParser):
    """The parser of `shoal`, and through `add_subparsers` that of each subcommand."""

    groups: Groups | None = None

    @property
    def commands(self) -> Mapping[str, "Parser"]:
        """The parsers of its subcommands, by name and by alias."""
        actions = (a for a in self._actions if isinstance(a, argparse._SubParsersAction))
        return next((action.choices for action in actions), {})

    def parse(self, words: Sequence[str]) -> argparse.Namespace:
        """Like `parse_args`, but an unknown argument is reported by the command that got it."""
        arguments, unknown = self.parse_known_args(words)
        if unknown:
            command = self
            for word in words:
                command = command.commands.get(word, command)
            command._reject(unknown)
        return arguments

    def check_option(self, word: str) -> None:
        """Refuse an option that it lacks, whose value would be taken for a subcommand."""
        flag = word.partition("=")[0] if word.startswith("--") else word[:2]
        if flag not in self._option_string_actions:
            self._reject([flag])

    @override
    def format_help(self) -> str:
        text = self._grouped_help(self.groups) if self.groups else super().format_help()
        if examples := examples_of(self.prog):
            text += "\nexamples:\n" + "".join(f"  {line}\n" for line in examples)
        return text

    @override
    def error(self, message: str) -> NoReturn:
        message = printable_lines(message)
        self.exit(2, f"{self.prog}: error: {message}\nSee '{self.prog} --help'.\n")

    @override
    def _check_value(self, action: argparse.Action, value: object) -> None:
        if action.choices is None or value in action.choices:
            return
        word, known = str(value), [str(choice) for choice in action.choices if choice]
        hint = self._synonym(word) or did_you_mean(word, known)
        if isinstance(action, argparse._SubParsersAction):
            listed = "" if self.groups else f"choose from {', '.join(known)}"
            self.error("; ".join(filter(None, (f"unknown command {word!r}", hint or listed))))
        hint = hint or f"choose from {', '.join(known)}"
        raise argparse.ArgumentError(action, f"invalid choice: {word!r}; {hint}")

    @override
    def _get_option_tuples(self, option_string: str) -> list[Any]:
        matches = super()._get_option_tuples(option_string)
        # Most commands got `--cluster` after their other options.
        matches = [match for match in matches if match[1] != "--cluster"] or matches
        released = _RELEASED_FIRST.get(self.prog, set())
        return [match for match in matches if match[1] in released] or matches

    def _reject(self, unknown: Sequence[str]) -> NoReturn:
        word = unknown[0].partition("=")[0]
        if word.startswith("-"):
            flags = [flag.lstrip("-") for flag in self._option_string_actions if flag[1] == "-"]
            hint = did_you_mean(word.lstrip("-"), flags, prefix="--")
            message = f"unrecognized option {word}"
        else:
            hint = self._synonym("WORD")
            message = f"unrecognized arguments: {' '.join(unknown)}"
        self.error("; ".join(filter(None, (message, hint))))

    def _synonym(self, word: str) -> str:
        command = SYNONYMS.get(f"{self.prog} {word}".removeprefix("shoal ").lower())
        return f"did you mean 'shoal {command}'?" if command else ""

    def _grouped_help(self, groups: Groups) -> str:
        return "\n".join(self._grouped_lines(groups)) + "\n"

    def _grouped_lines(self, groups: Groups) -> Iterator[str]:
        yield from (f"usage: {self.prog} COMMAND [OPTIONS]", "", self.description or "")
        width = max(map(len, self.commands)) + 2
        for heading, names in groups.items():
            yield from ("", f"{heading}:")
            yield from (f"  {name:{width}}{self.commands[name].description}" for name in names)
        yield from ("", self.epilog or "")
