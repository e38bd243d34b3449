"""Splits a Dockerfile into instructions, one for each logical line. Pure.

Handles parser directives, comments, continued lines and flags. `instructions` parses the
arguments.
"""

import re
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import override

import msgspec

from shoal.model.dockerfile import heredocs, words
from shoal.model.dockerfile.heredocs import Heredoc
from shoal.model.errors import InvalidArgument, Unimplemented

_MAX_LINE_LENGTH = 65_535
_DIRECTIVE = re.compile(r"#\s*([a-zA-Z][a-zA-Z0-9]*)\s*=\s*(.*\S|.)\s*$")
_DIRECTIVES = ("syntax", "escape", "check")
_ESCAPES = ("\\", "`")
_HEREDOC = re.compile(r"\d*<<-?[^<]+")
_HEREDOC_INSTRUCTIONS = ("RUN", "COPY", "ADD")
_BLANKS = re.compile(r"[\t\v\f\r ]+")


class Finding(msgspec.Struct, frozen=True):
    """A warning. `# check=` can skip it if it has a rule. Those of the parser have no line."""

    rule: str
    line: int
    text: str

    @override
    def __str__(self) -> str:
        return f"{self.rule}: {self.text} (line {self.line})" if self.line else self.text


class Line(msgspec.Struct, frozen=True, kw_only=True):
    """One instruction.

    Attributes:
        number: the line of the file where it begins.
        last_number: the line where it ends, with its here-documents.
        text: the full text, with continued lines joined.
        name: its first word, as written.
        flags: `--name=value` and the like, unquoted.
        rest: the text after the flags.
        heredocs: the here-documents that follow the line.
    """

    number: int
    text: str
    name: str
    flags: tuple[str, ...]
    rest: str
    heredocs: tuple[Heredoc, ...] = ()
    last_number: int = 0


class SplitDockerfile(msgspec.Struct, frozen=True, kw_only=True):
    """The instructions of a Dockerfile, not parsed further.

    Attributes:
        escape: the character that continues lines and escapes other characters.
        warnings: messages for the build output.
    """

    lines: tuple[Line, ...]
    escape: str = "\\"
    warnings: tuple[Finding, ...] = ()


def read_lines(
    text: str, *, has_heredocs: bool = False, limit: int | None = None
) -> SplitDockerfile:
    """Split a Dockerfile. Without `has_heredocs`, one with here-documents is refused.

    Raises:
        InvalidArgument: it has no instructions or more than `limit`, or a line is invalid.
    """
    reader = _LineReader(text, has_heredocs=has_heredocs)
    lines = tuple(islice(reader.lines(), None if limit is None else limit + 1))
    if limit is not None and len(lines) > limit:
        raise InvalidArgument(
            f"it has more than {limit} instructions: move commands to a script"
        )
    if not lines:
        raise InvalidArgument("file with no instructions")
    return SplitDockerfile(lines=lines, escape=reader.escape, warnings=tuple(reader.warnings))


def read_directives(text: str) -> Mapping[str, str]:
    """Return the values of the parser directives by name."""
    reader = _LineReader("", has_heredocs=False)
    for row in text.split("\n"):
        if not reader.is_directive(row.strip()):
            break
    return reader.directives


def parse_line(text: str, escape: str = "\\", number: int = 1) -> Line:
    """Split one logical line into name, flags and the rest."""
    name, *rest = _BLANKS.split(text.strip(), maxsplit=1)
    flags, arguments = _flags(rest[0], escape) if rest else ((), "")
    return Line(number=number, text=text, name=name, flags=flags, rest=arguments.strip())


