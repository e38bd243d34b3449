"""One HTTP/2 connection and its gRPC calls: messages, statuses and flow control."""

import asyncio
from collections import deque
from collections.abc import Mapping
from typing import override
from urllib.parse import unquote

from grpc import StatusCode

from manager.store.channel import frames
from manager.store.channel.frames import frame
from shoal.common.linux.process_memory import limit_read_size

WINDOW = 1 << 20
"""Flow control window: bytes in flight to us, or buffered for a stream's reader."""
CHECK_SECONDS = 6.0  # etcd refuses pings more often than every 5 s

_PREFIX = 5  # message prefix: the compression flag and the length
_CODES = {str(code.value[0]): code for code in StatusCode}


class CallFailed(Exception):
    """A gRPC call failed. If `was_sent` is false, the server did not execute it."""

    def __init__(
        self, details: str, code: StatusCode = StatusCode.UNAVAILABLE, *, was_sent: bool = True
    ) -> None:
        super().__init__(details or code.name)
        self.code = code
        self.was_sent = was_sent


class Stream:
    """One call, with one reader at a time. The caller that opens it must close it."""

    def __init__(self, connection: Connection, number: int, window: int) -> None:
        self.number = number
        self.window = window
        self.unsent = bytearray()
        self.is_request_complete = self.has_ended = False
        self._connection = connection
        self._incomplete = bytearray()
        self._messages: deque[bytes] = deque()
        self._received = 0
        self._failure: CallFailed | None = None
        self._reader: asyncio.Future[None] | None = None

    def send(self, message: bytes) -> None:
        """Send another message. If the call has ended, `receive` raises the reason."""
        if not self.has_ended:
            self.unsent += _prefixed(message)
            self._connection.write(self._connection.data_frames(self))

    async def receive(self) -> bytes:
        """Return the next message; raises `CallFailed` if there will be none."""
        while not self._messages:
            if self.has_ended:
                raise self._failure or CallFailed("the server ended the call")
            self._reopen_window()
            await self._next_change()
        return self._messages.popleft()

    async def result(self) -> bytes:
        """Return the single response message, once the call has ended successfully."""
        while not self.has_ended:
            await self._next_change()
        if self._failure is not None:
            raise self._failure
        return await self.receive()

    def close(self, reason: str = "the call was cancelled") -> None:
        if not self.has_ended:
            self._connection.reset(self)
            self.end(CallFailed(reason))

    def feed(self, data: bytes) -> None:
        buffer = self._incomplete
        buffer += data
        while len(buffer) >= (end := _PREFIX + int.from_bytes(buffer[1:_PREFIX])):
            self._messages.append(bytes(buffer[_PREFIX:end]))
            del buffer[:end]
        self._received += len(data)
        if self._messages:
            self._wake()
        else:
            self._reopen_window()

    def end(self, failure: CallFailed | None) -> None:
        self.has_ended, self._failure = True, failure
        self._connection.forget(self)
        self._wake()

    def _reopen_window(self) -> None:
        if self._received >= WINDOW // 2:
            self._connection.write(_window_update(self.number, self._received))
            self._received = 0

    def _next_change(self) -> asyncio.Future[None]:
        self._reader = self._connection.loop.create_future()
        return self._reader

    def _wake(self) -> None:
        if self._reader is not None and not self._reader.done():
            self._reader.set_result(None)


