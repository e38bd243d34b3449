"""Parses the arguments of each Dockerfile instruction and checks them. Pure.

Error messages are Docker's. Variables are not replaced here: their values depend on earlier
instructions, so `config_instructions` does it when the instruction is applied.
"""

import json
import re
from collections.abc import Callable, Mapping, Sequence
from typing import override

import msgspec

from shoal.model.dockerfile import heredocs, words
from shoal.model.dockerfile.heredocs import Heredoc
from shoal.model.dockerfile.lines import Line, parse_line, read_lines
from shoal.model.errors import InvalidArgument
from shoal.model.formats.wording import did_you_mean, no_break_space_hint

_STAGE_NAME = re.compile(r"[a-z][a-z0-9\-_.]*", re.ASCII)
_BLANKS = re.compile(r"[\t\v\f\r ]+")
_BOOLEANS = {"": "true", "true": "true", "false": "false"}
_BOOLEAN_FLAGS = ("link", "keep-git-dir", "parents", "unpack")
_REPEATABLE = "exclude"
_BUILDKIT_FLAGS = {"ADD": ("unpack", _REPEATABLE), "COPY": ("parents", _REPEATABLE)}
SCRIPTS = "/dev/pipes"
"""The directory for a RUN's here-document script that starts with `#!`."""


class Pair(msgspec.Struct, frozen=True):
    """A name with its value. The value is None for an ARG without a default."""

    name: str
    value: str | None

    @override
    def __str__(self) -> str:
        return self.name if self.value is None else f"{self.name}={self.value}"


class Instruction(msgspec.Struct, frozen=True, kw_only=True):
    """One instruction.

    Attributes:
        name: in upper case.
        text: as written, for the build output.
        number: its line in the Dockerfile.
        last_number: the line where it ends.
        words: its arguments; a shell-form command is one word.
        pairs: the arguments of ENV, LABEL and ARG.
        flags: by name, without the dashes.
        written_flags: a RUN's flags as written, because `--mount` can be repeated.
        excludes: the patterns of `--exclude`.
        documents: here-documents that become files: sources of a COPY or ADD, or the script of
            a RUN in `SCRIPTS`.
        is_list: the arguments were written as a JSON array.
        is_literal: not from the Dockerfile, so `$` is not expanded.
    """

    name: str
    text: str
    number: int = 0
    last_number: int = 0
    words: tuple[str, ...] = ()
    pairs: tuple[Pair, ...] = ()
    flags: Mapping[str, str] = {}
    written_flags: tuple[str, ...] = ()
    excludes: tuple[str, ...] = ()
    documents: tuple[Heredoc, ...] = ()
    is_list: bool = False
    is_literal: bool = False


def parse(line: Line, escape: str = "\\", *, is_buildkit: bool = False) -> Instruction:
    """Parse a line's instruction. `is_buildkit` allows BuildKit's flags.

    Raises:
        InvalidArgument: the instruction is unknown, or its arguments are wrong.
    """
    name = line.name.upper()
    entry = _PARSERS.get(name)
    if entry is None:
        hint = no_break_space_hint(line.name) or _suggestion(name)
        raise InvalidArgument(f"unknown instruction: {line.name}{hint}")
    parse_arguments, flags = entry
    if flags is not None and is_buildkit:
        flags = (*flags, *_BUILDKIT_FLAGS.get(name, ()))
    instruction = Instruction(
        name=name,
        text=line.text.strip(),
        number=line.number,
        last_number=line.last_number,
        flags=_flags(line.flags, flags) if flags is not None else _unchecked_flags(line.flags),
        written_flags=line.flags if flags is None else (),
        excludes=tuple(
            flag.removeprefix(f"--{_REPEATABLE}=")
            for flag in line.flags
            if flags is not None and flag.startswith(f"--{_REPEATABLE}=")
        ),
    )
    instruction = parse_arguments(instruction, line.rest, escape)
    return _with_documents(instruction, line.heredocs) if line.heredocs else instruction


