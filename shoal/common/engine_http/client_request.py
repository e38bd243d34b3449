"""A request to a Shoal daemon, and the only code that encodes request lines and headers."""

import re
from collections.abc import AsyncIterable, Iterable, Mapping, Sequence
from urllib.parse import quote, urlencode

from msgspec import Struct

from shoal.model.errors import InvalidArgument

Header = tuple[str, str]

JSON_CONTENT: Header = ("Content-Type", "application/json")

_REQUEST_LINE = re.compile(r'[A-Z]+ /(?!/)[!"$-~]* HTTP/1\.[01]')
_HEADER_NAME = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
_CONTROL_CHARACTER = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_GENERATED_HEADERS = frozenset({"host", "content-length", "transfer-encoding", "expect"})


class Request(Struct, frozen=True):
    """An HTTP request.

    Attributes:
        target: the percent-encoded path and query; see `build_target`.
        headers: `Host`, `Expect` and the headers that frame the body are ignored.
        upgrade: the protocol to switch to, for a hijacked connection.
        length: the size of a streamed body. Without it, the body is sent in chunks.
        version: a proxy keeps its client's version, because HTTP/1.0 has no chunks.
    """

    method: str
    target: str
    headers: Sequence[Header] = ()
    body: bytes | AsyncIterable[bytes] = b""
    upgrade: str = ""
    length: int | None = None
    version: str = "1.1"

    @property
    def is_chunked(self) -> bool:
        return self.length is None and not isinstance(self.body, bytes)


def build_target(
    path: str, *segments: str, query: Mapping[str, object] | Sequence[Header] = ()
) -> str:
    """Percent-encode a path and a query. A slash in one of `segments` is encoded, too."""
    parts = [quote(path, safe="/:@", errors="surrogateescape")]
    parts += [quote(segment, safe="", errors="surrogateescape") for segment in segments]
    return "/".join(parts) + (f"?{urlencode(query, errors='surrogateescape')}" if query else "")


def encode_head(request: Request, extra_headers: Iterable[Header] = ()) -> bytes:
    """Return the request line and the headers, with the empty line that ends them.

    Raises:
        InvalidArgument: the method, the target or a header has an invalid character.
    """
    lines = [f"{request.method} {request.target} HTTP/{request.version}", "Host: docker"]
    if not _REQUEST_LINE.fullmatch(lines[0]):
        raise InvalidArgument(f"{lines[0]!r} is not a method and a percent-encoded path")
    headers = [*request.headers, *extra_headers]
    if request.upgrade:
        headers += [("Connection", "Upgrade"), ("Upgrade", request.upgrade)]
    for name, value in headers:
        if not _HEADER_NAME.fullmatch(name) or _CONTROL_CHARACTER.search(value):
            raise InvalidArgument(f"the header {name!r} has a character that is not allowed")
        if name.lower() not in _GENERATED_HEADERS:
            lines.append(f"{name}: {value}")
    length = len(request.body) if isinstance(request.body, bytes) else request.length
    if length is None:
        lines.append("Transfer-Encoding: chunked")
    elif length or request.method not in ("GET", "HEAD"):
        lines.append(f"Content-Length: {length}")
    return "\r\n".join([*lines, "", ""]).encode("utf-8", "surrogateescape")