class Connection(asyncio.Protocol):
    """The client side of an HTTP/2 connection.

    Attributes:
        settled: set once the server has sent its settings, or the connection has ended.
        takes_calls: whether `open` may be called.
    """

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.settled = asyncio.Event()
        self.closed = asyncio.Event()
        self.takes_calls = False
        self._streams: dict[int, Stream] = {}
        self._next_stream = 1
        self._window = self._stream_window = frames.DEFAULT_WINDOW
        self._received = 0
        self._incomplete = self._block = self._ping_answers = b""
        self._block_ends_stream = False
        self._headers = frames.HeaderDecoder()
        self._silent_checks = 0

    def open(self, headers: bytes, message: bytes, *, is_only: bool) -> Stream:
        """Start a call with its first message."""
        number = self._next_stream
        self._next_stream += 2
        self.takes_calls = self._next_stream <= frames.MAX_STREAM
        stream = self._streams[number] = Stream(self, number, self._stream_window)
        stream.unsent += _prefixed(message)
        stream.is_request_complete = is_only
        head = frame(frames.HEADERS, frames.END_HEADERS, number, headers)
        self.write(head + self.data_frames(stream))
        return stream

    def abort(self) -> None:
        self.takes_calls = False
        self._transport.abort()

    def write(self, data: bytes) -> None:
        if data and not self._transport.is_closing():
            self._transport.write(data)

    def data_frames(self, stream: Stream) -> bytes:
        """Return DATA frames for as much unsent data as flow control allows."""
        unsent, made = stream.unsent, []
        while (size := min(len(unsent), stream.window, self._window, frames.MAX_PAYLOAD)) > 0:
            is_last = stream.is_request_complete and size == len(unsent)
            flags = frames.END_STREAM if is_last else 0
            made.append(frame(frames.DATA, flags, stream.number, bytes(unsent[:size])))
            del unsent[:size]
            stream.window -= size
            self._window -= size
        return b"".join(made)

    def reset(self, stream: Stream) -> None:
        self.write(frame(frames.RST_STREAM, 0, stream.number, frames.CANCEL.to_bytes(4)))

    def forget(self, stream: Stream) -> None:
        del self._streams[stream.number]
        if not self.takes_calls and not self._streams:
            self.abort()

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)  # noqa: S101 - for the type checker
        self._transport = transport
        limit_read_size(transport)
        settings = frames.SETTING.pack(frames.ENABLE_PUSH, 0)
        settings += frames.SETTING.pack(frames.INITIAL_WINDOW_SIZE, WINDOW)
        greeting = frames.PREFACE + frame(frames.SETTINGS, 0, 0, settings)
        self.write(greeting + _window_update(0, WINDOW))
        self._timer = self.loop.call_later(CHECK_SECONDS, self._check)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self.takes_calls = False
        self._timer.cancel()
        for stream in tuple(self._streams.values()):
            stream.end(CallFailed(f"the connection ended: {exc or 'closed'}"))
        self.settled.set()
        self.closed.set()

    @override
    def data_received(self, data: bytes) -> None:
        self._silent_checks = 0
        found, self._incomplete = frames.split_frames(self._incomplete + data)
        for kind, flags, number, payload in found:
            stream = self._streams.get(number)
            if kind == frames.DATA:
                self._on_data(stream, payload)
            elif kind in (frames.HEADERS, frames.CONTINUATION):
                self._on_headers(stream, kind, flags, payload)
            elif not number:
                self._on_connection_frame(kind, flags, payload)
            elif stream is not None:
                self._on_stream_frame(stream, kind, int.from_bytes(payload[:4]))

    def _on_data(self, stream: Stream | None, payload: bytes) -> None:
        self._received += len(payload)
        if self._received >= WINDOW // 2:
            self.write(_window_update(0, self._received))
            self._received = 0
        if stream is not None:
            stream.feed(payload)

    def _on_headers(self, stream: Stream | None, kind: int, flags: int, payload: bytes) -> None:
        if kind == frames.HEADERS:
            self._block, self._block_ends_stream = payload, bool(flags & frames.END_STREAM)
        else:
            self._block += payload
        if flags & frames.END_HEADERS:
            fields = self._headers.decode(self._block)
            if stream is not None and self._block_ends_stream:
                if stream.unsent or not stream.is_request_complete:
                    self.reset(stream)
                stream.end(_failure_in(fields))

    def _on_stream_frame(self, stream: Stream, kind: int, value: int) -> None:
        if kind == frames.WINDOW_UPDATE:
            stream.window += value
            self.write(self.data_frames(stream))
        elif kind == frames.RST_STREAM:
            was_sent = value != frames.REFUSED_STREAM
            stream.end(CallFailed(f"the server reset the call ({value})", was_sent=was_sent))

    def _on_connection_frame(self, kind: int, flags: int, payload: bytes) -> None:
        if kind == frames.WINDOW_UPDATE:
            self._window += int.from_bytes(payload)
        elif kind == frames.SETTINGS and not flags & frames.ACK:
            self._on_settings(dict(frames.SETTING.iter_unpack(payload)))
        elif kind == frames.PING and not flags & frames.ACK:
            self._ping_answers += frame(frames.PING, frames.ACK, 0, payload)
        elif kind == frames.GOAWAY:
            self._on_goaway(int.from_bytes(payload[:4]) & frames.MAX_STREAM)
        waiting = [stream for stream in self._streams.values() if stream.unsent]
        # The server needs ping acknowledgements to grow its windows, and to shut down.
        if waiting or not self.takes_calls:
            self._answer_pings()
        self.write(b"".join(map(self.data_frames, waiting)))

    def _on_settings(self, settings: Mapping[int, int]) -> None:
        window = settings.get(frames.INITIAL_WINDOW_SIZE, self._stream_window)
        for stream in self._streams.values():
            stream.window += window - self._stream_window
        self._stream_window = window
        self.write(frame(frames.SETTINGS, frames.ACK, 0))
        if not self.settled.is_set():
            self.takes_calls = True
            self.settled.set()

    def _on_goaway(self, last_served: int) -> None:
        self.takes_calls = False
        for stream in tuple(self._streams.values()):
            if stream.number > last_served:
                stream.end(CallFailed("the server is stopping", was_sent=False))
        if not self._streams:
            self.abort()

    def _answer_pings(self) -> None:
        self.write(self._ping_answers)
        self._ping_answers = b""

    def _check(self) -> None:
        """Ping a silent server, and abort the connection if it stays silent.

        The server's pings are normally acknowledged only here. It uses them to measure
        bandwidth, so prompt acknowledgements would trigger a new ping with each call.
        """
        self._timer = self.loop.call_later(CHECK_SECONDS, self._check)
        self._answer_pings()
        if self._silent_checks > 1:
            self.abort()
        elif self._streams or not self.settled.is_set():
            if self._silent_checks:
                self.write(frame(frames.PING, 0, 0, bytes(8)))
            self._silent_checks += 1


def _prefixed(message: bytes) -> bytes:
    return len(message).to_bytes(_PREFIX) + message


def _window_update(stream: int, size: int) -> bytes:
    return frame(frames.WINDOW_UPDATE, 0, stream, size.to_bytes(4))


def _failure_in(trailers: Mapping[str, str]) -> CallFailed | None:
    status = trailers.get("grpc-status", "")
    if status == "0":
        return None
    details = unquote(trailers.get("grpc-message", ""))
    return CallFailed(details, _CODES.get(status, StatusCode.UNKNOWN))
