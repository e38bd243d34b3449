"""Recognizes plain requests: HTTP/1.1 that no two parsers can read differently. Pure.

They have only headers that change nothing about the connection or the caller, and a small body
of a stated length. Docker's clients send hardly any others. `relay` passes them on unparsed.
"""

import re

from msgspec import Struct

_FIELDS = (
    rb"(?:(?i:host|user-agent|accept|accept-encoding|content-type|x-registry-auth|version"
    rb"|traceparent|baggage): [ -~]{0,8192}+\r\n|(?i:connection: keep-alive)\r\n){0,16}+"
)
_HEAD = re.compile(
    rb"(GET|HEAD|POST|DELETE) (/[!-~]{0,8192}+) HTTP/1\.1\r\n"
    rb"%s(?:(?i:content-length): (\d{1,6})\r\n%s)?\r\n" % (_FIELDS, _FIELDS)
)


class PlainRequest(Struct, frozen=True, gc=False):
    """`target` is path and query; `size` is that of head and body."""

    method: str
    target: str
    size: int


def plain_request(data: bytes) -> PlainRequest | None:
    """Return the request with whose complete head the bytes begin; None if it is not plain."""
    head = _HEAD.match(data)
    if head is None:
        return None
    method, target, length = head.groups()
    return PlainRequest(method.decode(), target.decode(), head.end() + int(length or 0))
