"""Parses DNS queries and encodes the responses that containers need. Pure.

Only the header and question of an upstream response are parsed. `answers` decides what to
respond.
"""

import struct
from collections.abc import Sequence

import msgspec

A, PTR, AAAA, SRV, OPT, ANY = 1, 12, 28, 33, 41, 255
IN = 1
NO_ERROR, FORMAT_ERROR, SERVER_FAILURE, NO_NAME, NOT_IMPLEMENTED = 0, 1, 2, 3, 4
REFUSED = 5
_BAD_VERSION = 16

TTL = 1
"""Seconds. Short, because tasks come and go and a query takes only 0.1 ms. With 0, some
resolvers would not use the answer at all.
"""
MIN_UDP, MAX_UDP = 512, 4096
MAX_TCP = 65535

_HEADER = struct.Struct(">6H")
_RECORD = struct.Struct(">HHIH")
_RESPONSE, _AUTHORITATIVE, _TRUNCATED, _RECURSION = 0x8000, 0x0400, 0x0200, 0x0080
_COPIED_FLAGS = 0x0110
"""Flags that the answer copies from the query: recursion desired, checking disabled."""
_OPCODE = 0x7800
_POINTER_TO_QUESTION = b"\xc0\x0c"
_OPT_RECORD = b"\0" + _RECORD.pack(OPT, MAX_UDP, 0, 0)
_BAD_VERSION_RECORD = b"\0" + _RECORD.pack(OPT, MAX_UDP, (_BAD_VERSION >> 4) << 24, 0)


class Malformed(Exception):
    """The message cannot be read."""


class Query(msgspec.Struct, frozen=True, kw_only=True):
    """A query without its id.

    Attributes:
        name: in lower case, without the last dot.
        type: of the records asked for.
        qclass: IN in practice.
        question: the raw question section.
        size: the largest UDP answer that the client accepts; 0 without EDNS.
        version: the EDNS version.
    """

    name: str
    type: int
    qclass: int
    flags: int
    question: bytes
    size: int = 0
    version: int = 0

    @property
    def max_size(self) -> int:
        """Return the maximum size of a UDP response."""
        return min(max(self.size, MIN_UDP), MAX_UDP)


class SrvRecord(msgspec.Struct, frozen=True, gc=False):
    """A named port (SRV record): port, name of the host, its addresses."""

    port: int
    target: str
    addresses: tuple[bytes, ...] = ()


def parse(message: bytes) -> Query:
    """Parse a query; raise Malformed unless it is complete and has exactly one question."""
    try:
        return _parse(message)
    except (struct.error, IndexError) as error:
        raise Malformed("the message is truncated") from error


def _parse(message: bytes) -> Query:
    _, flags, questions, answers, authorities, additional = _HEADER.unpack_from(message)
    if flags & _RESPONSE or questions != 1:
        raise Malformed("not a query with exactly one question")
    name, offset = _read_name(message, 12)
    kind, qclass = struct.unpack_from(">HH", message, offset)
    end = offset + 4
    size = version = 0
    offset = end
    for _ in range(answers + authorities + additional):
        offset = _skip_name(message, offset)
        record, payload, extended, length = _RECORD.unpack_from(message, offset)
        offset += _RECORD.size + length
        if offset > len(message):
            raise Malformed("a record is truncated")
        if record == OPT:
            size, version = payload, extended >> 16 & 0xFF
    return Query(
        name=name,
        type=kind,
        qclass=qclass,
        flags=flags,
        question=message[12:end],
        size=size,
        version=version,
    )


def _read_name(message: bytes, offset: int) -> tuple[str, int]:
    """Read the question's name, which cannot have compression pointers."""
    labels: list[bytes] = []
    start = offset
    while length := message[offset]:
        if length > 63:
            raise Malformed("a label of the question is too long")
        labels.append(message[offset + 1 : offset + 1 + length].replace(b".", b"\\."))
        offset += 1 + length
    if offset - start > 254:
        raise Malformed("the name is too long")
    return b".".join(labels).lower().decode("latin-1"), offset + 1


def _skip_name(message: bytes, offset: int) -> int:
    while length := message[offset]:
        if length >= 0xC0:
            return offset + 2
        offset += 1 + length
    return offset + 1


def address_of(name: str) -> bytes | None:
    """Return the IP address in a reverse lookup name; None for other names."""
    labels = name.split(".")
    try:
        if name.endswith(".in-addr.arpa") and len(labels) == 6:
            return bytes(int(label) for label in labels[3::-1])
        if name.endswith(".ip6.arpa") and len(labels) == 34:
            return bytes.fromhex("".join(reversed(labels[:32])))
    except ValueError:
        return None
    return None


