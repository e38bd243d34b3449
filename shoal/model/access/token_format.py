"""The value of `SHOAL_TOKEN`: a client certificate, and how to reach the managers. Pure.

It is a prefix, then compressed JSON in base64url. So it is one word that CI systems can mask,
and zlib's checksum shows a damaged copy. Errors never quote it.
"""

import base64
import zlib
from datetime import datetime

import msgspec
from typing_extensions import override

from shoal.model.errors import InvalidArgument

TOKEN_VARIABLE = "SHOAL_TOKEN"  # noqa: S105 - a variable's name
_PREFIX = "shoal1_"
_MAX_CHARACTERS = 16 << 10
_MAX_BYTES = 64 << 10
_AROUND = "\"'`\ufeff\u200b"
_COPY_AGAIN = "copy the whole output of `shoal token create`, or create a new token"


class Token(msgspec.Struct, frozen=True, kw_only=True):
    """A token's content. `ca`, `certificate` and `key` are PEM."""

    name: str
    addresses: tuple[str, ...]
    port: int
    expires: datetime | None
    ca: str
    certificate: str
    key: str

    @override
    def __repr__(self) -> str:
        return f"Token({self.name})"


def format_token(token: Token) -> str:
    packed = zlib.compress(msgspec.json.encode(token), 9)
    return _PREFIX + base64.urlsafe_b64encode(packed).decode().rstrip("=")


def parse_token(text: str) -> Token:
    """Read a token, ignoring the whitespace, quotes and `NAME=` that pasting may add."""
    if len(text) > _MAX_CHARACTERS:
        raise InvalidArgument(f"{TOKEN_VARIABLE} is too long for a token: {_COPY_AGAIN}")
    word = (
        "".join(text.split()).strip(_AROUND).removeprefix(f"{TOKEN_VARIABLE}=").strip(_AROUND)
    )
    if not word:
        raise InvalidArgument(
            f"{TOKEN_VARIABLE} is set but empty: check that this job may read the CI secret, or"
            " unset the variable"
        )
    if not word.startswith(_PREFIX):
        raise InvalidArgument(
            f"{TOKEN_VARIABLE} does not begin with {_PREFIX}, so it is not a token that this"
            f" version of shoal can read: {_COPY_AGAIN}"
        )
    encoded, reader = word.removeprefix(_PREFIX).rstrip("="), zlib.decompressobj()
    try:
        packed = base64.b64decode(encoded + "=" * (-len(encoded) % 4), b"-_", validate=True)
        content = reader.decompress(packed, _MAX_BYTES)
        if reader.eof and not reader.unused_data:
            return msgspec.json.decode(content, type=Token)
    except (ValueError, zlib.error, msgspec.DecodeError, RecursionError):
        pass
    raise InvalidArgument(
        f"{TOKEN_VARIABLE} is truncated or damaged ({len(word)} characters): {_COPY_AGAIN}"
    )