def parse_trigger(text: str, *, is_buildkit: bool = False) -> Instruction:
    """Parse an ONBUILD trigger of a base image."""
    if not is_buildkit:
        return parse(parse_line(text))
    found = read_lines(text, has_heredocs=True).lines
    if len(found) != 1:
        raise InvalidArgument(f"an ONBUILD trigger must be one instruction: {text}")
    return parse(found[0], is_buildkit=True)


def _with_documents(instruction: Instruction, documents: tuple[Heredoc, ...]) -> Instruction:
    """Attach an instruction's here-documents."""
    replace = msgspec.structs.replace
    if instruction.name == "ONBUILD":
        return replace(
            instruction, words=(heredocs.in_shell_syntax(instruction.words[0], documents),)
        )
    if instruction.name != "RUN":
        return _with_files(instruction, documents)
    lines = [
        line for document in documents for line in document.content.split("\n") if line.strip()
    ]
    summary = f"{lines[0].strip()}{'...' * (len(lines) > 1)}" if lines else ""
    instruction = replace(instruction, text=f"{instruction.text} ({summary})")
    command = instruction.words[0]
    if heredocs.parse_word(command) is None:
        return replace(instruction, words=(heredocs.in_shell_syntax(command, documents),))
    [script] = documents
    if not script.content.startswith("#!"):
        return replace(instruction, words=(script.content,))
    _check_file_name(script)
    return replace(instruction, words=(f"{SCRIPTS}/{script.name}",), documents=documents)


def _with_files(instruction: Instruction, documents: tuple[Heredoc, ...]) -> Instruction:
    """Return a COPY or ADD with its here-documents removed from its words."""
    *sources, target = instruction.words
    if heredocs.parse_word(target) is not None:
        raise InvalidArgument(
            f"the last argument of {instruction.name} is the destination: it cannot be a"
            f" here-document: {target}"
        )
    for document in documents:
        _check_file_name(document)
    paths = [word for word in sources if heredocs.parse_word(word) is None]
    return msgspec.structs.replace(instruction, words=(*paths, target), documents=documents)


def _check_file_name(document: Heredoc) -> None:
    if "/" in document.name or document.name in {".", ".."}:
        raise InvalidArgument(f"<<{document.name}: a here-document cannot have this file name")


def label_instruction(name: str, value: str) -> Instruction:
    """Return a LABEL instruction for a `--label` of the build request."""
    pair = Pair(name, value)
    return Instruction(name="LABEL", text=f"LABEL {pair}", pairs=(pair,), is_literal=True)


def _suggestion(name: str) -> str:
    hint = did_you_mean(name, _PARSERS)
    return f" ({hint})" if hint else ""


def _flags(given: Sequence[str], known: Sequence[str]) -> dict[str, str]:
    found: dict[str, str] = {}
    for flag in given:
        name, equals, value = flag[2:].partition("=")
        if name not in known:
            raise InvalidArgument(f"unknown flag: --{name}")
        if name in found and name != _REPEATABLE:
            raise InvalidArgument(f"duplicate flag specified: --{name}")
        if (not equals and name not in _BOOLEAN_FLAGS) or (
            equals and not value and name in _BOOLEAN_FLAGS
        ):
            raise InvalidArgument(f"missing a value on flag: --{name}")
        if name in _BOOLEAN_FLAGS:
            if value.lower() not in _BOOLEANS:
                raise InvalidArgument(
                    f"expecting boolean value for flag --{name}, not: {value}"
                )
            value = _BOOLEANS[value.lower()]
        found[name] = value
    return found


def _unchecked_flags(given: Sequence[str]) -> dict[str, str]:
    """Return the flags of a RUN. They all need BuildKit; the classic builder refuses them."""
    return {name: value for name, _, value in (flag[2:].partition("=") for flag in given)}


