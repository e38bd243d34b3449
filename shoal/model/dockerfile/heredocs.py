"""Parses the here-documents that follow a RUN, COPY or ADD. Pure.

A word such as `<<EOF` starts one, and a line that is only `EOF` ends it. `<<-EOF` strips
leading tabs. If any part of the delimiter is quoted, variables are not expanded.
"""

import re
from collections.abc import Callable, Iterator

import msgspec

from shoal.model.dockerfile import words
from shoal.model.errors import InvalidArgument

_WORD = re.compile(r"\d*<<(-?)\s*([^<]+)")
_OPERATOR = re.compile(r"\d*<<")
_LEADING_TABS = re.compile(r"^\t+", re.MULTILINE)
_INSTRUCTIONS = ("RUN", "COPY", "ADD")


class Heredoc(msgspec.Struct, frozen=True, kw_only=True):
    """One here-document.

    Attributes:
        name: its delimiter.
        is_quoted: variables in it are not replaced.
        strips_tabs: the operator is `<<-`.
        written: its raw text in the Dockerfile.
    """

    name: str
    is_quoted: bool = False
    strips_tabs: bool = False
    written: str = ""

    @property
    def content(self) -> str:
        return _LEADING_TABS.sub("", self.written) if self.strips_tabs else self.written


def parse_word(word: str) -> Heredoc | None:
    """Return the here-document that a word starts, without its text, or None."""
    match = _WORD.fullmatch(word)
    if match is None:
        return None
    name, end = words.take_word(match[2], "\\")
    if not name or match[2][end:].strip():
        return None
    is_quoted = "'" in match[2] or '"' in match[2]
    return Heredoc(name=name, is_quoted=is_quoted, strips_tabs=bool(match[1]))


def find(instruction: str, arguments: str) -> Iterator[Heredoc]:
    """Yield an instruction's here-documents, without their text."""
    name = instruction.upper()
    if name == "ONBUILD":
        name, _, arguments = arguments.partition(" ")
    if name.upper() not in _INSTRUCTIONS or "<<" not in arguments:
        return
    operator = ""
    for word in words.split(arguments):
        found = parse_word(operator + word)
        if found is not None:
            yield found
        operator = word if _OPERATOR.fullmatch(word) else ""  # a blank may follow it


def read(begun: Heredoc, next_row: Callable[[], str | None]) -> Heredoc:
    """Read a here-document's lines from `next_row`, which omits line breaks."""
    rows: list[str] = []
    while (row := next_row()) is not None:
        end = row.rstrip("\r")
        if (end.lstrip("\t") if begun.strips_tabs else end) == begun.name:
            written = "".join(f"{row}\n" for row in rows)
            return msgspec.structs.replace(begun, written=written)
        rows.append(row)
    raise InvalidArgument(
        f"unterminated heredoc: no line after it consists of {begun.name} alone"
    )


def in_shell_syntax(command: str, documents: tuple[Heredoc, ...]) -> str:
    """Append here-documents to a command, for a shell or an ONBUILD trigger."""
    return "\n".join(
        (command, *(f"{document.written}{document.name}" for document in documents))
    )
