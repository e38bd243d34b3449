"""Raw netlink sockets: encode attributes, send requests, dump objects, receive events.

The message contents are built and parsed elsewhere: `rtnetlink` and related modules for links
and routes, `nftables.messages` for rules. A `Channel` stays in the network namespace in which
it was created. A whole batch goes out in one send, which makes a change about 100 times cheaper
than one call per request.
"""

import contextlib
import ctypes
import errno
import mmap
import os
import socket
import struct
import threading
from collections.abc import Iterator, Sequence
from itertools import batched

import msgspec

NETLINK_ROUTE = 0
NETLINK_NETFILTER = 12
NFTABLES_GROUP = 7

REQUEST, ACK = 0x1, 0x4
REPLACE, EXCL, CREATE = 0x100, 0x200, 0x400
_DUMP = 0x300
_DUMP_INTERRUPTED = 0x10
_ERROR, _DONE = 2, 3
_NESTED = 0x8000
_SOL_NETLINK, _ADD_MEMBERSHIP, _DROP_MEMBERSHIP, _GET_STRICT = 270, 1, 2, 12
_SO_SNDBUFFORCE = 32
_SO_ATTACH_FILTER = 26
_INSTRUCTION = struct.Struct("=HBBI")
_LOAD_WORD, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_OFFSET_OF_PORT = 12
_HEADER = struct.Struct("=IHHII")
_ATTRIBUTE = struct.Struct("=HH")
BATCH_SIZE = 100
_BUFFER = 1 << 18


class Request(msgspec.Struct, frozen=True):
    """One netlink request; `flags` are set beside REQUEST, `what` describes it in errors.

    Attributes:
        tolerated: errno values that count as success, such as "not found" on a delete.
    """

    what: str
    kind: int
    flags: int
    body: bytes
    tolerated: tuple[int, ...] = ()


class Message(msgspec.Struct, frozen=True):
    """A message from the kernel: its type and what follows the header."""

    kind: int
    body: bytes


def attribute(kind: int, value: bytes) -> bytes:
    """Encode one attribute, padded to 4 bytes."""
    return _ATTRIBUTE.pack(4 + len(value), kind) + value + b"\0" * (-len(value) % 4)


def nested(kind: int, *attributes: bytes) -> bytes:
    """Encode an attribute that contains attributes."""
    return attribute(kind | _NESTED, b"".join(attributes))


def u32(kind: int, value: int) -> bytes:
    """Encode a 32-bit number in the machine's byte order."""
    return attribute(kind, struct.pack("=I", value))


def be32(kind: int, value: int) -> bytes:
    """Encode a 32-bit number in network byte order."""
    return attribute(kind, struct.pack(">I", value))


def text(kind: int, value: str) -> bytes:
    """Encode a string with its terminating zero byte."""
    return attribute(kind, value.encode() + b"\0")


def attributes(body: bytes, offset: int, until: int | None = None) -> dict[int, bytes]:
    """Decode the attributes from `offset` on: value by type, without the flag for nesting.

    Decoding ends after the attribute of the type `until`.
    """
    found: dict[int, bytes] = {}
    while offset + 4 <= len(body) and until not in found:
        length, kind = _ATTRIBUTE.unpack_from(body, offset)
        if length < 4:
            break
        found[kind & 0x3FFF] = body[offset + 4 : offset + length]
        offset += (length + 3) & ~3
    return found


class Channel:
    """A netlink socket for requests."""

    def __init__(self, protocol: int = NETLINK_ROUTE) -> None:
        self._socket = _open(protocol)
        self._sequence = 0
        self._sendable = 1 << 16

    def apply(self, requests: Sequence[Request]) -> None:
        """Send a batch of requests and wait until the kernel has answered all of them.

        Raises:
            OSError: the first request that was refused; those after it have been tried too.
        """
        for batch in batched(requests, BATCH_SIZE, strict=False):
            self._apply_some(batch)

    def _apply_some(self, requests: Sequence[Request]) -> None:
        first = self._sequence + 1
        packet = b"".join(self._encode(request, request.flags | ACK) for request in requests)
        self._socket.send(packet)
        refusal: OSError | None = None
        answered = 0
        while answered < len(requests):
            for kind, _, sequence, body in _parse(_receive(self._socket)):
                if kind != _ERROR or not first <= sequence < first + len(requests):
                    continue
                answered += 1
                refusal = refusal or _refusal(requests[sequence - first], body)
        if refusal is not None:
            raise refusal

    def transact(self, begin: Request, requests: Sequence[Request], end: Request) -> None:
        """Send requests as one transaction, in one packet between `begin` and `end`.

        Raises:
            OSError: the first request that was refused; nothing has changed.
        """
        if not requests:
            return
        first = self._sequence + 1
        last = first + len(requests)
        packet = b"".join(
            (
                self._encode(begin, 0),
                *(self._encode(request, request.flags) for request in requests[:-1]),
                self._encode(requests[-1], requests[-1].flags | ACK),
                self._encode(end, 0),
            )
        )
        if len(packet) > self._sendable:
            self._socket.setsockopt(socket.SOL_SOCKET, _SO_SNDBUFFORCE, len(packet))
            self._sendable = len(packet)
        self._socket.send(packet)
        refusal: OSError | None = None
        while True:
            # Errors come in the order of the requests. The last one answers the last request,
            # or `begin` if the kernel refused the whole transaction.
            for kind, _, sequence, body in _parse(_receive(self._socket)):
                if kind != _ERROR or not first <= sequence <= last:
                    continue
                asked = begin if sequence == first else requests[sequence - first - 1]
                refusal = refusal or _refusal(asked, body)
                if sequence in (first, last):
                    self._drain()
                    if refusal is not None:
                        raise refusal
                    return

    def _drain(self) -> None:
        """Discard answers that are still queued: a commit can fail after its last request."""
        with contextlib.suppress(BlockingIOError):
            while True:
                _receive(self._socket, socket.MSG_DONTWAIT)

    def dump(self, kind: int, body: bytes) -> list[Message]:
        """Return all objects of a type; retry if they changed during the dump."""
        messages, complete = self._dump_once(kind, body)
        for _ in range(9):
            if complete:
                break
            messages, complete = self._dump_once(kind, body)
        return messages

    def _dump_once(self, kind: int, body: bytes) -> tuple[list[Message], bool]:
        request = Request(f"dump of {kind}", kind, 0, body)
        self._socket.send(self._encode(request, _DUMP))
        messages: list[Message] = []
        complete = True
        while True:
            for answer, flags, sequence, payload in _parse(_receive(self._socket)):
                if sequence != self._sequence:
                    continue
                complete = complete and not flags & _DUMP_INTERRUPTED
                if answer == _DONE:
                    return messages, complete
                if answer == _ERROR and (refusal := _refusal(request, payload)) is not None:
                    raise refusal
                messages.append(Message(answer, payload))

    def get(self, kind: int, body: bytes) -> Message:
        """Return one object."""
        request = Request(f"get of {kind}", kind, 0, body)
        self._socket.send(self._encode(request, 0))
        while True:
            for answer, _, sequence, payload in _parse(_receive(self._socket)):
                if sequence != self._sequence:
                    continue
                if answer == _ERROR and (refusal := _refusal(request, payload)) is not None:
                    raise refusal
                return Message(answer, payload)

    def port(self) -> int:
        """Return the socket's netlink port ID, which events carry as their sender."""
        port: int = self._socket.getsockname()[0]
        return port

    def fileno(self) -> int:
        """Return the socket's descriptor; it also identifies the network namespace."""
        return self._socket.fileno()

    def close(self) -> None:
        self._socket.close()

    def _encode(self, request: Request, flags: int) -> bytes:
        self._sequence += 1
        length = _HEADER.size + len(request.body)
        header = _HEADER.pack(length, request.kind, flags | REQUEST, self._sequence, 0)
        return header + request.body + b"\0" * (-length % 4)