def _command(instruction: Instruction, rest: str, escape: str) -> Instruction:
    """Parse a command in exec form (a JSON array) or shell form."""
    del escape
    found = _parse_json_array(rest)
    if found is not None:
        return msgspec.structs.replace(instruction, words=found, is_list=True)
    return msgspec.structs.replace(instruction, words=(rest,) if rest else ())


def _shell(instruction: Instruction, rest: str, escape: str) -> Instruction:
    parsed = _command(instruction, rest, escape)
    if not parsed.words:
        raise _missing_argument(instruction)
    if not parsed.is_list:
        raise InvalidArgument(
            f"SHELL requires the arguments to be in JSON form: {instruction.text}"
        )
    return parsed


def _word_list(instruction: Instruction, rest: str, escape: str) -> Instruction:
    """Parse words separated by blanks, or a JSON array."""
    parsed = _command(instruction, rest, escape)
    if parsed.is_list:
        return parsed
    return msgspec.structs.replace(
        instruction, words=tuple(_BLANKS.split(rest)) if rest else ()
    )


def _sources_and_destination(instruction: Instruction, rest: str, escape: str) -> Instruction:
    parsed = _word_list(instruction, rest, escape)
    if len(parsed.words) < 2:
        raise InvalidArgument(
            f"{instruction.name} requires at least two arguments, but only one was provided."
            " Destination could not be determined"
        )
    return parsed


def _volumes(instruction: Instruction, rest: str, escape: str) -> Instruction:
    parsed = _word_list(instruction, rest, escape)
    if not parsed.words:
        raise _missing_argument(instruction)
    found = tuple(word.strip() for word in parsed.words)
    if not all(found):
        raise InvalidArgument("VOLUME specified can not be an empty string")
    return msgspec.structs.replace(parsed, words=found)


def _ports(instruction: Instruction, rest: str, escape: str) -> Instruction:
    del escape
    if not rest:
        raise _missing_argument(instruction)
    return msgspec.structs.replace(instruction, words=tuple(sorted(_BLANKS.split(rest))))


def _single_argument(instruction: Instruction, rest: str, escape: str) -> Instruction:
    del escape
    if not rest:
        raise InvalidArgument(f"{instruction.name} requires exactly one argument")
    return msgspec.structs.replace(instruction, words=(rest,))


def _pairs(instruction: Instruction, rest: str, escape: str) -> Instruction:
    """Parse `a=b c="d e"`, or the old form: one name, and the rest of the line as its value."""
    parts = words.split(rest, escape)
    if not parts:
        raise _missing_argument(instruction)
    if "=" not in parts[0]:
        name, *value = _BLANKS.split(rest, maxsplit=1)
        if not value:
            raise InvalidArgument(f"{instruction.name} must have two arguments")
        return msgspec.structs.replace(instruction, pairs=(Pair(name, value[0]),))
    for part in parts:
        if "=" not in part:
            raise InvalidArgument(
                f"Syntax error - can't find = in {json.dumps(part, ensure_ascii=False)}."
                " Must be of the form: name=value"
            )
    return _with_pairs(instruction, parts)


def _build_args(instruction: Instruction, rest: str, escape: str) -> Instruction:
    parts = words.split(rest, escape)
    if not parts:
        raise _missing_argument(instruction)
    return _with_pairs(instruction, parts)


def _with_pairs(instruction: Instruction, parts: Sequence[str]) -> Instruction:
    cut = [part.partition("=") for part in parts]
    pairs = tuple(Pair(name, value if equals else None) for name, equals, value in cut)
    if not all(pair.name for pair in pairs):
        raise InvalidArgument(f"{instruction.name} names can not be blank")
    return msgspec.structs.replace(instruction, pairs=pairs)


