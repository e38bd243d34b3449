"""Decode text files that users have written, whatever encoding their editor uses. Pure.

PowerShell's `>` writes UTF-16, and Notepad adds a byte order mark (BOM) to UTF-8. Text with a
BOM is decoded accordingly. A code page such as Windows-1252 cannot be detected, so the file is
refused with a hint to save it as UTF-8.
"""

import codecs
from contextlib import suppress

from shoal.model.errors import InvalidArgument

_BYTE_ORDER_MARKS = (
    (codecs.BOM_UTF8, "utf-8-sig", "UTF-8"),
    (codecs.BOM_UTF32_LE, "utf-32", "UTF-32"),  # starts like UTF-16's, so it comes first
    (codecs.BOM_UTF32_BE, "utf-32", "UTF-32"),
    (codecs.BOM_UTF16_LE, "utf-16", "UTF-16"),
    (codecs.BOM_UTF16_BE, "utf-16", "UTF-16"),
)


def has_byte_order_mark(content: bytes) -> bool:
    return content.startswith(tuple(mark for mark, *_ in _BYTE_ORDER_MARKS))


def decode_text(content: bytes, name: str, *, replace: bool = False) -> str:
    """Decode a file's content. `name` is the file's name in error messages.

    `replace`: invalid bytes become U+FFFD, for files in which Docker accepts them.

    Raises:
        InvalidArgument: it cannot be decoded; names the likely encoding and the line.
    """
    text = _decode(content, name, replace)
    return text if "\n" in text else text.replace("\r", "\n")  # from old editors


def no_break_space_hint(text: str) -> str:
    """Return an error message hint if the text has a no-break space, else ""."""
    return " (it has a no-break space, which only looks like a blank)" * ("\u00a0" in text)


def _decode(content: bytes, name: str, replace: bool) -> str:
    for mark, encoding, called in _BYTE_ORDER_MARKS:
        if content.startswith(mark):
            try:
                return content.decode(encoding)
            except UnicodeDecodeError as error:
                raise InvalidArgument(
                    f"{name} is marked as {called} but cannot be decoded: save it as UTF-8"
                ) from error
    errors = "replace" if replace else "strict"
    if (found := _guess_utf16(content)) is not None:
        with suppress(UnicodeDecodeError):  # the guess was wrong
            return content.decode(found, errors)
    try:
        return content.decode(errors=errors)
    except UnicodeDecodeError as error:
        line = content.count(b"\n", 0, error.start) + 1
        raise InvalidArgument(
            f"{name} is not UTF-8 text: line {line} has the byte 0x{content[error.start]:02X},"
            " as in Windows-1252 or ISO 8859-1: save it as UTF-8"
        ) from error


def _guess_utf16(content: bytes) -> str | None:
    """Detect UTF-16 without a BOM: exactly one of the first two bytes is zero."""
    head = content[:2]
    if len(head) < 2 or head.count(0) != 1:
        return None
    return "utf-16-le" if head[1] == 0 else "utf-16-be"
