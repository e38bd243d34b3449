"""Shell-style word splitting, quoting and variable expansion for instructions. Pure.

`split` splits a line into words and leaves them as written. `expand` removes quotes and expands
variables. `expand_words` does both, and also splits at whitespace in a variable's value.
"""

import re
from collections.abc import Mapping

from shoal.model.dockerfile import globs
from shoal.model.errors import InvalidArgument

_NAME = re.compile(r"[0-9]+|[@*#?$!-]|\w+")
_PLAIN = re.compile(r"""[^'"$\\`/}]+""")
"""A run of text without quotes, variables, escapes or `${name}` delimiters."""

_MAX_SIZE = 1 << 20
_MAX_DEPTH = 100
_SHOWN_LENGTH = 100
_Piece = tuple[str, bool]
"""A piece of text, and whether whitespace in it separates words."""


def split(text: str, escape: str = "\\") -> list[str]:
    """Split at unquoted, unescaped whitespace, leaving the words as written."""
    words, word, quote, at = [], "", "", 0
    while at < len(text):
        char = text[at]
        if char == escape and quote != "'":
            pair = text[at : at + 2]
            word += pair if len(pair) == 2 else ""
            at += 2
            continue
        if quote:
            quote = "" if char == quote else quote
        elif char in "'\"":
            quote = char
        elif char.isspace():
            if word:
                words.append(word)
            word, at = "", at + 1
            continue
        word += char
        at += 1
    return [*words, word] if word else words


def skip_blanks(text: str, at: int) -> int:
    """Return the position of the next non-whitespace character."""
    while text[at : at + 1].isspace():
        at += 1
    return at


def take_word(text: str, escape: str, at: int = 0) -> tuple[str, int]:
    """Return the word that starts at `at`, unquoted, and its end position."""
    word, quote = "", ""
    while at < len(text):
        char = text[at]
        if char == escape:
            word += text[at + 1 : at + 2]
            at += 2
            continue
        if quote:
            word, quote = (word, "") if char == quote else (word + char, quote)
        elif char in "'\"":
            quote = char
        elif char.isspace():
            break
        else:
            word += char
        at += 1
    return word, at


def expand(text: str, variables: Mapping[str, str], escape: str = "\\") -> str:
    """Return the text without quotes and with its variables replaced."""
    return "".join(piece for piece, _ in _WordReader(text, variables, escape).pieces(""))


def expand_words(text: str, variables: Mapping[str, str], escape: str = "\\") -> list[str]:
    """Expand the text and split it at unquoted whitespace, including in variables."""
    words = [""]
    for piece, is_cut in _WordReader(text, variables, escape).pieces(""):
        if not is_cut:
            words[-1] += piece
            continue
        for char in piece:
            if char.isspace():
                words.append("")
            else:
                words[-1] += char
    return [word for word in words if word]


def expand_document(text: str, variables: Mapping[str, str]) -> str:
    """Return a here-document with its variables replaced. Quotes in it are ordinary text.

    A backslash escapes any next character and is removed.
    """
    if len(text) > _MAX_SIZE:
        raise InvalidArgument(
            f"a here-document with variables has over {_MAX_SIZE} characters: quote its name,"
            " as in <<'EOF', or copy a file"
        )
    reader = _WordReader(text, variables, "\\", has_quotes=False)
    return "".join(piece for piece, _ in reader.pieces(""))