def _from(instruction: Instruction, rest: str, escape: str) -> Instruction:
    """Parse `IMAGE` or `IMAGE AS STAGE`."""
    del escape
    found = _BLANKS.split(rest) if rest else []
    if len(found) == 1:
        return msgspec.structs.replace(instruction, words=(found[0], ""))
    if len(found) != 3 or found[1].lower() != "as":
        raise InvalidArgument("FROM requires either one or three arguments")
    name = found[2].lower()
    if not _STAGE_NAME.fullmatch(name):
        raise InvalidArgument(
            f'invalid name for build stage: "{found[2]}", name can\'t start with a number or'
            " contain symbols"
        )
    return msgspec.structs.replace(instruction, words=(found[0], name))


def _trigger(instruction: Instruction, rest: str, escape: str) -> Instruction:
    """Validate an ONBUILD trigger, and keep it as written."""
    if not rest:
        raise _missing_argument(instruction)
    inner = parse_line(rest, escape, instruction.number)
    name = inner.name.upper()
    if name == "ONBUILD":
        raise InvalidArgument("Chaining ONBUILD via `ONBUILD ONBUILD` isn't allowed")
    if name in {"MAINTAINER", "FROM"}:
        raise InvalidArgument(f"{name} isn't allowed as an ONBUILD trigger")
    return msgspec.structs.replace(instruction, words=(rest,))


def _healthcheck(instruction: Instruction, rest: str, escape: str) -> Instruction:
    """Parse `NONE`, or `CMD` with the command to run."""
    if not rest:
        raise _missing_argument(instruction)
    kind, *line = re.split(r"\s+", rest, maxsplit=1)
    if kind.upper() == "NONE":
        if line:
            raise InvalidArgument("HEALTHCHECK NONE takes no arguments")
        return msgspec.structs.replace(instruction, words=("NONE",))
    if kind.upper() != "CMD":
        raise InvalidArgument(f'Unknown type "{kind.upper()}" in HEALTHCHECK (try CMD)')
    parsed = _command(instruction, line[0] if line else "", escape)
    if not parsed.words:
        raise InvalidArgument("Missing command after HEALTHCHECK CMD")
    test = "CMD" if parsed.is_list else "CMD-SHELL"
    return msgspec.structs.replace(parsed, words=(test, *parsed.words))


def _missing_argument(instruction: Instruction) -> InvalidArgument:
    return InvalidArgument(f"{instruction.name} requires at least one argument")


def _parse_json_array(text: str) -> tuple[str, ...] | None:
    """Return the strings of a JSON array, or None if the text is not one."""
    if not text.startswith("["):
        return None
    try:
        found = json.loads(text)
    except ValueError, RecursionError:
        return None
    if not all(isinstance(word, str) for word in found):
        raise InvalidArgument(
            "when using JSON array syntax, arrays must be comprised of strings only"
        )
    return tuple(found)


_Parser = Callable[[Instruction, str, str], Instruction]
_HEALTHCHECK_FLAGS = ("interval", "timeout", "start-period", "start-interval", "retries")
_PARSERS: dict[str, tuple[_Parser, Sequence[str] | None]] = {
    "ADD": (_sources_and_destination, ("chown", "chmod", "link", "keep-git-dir", "checksum")),
    "ARG": (_build_args, ()),
    "CMD": (_command, ()),
    "COPY": (_sources_and_destination, ("chown", "chmod", "link", "from")),
    "ENTRYPOINT": (_command, ()),
    "ENV": (_pairs, ()),
    "EXPOSE": (_ports, ()),
    "FROM": (_from, ("platform",)),
    "HEALTHCHECK": (_healthcheck, _HEALTHCHECK_FLAGS),
    "LABEL": (_pairs, ()),
    "MAINTAINER": (_single_argument, ()),
    "ONBUILD": (_trigger, ()),
    "RUN": (_command, None),
    "SHELL": (_shell, ()),
    "STOPSIGNAL": (_single_argument, ()),
    "USER": (_single_argument, ()),
    "VOLUME": (_volumes, ()),
    "WORKDIR": (_single_argument, ()),
}
