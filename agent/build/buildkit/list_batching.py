"""Batches the messages of a client's file list before they reach gRPC. Pure.

Clients send one message per file, and gRPC for Python takes 0.1 ms to deliver a message of any
size, which dominates a cached build. So messages that arrive together become one `StatBatch`.
The number of bytes in DATA frames is unchanged, because HTTP/2 flow control counts them: the
five-byte prefix of each inner message becomes a padding field.

A stream is recognised as a file list if its first messages all begin with protobuf field 2. No
other response in a session has two such messages in a row. Everything else passes unchanged.
"""

import struct

_FRAME = struct.Struct(">IBI")  # length and type; flags; stream
_DATA, _HEADERS = 0, 1
_END_STREAM = 1
_MAX_FRAME = 1 << 14
_PREFIX = 5  # message prefix: the compression flag and the length
_STAT = b"\x12"
_PADDING = b"\x7d\0\0\0\0"


class ListBatcher:
    """Rewrites the HTTP/2 frames that one client sends."""

    def __init__(self) -> None:
        self._rest = b""
        self._lists: dict[int, bytes] = {}  # by stream: the start of a message that was split
        self._output: list[bytes] = []
        self._batch = bytearray()
        self._batch_stream = 0

    def feed(self, data: bytes) -> bytes:
        """Feed bytes from the client, and return all frames that are now complete."""
        data, at = self._rest + data, 0
        while at + _FRAME.size <= len(data):
            head, flags, stream = _FRAME.unpack_from(data, at)
            kind, end = head & 0xFF, at + _FRAME.size + (head >> 8)
            if end > len(data):
                break
            payload = data[at + _FRAME.size : end]
            is_list = kind == _DATA and not flags and self._lists.get(stream) == b""
            if is_list and _entry_size(payload) == len(payload):
                self._join(stream, payload)
            else:
                self._follow(kind, flags, stream, payload)
                self._flush()
                self._output.append(data[at:end])
            at = end
        self._flush()
        self._rest, output, self._output = data[at:], self._output, []
        return b"".join(output)

    def _join(self, stream: int, message: bytes) -> None:
        if stream != self._batch_stream or len(self._batch) + len(message) > _MAX_FRAME:
            self._flush()
            self._batch_stream = stream
        self._batch += _PADDING + message[_PREFIX:]

    def _flush(self) -> None:
        if size := len(self._batch):
            self._batch[:_PREFIX] = (size - _PREFIX).to_bytes(_PREFIX)
            self._output.append(_FRAME.pack(size << 8, 0, self._batch_stream) + self._batch)
            self._batch.clear()

    def _follow(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        """Track a stream's state across a frame that passes unchanged."""
        if kind not in {_DATA, _HEADERS}:
            return
        begun = self._lists.pop(stream, None)
        if kind == _HEADERS and not flags & _END_STREAM:
            self._lists[stream] = b""
        elif kind == _DATA and not flags and begun is not None:
            begun += payload
            size = _entry_size(begun)
            if len(begun) <= _PREFIX or len(begun) < size:
                self._lists[stream] = begun
            elif len(begun) == size:
                self._lists[stream] = b""


def _entry_size(data: bytes) -> int:
    """Return the size of the first message; -1 if it is not a list entry."""
    size = _PREFIX + int.from_bytes(data[:_PREFIX])
    return size if _PREFIX < size <= _MAX_FRAME and data.startswith(_STAT, _PREFIX) else -1