def addresses(query: Query, query_id: bytes, found: Sequence[bytes], max_size: int) -> bytes:
    """Return an answer with as many of these addresses as fit."""
    records = [_POINTER_TO_QUESTION + _address(address) for address in found]
    return _answer(query, query_id, records, (), max_size)


def pointer(query: Query, query_id: bytes, target: str, max_size: int) -> bytes:
    """Return an answer with a host name (PTR)."""
    name = encode_name(target)
    record = _POINTER_TO_QUESTION + _RECORD.pack(PTR, IN, TTL, len(name)) + name
    return _answer(query, query_id, [record], (), max_size)


def services(query: Query, query_id: bytes, found: Sequence[SrvRecord], max_size: int) -> bytes:
    """Return an answer with named ports (SRV), and the hosts' addresses if they fit."""
    records: list[bytes] = []
    additional: list[bytes] = []
    for record in found:
        name = encode_name(record.target)
        data = struct.pack(">HHH", 0, 1, record.port) + name
        records.append(_POINTER_TO_QUESTION + _RECORD.pack(SRV, IN, TTL, len(data)) + data)
        additional += [name + _address(address) for address in record.addresses]
    return _answer(query, query_id, records, additional, max_size)


def failure(query: Query, query_id: bytes, code: int) -> bytes:
    """Return an answer without records and with an error code."""
    return _answer(query, query_id, [], (), MAX_TCP, code)


def bad_version(query: Query, query_id: bytes) -> bytes:
    """Return the answer to a query with an unknown version of EDNS."""
    head = _HEADER.pack(0, _flags(query, NO_ERROR), 1, 0, 0, 1)
    return query_id + head[2:] + query.question + _BAD_VERSION_RECORD


def malformed(message: bytes) -> bytes | None:
    """Return a FORMERR response, or None if the message must be ignored."""
    if len(message) < 12 or message[2] & 0x80:
        return None
    return message[:2] + struct.pack(">5H", _RESPONSE | FORMAT_ERROR, 0, 0, 0, 0)


def _answer(
    query: Query,
    query_id: bytes,
    records: Sequence[bytes],
    additional: Sequence[bytes],
    max_size: int,
    code: int = NO_ERROR,
) -> bytes:
    ending = _OPT_RECORD if query.size else b""
    room = max_size - 12 - len(query.question) - len(ending)
    body = b"".join(records)
    flags = _flags(query, code)
    count = len(records)
    if len(body) > room:
        flags |= _TRUNCATED
        while len(body) > room:
            count -= 1
            body = b"".join(records[:count])
        additional = ()
    extra = b"".join(additional)
    if len(body) + len(extra) > room:
        extra, additional = b"", ()
    head = _HEADER.pack(0, flags, 1, count, 0, len(additional) + bool(ending))
    return query_id + head[2:] + query.question + body + extra + ending


def _flags(query: Query, code: int) -> int:
    return (
        _RESPONSE | _AUTHORITATIVE | _RECURSION | query.flags & (_COPIED_FLAGS | _OPCODE) | code
    )


def _address(address: bytes) -> bytes:
    kind = A if len(address) == 4 else AAAA
    return _RECORD.pack(kind, IN, TTL, len(address)) + address


def is_name(name: str) -> bool:
    """Whether this is a valid DNS name for `encode_name`."""
    raw = name.encode()
    return len(raw) < 254 and all(0 < len(label) < 64 for label in raw.split(b"."))


def encode_name(name: str) -> bytes:
    """Encode a valid name as labels."""
    labels = name.encode().split(b".")
    return b"".join(bytes([len(label)]) + label for label in labels) + b"\0"


def opcode(query: Query) -> int:
    """Return the opcode; 0 is a plain query."""
    return (query.flags & _OPCODE) >> 11


def is_answer_to(response: bytes, query: Query, query_id: bytes) -> bool:
    """Whether a message is the answer to a query that was sent with this id."""
    question = response[12 : 12 + len(query.question)]
    return (
        response[:2] == query_id
        and len(response) >= 12
        and bool(response[2] & 0x80)
        and (question.lower() == query.question.lower() or not int.from_bytes(response[4:6]))
    )


def response_code(response: bytes) -> int:
    return response[3] & 0x0F


def is_truncated(response: bytes) -> bool:
    """Whether the response has the truncation flag (TC)."""
    return bool(response[2] & 0x02)


def truncated(response: bytes, query: Query) -> bytes:
    """Strip an upstream response's records and set the TC flag, to fit in UDP."""
    flags = int.from_bytes(response[2:4]) | _TRUNCATED
    ending = _OPT_RECORD if query.size else b""
    head = _HEADER.pack(0, flags, 1, 0, 0, bool(ending))
    return response[:2] + head[2:] + query.question + ending
