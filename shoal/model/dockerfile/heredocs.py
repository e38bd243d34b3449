"""Here-documents: the lines behind a RUN, COPY or ADD that belong to it. Pure.

A word such as `<<EOF` begins one, and a line that is only `EOF` ends it. `<<-EOF` removes the
tabs that lines begin with. If a part of the word is quoted, variables stay as they are.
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
    """One document.

    Attributes:
        name: the word that ends it.
        is_quoted: variables in it are not replaced.
        strips_tabs: the word has a dash.
        written: its lines as they are in the Dockerfile.
    """

    name: str
    is_quoted: bool = False
    strips_tabs: bool = False
    written: str = ""

    @property
    def content(self) -> str:
        return _LEADING_TABS.sub("", self.written) if self.strips_tabs else self.written


def parse_word(word: str) -> Heredoc | None:
    """Return the document that a word begins, still without lines, or None."""
    match = _WORD.fullmatch(word)
    if match is None:
        return None
    name, end = words.take_word(match[2], "\\")
    if not name or match[2][end:].strip():
        return None
    is_quoted = "'" in match[2] or '"' in match[2]
    return Heredoc(name=name, is_quoted=is_quoted, strips_tabs=bool(match[1]))


def find(instruction: str, arguments: str) -> Iterator[Heredoc]:
    """Yield the documents that an instruction begins, still without lines."""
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
    """Return the document with its lines, which `next_row` returns without the line break."""
    rows: list[str] = []
    while (row := next_row()) is not None:
        end = row.rstrip("\r")
        if (end.lstrip("\t") if begun.strips_tabs else end) == begun.name:
            written = "".join(f"{each}\n" for each in rows)
            return msgspec.structs.replace(begun, written=written)
        rows.append(row)
    raise InvalidArgument(
        f"unterminated heredoc: no line after it consists of {begun.name} alone"
    )


def in_shell_syntax(command: str, documents: tuple[Heredoc, ...]) -> str:
    """Return a command with its documents behind it, for a shell or a later Dockerfile."""
    return "\n".join((command, *(f"{each.written}{each.name}" for each in documents)))
