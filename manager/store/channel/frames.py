"""The frames and header blocks of HTTP/2 (RFC 9113), as far as a client needs them. Pure."""

import struct
from collections.abc import Iterable, Mapping

import hpack

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, RST_STREAM, SETTINGS = 0, 1, 3, 4
PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = 6, 7, 8, 9
ACK, END_STREAM, END_HEADERS, _PADDED, _PRIORITY = 0x1, 0x1, 0x4, 0x8, 0x20
ENABLE_PUSH, INITIAL_WINDOW_SIZE = 2, 4
REFUSED_STREAM, CANCEL = 7, 8
DEFAULT_WINDOW = 65535
MAX_PAYLOAD = 16384
MAX_STREAM = (1 << 31) - 1

SETTING = struct.Struct(">HI")
_HEAD = struct.Struct(">IBI")  # the first number has the length and the type
_INDEXED = 0x80

Frame = tuple[int, int, int, bytes]
"""Type, flags, stream and payload."""


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return _HEAD.pack(len(payload) << 8 | kind, flags, stream) + payload


def split_frames(data: bytes) -> tuple[list[Frame], bytes]:
    """Return the complete frames, without padding and priority, and the bytes after them."""
    found: list[Frame] = []
    at, size = 0, len(data)
    while (begin := at + _HEAD.size) <= size:
        first, flags, stream = _HEAD.unpack_from(data, at)
        end, kind = begin + (first >> 8), first & 0xFF
        if end > size:
            break
        at = end
        if flags & _PADDED and kind in (DATA, HEADERS):
            begin, end = begin + 1, end - data[begin]
        if flags & _PRIORITY and kind == HEADERS:
            begin += 5
        found.append((kind, flags, stream & MAX_STREAM, data[begin:end]))
    return found, data[at:]


def header_block(fields: Iterable[tuple[str, str]]) -> bytes:
    """Encode headers without the compression table, so any connection can use them."""
    return hpack.Encoder().encode([(*field, True) for field in fields], huffman=False)


class HeaderDecoder:
    """Decodes the header blocks of one connection; it must see all of them, in order."""

    def __init__(self) -> None:
        self._decoder = hpack.Decoder()
        self._known: dict[bytes, Mapping[str, str]] = {}

    def decode(self, block: bytes) -> Mapping[str, str]:
        fields = self._known.get(block)
        if fields is None:
            fields = {str(name): str(value) for name, value in self._decoder.decode(block)}
            # Most blocks only index the table. Any other block may change it, which invalidates
            # the cache.
            if all(byte & _INDEXED for byte in block):
                self._known[block] = fields
            else:
                self._known.clear()
        return fields
