"""Docker's multiplexed stream, the output format of containers without a terminal. Pure."""

import struct
from collections.abc import Mapping
from urllib.parse import quote_plus

from shoal.common.engine_http.versions import Version

STDIN, STDOUT, STDERR, SYSTEM_ERROR = 0, 1, 2, 3
MULTIPLEXED = "application/vnd.docker.multiplexed-stream"
RAW = "application/vnd.docker.raw-stream"

_HEADER = struct.Struct(">BxxxL")


def frame(stream: int, payload: bytes) -> bytes:
    """Encode a frame: stream number, three zero bytes, length, payload."""
    return _HEADER.pack(stream, len(payload)) + payload


def content_type(version: Version, *, terminal: bool) -> str:
    """Return an output stream's content type; before API 1.42, raw even if multiplexed."""
    return MULTIPLEXED if not terminal and version >= (1, 42) else RAW


def format_details(attributes: Mapping[str, str]) -> bytes:
    """Format attributes as `a=b,c=d`, sorted and URL-encoded, for the start of a log line.

    >>> format_details({"b": "2", "a": "x y"})
    b'a=x+y,b=2'
    """
    pairs = sorted(attributes.items())
    return ",".join(f"{quote_plus(key)}={quote_plus(value)}" for key, value in pairs).encode()
