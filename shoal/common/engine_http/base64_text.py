"""Decode base64 in requests as Go does, with Go's error messages. Pure.

Line breaks are ignored. Clients look for the text `illegal base64 data at input byte N`.
"""

import base64
import re

from shoal.model.errors import InvalidArgument

_LINE_BREAKS = b"\r\n"
_VALID = re.compile(rb"(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?")
_DIGIT = re.compile(rb"[A-Za-z0-9+/]")
_PAD = ord("=")


def decode_base64(text: str) -> bytes:
    r"""Decode base64 in the standard alphabet, with padding.

    Raises:
        InvalidArgument: `illegal base64 data at input byte N`.

    >>> decode_base64("c2hv\r\nYWw=")
    b'shoal'
    """
    data = text.encode("utf-8", "surrogatepass")
    plain = data.translate(None, _LINE_BREAKS)
    if _VALID.fullmatch(plain) is None:
        raise InvalidArgument(f"illegal base64 data at input byte {_fault_position(data)}")
    return base64.b64decode(plain)


def _fault_position(data: bytes) -> int:
    """Return the byte offset that Go would report for invalid base64."""
    positions = [at for at, byte in enumerate(data) if byte not in _LINE_BREAKS]
    digits = next(
        (n for n, at in enumerate(positions) if not _DIGIT.match(data, at)), len(positions)
    )
    begun = digits % 4
    if digits == len(positions):
        return len(data) - begun
    if data[positions[digits]] != _PAD or begun < 2:
        return positions[digits]
    after = positions[digits + 1 :]
    if begun == 3:
        return after[0]
    if not after:
        return len(data)
    return after[0] - 1 if data[after[0]] != _PAD else after[1]
