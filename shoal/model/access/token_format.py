"""`SHOAL_TOKEN` and login strings: a client certificate, and the managers' addresses. Pure.

It is a prefix, then compressed JSON in base64url. So it is one word that CI systems can mask,
and zlib's checksum shows a damaged copy. Errors never quote it.
"""

import base64
import re
import zlib
from datetime import datetime
from typing import NamedTuple, override

import msgspec

from shoal.model.errors import InvalidArgument

TOKEN_VARIABLE = "SHOAL_TOKEN"  # noqa: S105 - a variable's name
TOKEN_PREFIX = "shoal1_"  # noqa: S105 - the same for all tokens
_MAX_CHARACTERS = 16 << 10
_MAX_BYTES = 64 << 10
_AROUND = "\"'`\u2018\u2019\u201c\u201d\u201e"
_INVISIBLE = re.compile(r"[\s\ufeff\u200b]")
_ASSIGNMENT = re.compile(r"[\w$:]+=")


class TokenSource(NamedTuple):
    """How messages name a token that came from one place, and what they advise.

    Attributes:
        subject: names a token that was read; `{name}` is its user.
    """

    place: str
    subject: str
    if_empty: str
    if_damaged: str
    if_invalid: str
    if_moved: str


IN_VARIABLE = TokenSource(
    place=TOKEN_VARIABLE,
    subject=f"the token {{name}} in {TOKEN_VARIABLE}",
    if_empty="is set but empty: check that this job may read the CI secret, or unset the"
    " variable",
    if_damaged="copy the whole output of `shoal token create`, or create a new token",
    if_invalid="an admin can create a new one with `shoal token create`",
    if_moved="add -H tcp://HOST[:PORT], or create a new token",
)
PASTED = TokenSource(
    place="the login string",
    subject="the login of {name}",
    if_empty="is empty: paste it at the prompt of `shoal login`, or give it on standard input",
    if_damaged="copy all of it again, and run `shoal login`",
    if_invalid="ask an admin for a new login string, and run `shoal login`",
    if_moved="ask an admin for a new login string",
)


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
    return TOKEN_PREFIX + base64.urlsafe_b64encode(packed).decode().rstrip("=")


def parse_token(text: str, source: TokenSource = IN_VARIABLE) -> Token:
    """Read a token, ignoring the whitespace, quotes and `NAME=` that pasting may add."""
    place, advice = source.place, source.if_damaged
    if len(text) > _MAX_CHARACTERS:
        raise InvalidArgument(f"{place} is too long for a token: {advice}")
    word = _INVISIBLE.sub("", text).strip(_AROUND)
    if not word.startswith(TOKEN_PREFIX) and (assignment := _ASSIGNMENT.match(word)):
        word = word[assignment.end() :].strip(_AROUND)
    if not word:
        raise InvalidArgument(f"{place} {source.if_empty}")
    if not word.startswith(TOKEN_PREFIX):
        raise InvalidArgument(
            f"{place} does not begin with {TOKEN_PREFIX}, so it is not a token that this"
            f" version of shoal can read: {advice}"
        )
    encoded, reader = word.removeprefix(TOKEN_PREFIX).rstrip("="), zlib.decompressobj()
    try:
        packed = base64.b64decode(encoded, b"-_", padded=False, ignorechars=b"")
        content = reader.decompress(packed, _MAX_BYTES)
        if reader.eof and not reader.unused_data:
            return msgspec.json.decode(content, type=Token)
    except ValueError, zlib.error, msgspec.DecodeError, RecursionError:
        pass
    raise InvalidArgument(f"{place} is truncated or damaged ({len(word)} characters): {advice}")
