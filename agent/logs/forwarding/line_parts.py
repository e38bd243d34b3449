"""Splits long lines for log servers, and marks the parts as Docker does."""

from collections.abc import Iterator

import msgspec

from agent.logs.lines import LogLine

MAX_PART_BYTES = 16 * 1024
"""Maximum bytes of a line in one message, as under Docker."""

_MIN_PART_BYTES = 1024
_NUMBERING_BYTES = 16_000  # shorter than any part but a line's last, so that no number repeats


class Partial(msgspec.Struct, frozen=True):
    """Marks a part of a line: its number from 1, and an `identity` shared by all its parts."""

    identity: str
    ordinal: int
    last: bool


class LinePart(msgspec.Struct, frozen=True):
    """A line without its newline, or a part of it."""

    line: LogLine
    text: bytes
    partial: Partial | None = None


class LineParts:
    """Iterates over the parts of one line; a part that is too long can be split further."""

    def __init__(self, line: LogLine) -> None:
        self._line = line
        self._ended = line.data.endswith(b"\n")
        self._texts = list(_cut(line.data.removesuffix(b"\n"), MAX_PART_BYTES))
        self._ordinal = line.offset // _NUMBERING_BYTES
        self._is_whole = self._ended and not line.offset and len(self._texts) == 1

    def __iter__(self) -> Iterator[LinePart]:
        while self._texts:
            text = self._texts.pop(0)
            if self._is_whole:
                yield LinePart(self._line, text)
                continue
            self._ordinal += 1
            last = self._ended and not self._texts
            began = self._line.first_timestamp or self._line.timestamp
            identity = f"{began.decode()} {self._line.stream}"
            yield LinePart(self._line, text, Partial(identity, self._ordinal, last))

    def split(self, part: LinePart) -> bool:
        """Split a part in two, to be yielded next; return False if it is already short."""
        if len(part.text) <= _MIN_PART_BYTES:
            return False
        self._texts[:0] = _cut(part.text, len(part.text) // 2 + 3)
        self._is_whole = False
        self._ordinal -= part.partial is not None
        return True


def _cut(text: bytes, size: int) -> Iterator[bytes]:
    """Split a text into parts of up to `size` bytes, never within a UTF-8 character."""
    at = 0
    while len(text) - at > size:
        end = at + size
        end -= next((back for back in range(4) if text[end - back] & 0xC0 != 0x80), 0)
        yield text[at:end]
        at = end
    yield text[at:]