class _WordReader:
    """Reads a text left to right; each method starts at `_at` and advances it as it reads."""

    def __init__(
        self,
        text: str,
        variables: Mapping[str, str],
        escape: str,
        *,
        has_quotes: bool = True,
    ) -> None:
        self._text = text
        self._variables = variables
        self._escape = escape
        self._has_quotes = has_quotes
        self._at = 0
        self._size = 0
        self._depth = 0

    def pieces(self, end: str, *, raw: bool = False) -> list[_Piece]:
        """Read up to the unquoted character `end`; if `end` is empty, to the end of the text.

        With `raw`, escape characters are kept, because patterns need them.
        """
        found: list[_Piece] = []
        while self._at < len(self._text):
            char = self._take_char()
            if char == end:
                return found
            if char == "'" and self._has_quotes:
                found.append((self._single_quoted(), False))
            elif char == '"' and self._has_quotes:
                found.append((self._double_quoted(), False))
            elif char == "$":
                found.append((self._variable(), True))
            elif char == self._escape:
                found.append(((char if raw else "") + self._take_char(), False))
            else:
                plain = _PLAIN.match(self._text, self._at)
                more = plain[0] if plain is not None else ""
                self._at += len(more)
                found.append((char + more, True))
        if end:
            raise self._error(f"syntax error: missing '{end}'")
        return found

    def _read_until(self, end: str, *, raw: bool = False) -> str:
        return "".join(piece for piece, _ in self.pieces(end, raw=raw))

    def _take_char(self) -> str:
        char = self._text[self._at : self._at + 1]
        self._at += 1
        return char

    def _single_quoted(self) -> str:
        end = self._text.find("'", self._at)
        if end < 0:
            raise self._error(
                "unexpected end of statement while looking for matching single-quote"
            )
        inner, self._at = self._text[self._at : end], end + 1
        return inner

    def _double_quoted(self) -> str:
        found = ""
        while self._at < len(self._text):
            char = self._take_char()
            if char == '"':
                return found
            if char == "$":
                found += self._variable()
            elif char == self._escape:
                following = self._text[self._at : self._at + 1]
                found += self._take_char() if following in {'"', "$", self._escape} else char
            else:
                found += char
        raise self._error("unexpected end of statement while looking for matching double-quote")

    def _variable(self) -> str:
        braced = self._text.startswith("{", self._at)
        match = _NAME.match(self._text, self._at + braced)
        if match is None:
            if braced:
                raise self._error("syntax error: bad substitution")
            return "$"
        name, self._at = match[0], match.end()
        value = self._variables.get(name)
        self._depth += 1
        if self._depth > _MAX_DEPTH:
            raise self._error(f"variables are nested over {_MAX_DEPTH} deep")
        result = self._substitute(name, value) if braced else value or ""
        self._depth -= 1
        self._size += len(result)
        if self._size > _MAX_SIZE:
            raise self._error(f"its variables expand to more than {_MAX_SIZE} characters")
        return result

    def _substitute(self, name: str, value: str | None) -> str:
        """Return the value of `${name}`, applying its modifier, if any."""
        sign = self._take_char()
        if sign == "}":
            return value or ""
        if sign == "/":
            all_matches = self._text.startswith("/", self._at)
            self._at += all_matches
            pattern, replacement = self._read_until("/", raw=True), self._read_until("}")
            return globs.replace_matches(
                value or "", pattern, replacement, all_matches=all_matches
            )
        if sign in {"#", "%"}:
            longest = self._text.startswith(sign, self._at)
            self._at += longest
            without = globs.without_prefix if sign == "#" else globs.without_suffix
            return without(value or "", self._read_until("}", raw=True), longest=longest)
        colon = sign == ":"
        return self._apply_default(
            name, value, self._take_char() if colon else sign, colon=colon
        )

    def _apply_default(self, name: str, value: str | None, sign: str, *, colon: bool) -> str:
        """Return the value of `${name-other}`, `${name+other}` or `${name?message}`.

        With a colon before the sign, an empty variable counts as unset.
        """
        if sign not in {"-", "+", "?"} or not sign:
            written = ":" * colon + sign
            raise self._error(f"unsupported modifier ({written}) in substitution")
        other = self._read_until("}")
        is_set = bool(value) if colon else value is not None
        if sign == "+":
            return other if is_set else ""
        if sign == "?" and not is_set:
            state = "empty" if value is not None else "unset"
            raise self._error(f"{name}: {other or f'is not allowed to be {state}'}")
        return value or "" if is_set else other

    def _error(self, reason: str) -> InvalidArgument:
        text = self._text if self._has_quotes else f"{self._text[:_SHOWN_LENGTH]}..."
        return InvalidArgument(f'failed to process "{text}": {reason}')