class Events:
    """A netlink socket that receives the events of some multicast groups."""

    def __init__(self, protocol: int, groups: Sequence[int]) -> None:
        self._socket = _open(protocol)
        self._socket.setblocking(False)
        self.join(groups)

    def join(self, groups: Sequence[int]) -> None:
        """Receive the events of these groups too."""
        for group in groups:
            self._socket.setsockopt(_SOL_NETLINK, _ADD_MEMBERSHIP, group)

    def leave(self, groups: Sequence[int]) -> None:
        """Receive no more events of these groups."""
        for group in groups:
            self._socket.setsockopt(_SOL_NETLINK, _DROP_MEMBERSHIP, group)

    def ignore(self, port: int) -> None:
        """Ignore events caused by the channel with this port ID.

        A filter in the kernel compares the port in each message's header, so this process does
        not wake up for them.
        """
        instructions = (
            (_LOAD_WORD, 0, 0, _OFFSET_OF_PORT),
            (_JUMP_IF_EQUAL, 0, 1, socket.htonl(port)),
            (_RETURN, 0, 0, 0),
            (_RETURN, 0, 0, 0xFFFFFFFF),
        )
        code = b"".join(_INSTRUCTION.pack(*instruction) for instruction in instructions)
        there = ctypes.create_string_buffer(code, len(code))
        program = struct.pack("@HP", len(instructions), ctypes.addressof(there))
        self.set_option(socket.SOL_SOCKET, _SO_ATTACH_FILTER, program)

    def set_option(self, level: int, option: int, value: bytes) -> None:
        self._socket.setsockopt(level, option, value)

    def fileno(self) -> int:
        """Return the descriptor, which is readable when there are events."""
        return self._socket.fileno()

    def drain(self) -> list[Message] | None:
        """Return all events received so far, or None if the kernel had to drop some."""
        messages: list[Message] = []
        lost = False
        while True:
            try:
                packet = _receive(self._socket)
            except BlockingIOError:
                return None if lost else messages
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    raise
                lost = True
                continue
            messages += [Message(kind, body) for kind, _, _, body in _parse(packet)]

    def close(self) -> None:
        self._socket.close()


def _open(protocol: int) -> socket.socket:
    opened = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, protocol)
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
    opened.bind((0, 0))
    if protocol == NETLINK_ROUTE:
        opened.setsockopt(_SOL_NETLINK, _GET_STRICT, 1)
    return opened


class _ReceiveBuffer(threading.local):
    """One buffer for each thread: `recv` would map and unmap a new one for every packet."""

    def __init__(self) -> None:
        self.memory = mmap.mmap(-1, _BUFFER, flags=mmap.MAP_PRIVATE)


_buffer = _ReceiveBuffer()


def _receive(source: socket.socket, flags: int = 0) -> bytes:
    memory = _buffer.memory
    return memory[: source.recv_into(memory, 0, flags)]


def _parse(packet: bytes) -> Iterator[tuple[int, int, int, bytes]]:
    offset = 0
    while offset + _HEADER.size <= len(packet):
        length, kind, flags, sequence, _ = _HEADER.unpack_from(packet, offset)
        if length < _HEADER.size:
            return
        yield kind, flags, sequence, packet[offset + _HEADER.size : offset + length]
        offset += (length + 3) & ~3


def _refusal(request: Request, body: bytes) -> OSError | None:
    number = -struct.unpack_from("=i", body)[0]
    if number == 0 or number in request.tolerated:
        return None
    return OSError(number, f"{request.what}: {os.strerror(number)}")