class _LineReader:
    def __init__(self, text: str, *, has_heredocs: bool) -> None:
        self.escape = "\\"
        self.directives: dict[str, str] = {}
        self.warnings: list[Finding] = []
        self.has_invalid_text = False
        self._rows = self._numbered(text)
        self._last_number = 0
        self._has_heredocs = has_heredocs
        self._can_be_directive = True  # until any other line

    def lines(self) -> Iterator[Line]:
        for number, row in self._rows:
            text = self._check_row(row).lstrip()
            if self.is_directive(text) or not text or text.startswith("#"):
                continue
            text = self._join_continued(text)
            if not text.strip():
                continue
            line = self._with_heredocs(parse_line(text, self.escape, number))
            yield msgspec.structs.replace(line, last_number=self._last_number)

    def _numbered(self, text: str) -> Iterator[tuple[int, str]]:
        """Yield numbered rows, and record the last row number."""
        for number, row in enumerate(text.split("\n"), 1):
            self._last_number = number
            yield number, row

    def _with_heredocs(self, line: Line) -> Line:
        """Attach the here-documents that follow a line."""
        if not self._has_heredocs:
            _refuse_heredocs(line)
            return line
        begun = heredocs.find(line.name, line.rest)
        try:
            found = tuple([heredocs.read(document, self._next_row) for document in begun])
        except InvalidArgument as error:
            raise InvalidArgument(
                f"dockerfile parse error on line {line.number}: {error}"
            ) from error
        return msgspec.structs.replace(line, heredocs=found)

    def _next_row(self) -> str | None:
        """Return the next row as it is, or None at the end of the file."""
        _, row = next(self._rows, (0, None))
        return row

    def _join_continued(self, text: str) -> str:
        """Join the text with its continuation lines, skipping comments between them."""
        text, continued = self._without_continuation(text)
        has_empty_line = False
        while continued:
            _, row = next(self._rows, (0, None))
            if row is None:
                break
            more = self._check_row(row)
            if more.lstrip().startswith("#"):
                continue
            if not more.strip():
                has_empty_line = True
                continue
            more, continued = self._without_continuation(more)
            text += more
        if has_empty_line:
            sentence = f"Empty continuation line found in: {text}"
            self.warnings.append(Finding("NoEmptyContinuation", 0, sentence))
        return text

    def _without_continuation(self, text: str) -> tuple[str, bool]:
        """Strip a trailing, unescaped escape character, and return whether there was one."""
        stripped = text.rstrip(" \t")
        if stripped.endswith(self.escape) and not stripped[:-1].endswith(self.escape):
            return stripped[:-1], True
        return text, False

    def _check_row(self, row: str) -> str:
        if "\ufffd" in row and not self.has_invalid_text:
            self.has_invalid_text = True
            self.warnings.append(Finding("", 0, f"This is not UTF-8 text: {row.strip()}"))
        if len(row) > _MAX_LINE_LENGTH:
            raise InvalidArgument(
                f"dockerfile line greater than max allowed size of {_MAX_LINE_LENGTH}"
            )
        return row.rstrip("\r")

    def is_directive(self, text: str) -> bool:
        """Whether this is a parser directive. They are valid only before any other line."""
        if not self._can_be_directive:
            return False
        match = _DIRECTIVE.match(text)
        name = match[1].lower() if match else ""
        if match is None or name not in _DIRECTIVES:
            self._can_be_directive = False
            return False
        if name in self.directives:
            raise InvalidArgument(f"only one {name} parser directive can be used")
        self.directives[name] = match[2]
        if name == "escape":
            if match[2] not in _ESCAPES:
                raise InvalidArgument(
                    f"invalid escape token '{match[2]}' does not match ` or \\"
                )
            self.escape = match[2]
        return True


def _flags(text: str, escape: str) -> tuple[tuple[str, ...], str]:
    """Return the leading words that begin with `--`, unquoted, and the text after them."""
    flags: list[str] = []
    at = 0
    while text.startswith("--", at := words.skip_blanks(text, at)):
        word, at = words.take_word(text, escape, at)
        if word == "--":
            break
        flags.append(word)
    return tuple(flags), text[at:]


def _refuse_heredocs(line: Line) -> None:
    name = line.name.upper()
    if name == "ONBUILD":
        name = line.rest.partition(" ")[0].upper()
    if name in _HEREDOC_INSTRUCTIONS and any(map(_HEREDOC.fullmatch, words.split(line.rest))):
        raise Unimplemented(
            f"dockerfile parse error on line {line.number}: here-documents (<<) require"
            " BuildKit, which is not supported: put the text into a file of the context"
        )
