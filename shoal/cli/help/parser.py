"""An argument parser whose help has examples, and whose errors suggest what was meant."""

import argparse
from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Any, NoReturn, override

from shoal.cli.help.examples import commands_with, examples_of
from shoal.cli.help.layout import Groups, command_help, connection_help, overview, summaries
from shoal.cli.help.opposites import are_opposites
from shoal.cli.help.spellings import other_names
from shoal.cli.help.synonyms import COMPOSE_FLAGS, SYNONYMS
from shoal.cli.help.topics import topic_named
from shoal.common.error_text import printable_lines
from shoal.model.formats.wording import did_you_mean
from shoal.model.removed_names import removal_advice

_MOST_POINTERS = 3


def _see_help(names: Sequence[str]) -> str:
    pointers = ", ".join(f"'shoal help {name}'" for name in names[:_MOST_POINTERS])
    return pointers and f"see {pointers}"


class Parser(argparse.ArgumentParser):
    """The parser of `shoal`, and through `add_subparsers` that of each subcommand."""

    groups: Groups | None = None
    _words: Sequence[str] = ()

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        # Colors would also get into the man page and the reference.
        self.color = False
        self._given: dict[str, object] = {}

    @property
    def commands(self) -> Mapping[str, Parser]:
        """The parsers of its subcommands, by the name that the help shows."""
        return {name: self._by_any_name[name] for name in summaries(self)}

    @property
    def _by_any_name(self) -> dict[str, Parser]:
        actions = (a for a in self._actions if isinstance(a, argparse._SubParsersAction))
        return next((action.choices for action in actions), {})

    def add_other_names(self) -> None:
        """Accept the hidden names of all commands below this one, such as `list` for `ls`."""
        commands = self.commands
        for word, name in other_names(self.prog, commands).items():
            self._by_any_name[word] = commands[name]
        for command in commands.values():
            command.add_other_names()

    def parse(self, words: Sequence[str]) -> argparse.Namespace:
        """Like `parse_args`, but an unknown argument is reported by the command that got it."""
        arguments = argparse.Namespace()
        _, unknown = self.parse_known_args(words, arguments)
        if unknown:
            command = self
            for word in words:
                command = command._by_any_name.get(word, command)
            command._add_later_names(arguments, unknown)
        return arguments

    def _add_later_names(self, arguments: argparse.Namespace, words: list[str]) -> None:
        """Continue a list of names after an option, as in `web -f db`; refuse other words."""
        last = next(reversed(self._get_positional_actions()), None)
        if last is None or last.nargs not in ("*", "+"):
            self._reject(words)
        if options := [word for word in words if word.startswith("-")]:
            self._reject(options)
        earlier = getattr(arguments, last.dest)
        try:
            later = self._get_values(last, words)
        except argparse.ArgumentError as error:
            self.error(str(error))
        setattr(arguments, last.dest, later if earlier is last.default else [*earlier, *later])

    def check_option(self, word: str) -> None:
        """Refuse an option that it lacks, whose value would be taken for a subcommand."""
        flag = word.partition("=")[0] if word.startswith("--") else word[:2]
        if flag not in self._option_string_actions:
            self._reject([flag])

    def format_full_help(self, connected: argparse.ArgumentParser) -> str:
        """Return the list of all commands, and the connection flags of `connected`."""
        commands = overview(self, self.groups or {}, everything=True)
        return f"{commands}\n{connection_help(connected)}"

    @override
    def parse_known_args(
        self, args: Any = None, namespace: Any = None
    ) -> tuple[Any, list[str]]:
        self._words = args or ()
        try:
            return super().parse_known_args(args, namespace)
        finally:
            self._given = {}

    @override
    def format_help(self, formatter: argparse.HelpFormatter | None = None) -> str:
        text = (
            overview(self, self.groups, everything=False) if self.groups else command_help(self)
        )
        if examples := examples_of(self.prog):
            text += "\nexamples:\n" + "".join(f"  {line}\n" for line in examples)
        return text

    @override
    def error(self, message: str) -> NoReturn:
        message = printable_lines(message)
        self.exit(2, f"{self.prog}: error: {message}\nSee '{self.prog} --help'.\n")

    def _get_validation_formatter(self) -> argparse.HelpFormatter:
        """Without a width, argparse imports shutil and its compression libraries here."""
        return argparse.HelpFormatter(self.prog, width=80)

    @override
    def _check_value(self, action: argparse.Action, value: object) -> None:
        if action.choices is None or value in action.choices:
            return
        word, known = str(value), [str(choice) for choice in action.choices if choice]
        hint = self._synonym(word) or did_you_mean(word, known, unless=are_opposites)
        if isinstance(action, argparse._SubParsersAction):
            if not self.groups:
                hint = hint or f"choose from {', '.join(self.commands)}"
            elif topic := topic_named(word):
                hint = _see_help([topic])
            else:
                hint = hint or _see_help(commands_with(word.lower()))
            self.error("; ".join(filter(None, (f"unknown command {word!r}", hint))))
        hint = hint or f"choose from {', '.join(known)}"
        raise argparse.ArgumentError(action, f"invalid choice: {word!r}; {hint}")

    @override
    def _get_values(self, action: argparse.Action, arg_strings: list[str]) -> Any:
        try:
            values = super()._get_values(action, arg_strings)
        except argparse.ArgumentError:
            # The value of an unknown flag, as in `-p 80:80`, is taken for the next argument.
            for flag, word in pairwise(self._words):
                if [word] == arg_strings and self._instead_of(flag):
                    self._reject([flag])
            raise
        if isinstance(action, argparse._SubParsersAction):  # commands see no hidden name
            command = self._by_any_name[values[0]]
            command._given = self._given  # a group and its command can have the same flag
            values[0] = command.prog.rpartition(" ")[2]
        elif isinstance(action, argparse._StoreAction) and action.option_strings:
            self._check_not_replaced(action, values)
        return values

    def _check_not_replaced(self, action: argparse.Action, value: object) -> None:
        """Refuse a flag's second value. The message has neither, as one may be a password."""
        if self._given.setdefault(action.dest, value) != value:
            raise argparse.ArgumentError(
                action, "given twice with different values, but this command takes it once"
            )

    def _reject(self, unknown: Sequence[str]) -> NoReturn:
        word = unknown[0].partition("=")[0]
        if word.startswith("-"):
            flags = [flag.lstrip("-") for flag in self._option_string_actions if flag[1] == "-"]
            close = did_you_mean(word.lstrip("-"), flags, prefix="--", unless=are_opposites)
            hint = self._instead_of(word) or close
            message = f"unrecognized option {word}"
        else:
            hint = self._synonym("WORD")
            message = f"unrecognized arguments: {' '.join(unknown)}"
        self.error("; ".join(filter(None, (message, hint))))

    def _instead_of(self, flag: str) -> str:
        line = f"{self.prog} {flag}".removeprefix("shoal ")
        return removal_advice(self.prog, flag) or COMPOSE_FLAGS.get(line, "")

    def _synonym(self, word: str) -> str:
        command = SYNONYMS.get(f"{self.prog} {word}".removeprefix("shoal ").lower())
        return f"did you mean 'shoal {command}'?" if command else ""
