"""Encodes queries for addresses and name servers, and reads their responses. Pure.

The manager does not import dnspython for this, because that would take 3 MB of memory for good.
"""

import struct
from ipaddress import IPv4Address, IPv6Address

from msgspec import Struct

from shoal.model.dns.messages import AAAA, IN, A, Malformed, encode_name

NS, CNAME = 2, 5

_HEADER = struct.Struct(">6H")
_RECORD = struct.Struct(">HHIH")
_RECURSION_DESIRED, _AUTHORITATIVE = 0x0100, 0x0400
_POINTER = 0xC0
_MAX_LABELS = 128  # also ends a loop of pointers


class Record(Struct, frozen=True):
    """`value` is an IP address or a name. Names are in lower case, without the last dot."""

    name: str
    kind: int
    value: str


class Response(Struct, frozen=True, kw_only=True):
    """The A, AAAA, NS and CNAME records of a response."""

    is_authoritative: bool = False
    answers: tuple[Record, ...] = ()
    authorities: tuple[Record, ...] = ()

    def values(self, name: str, kind: int) -> set[str]:
        return {
            found.value for found in self.answers if (found.name, found.kind) == (name, kind)
        }

    def canonical_name(self, name: str) -> str:
        """Return the name at which the aliases in this response end."""
        for _ in self.answers:
            name = min(self.values(name, CNAME), default=name)
        return name

    @property
    def referral(self) -> set[str]:
        """The servers to ask instead, unless they are those of the root."""
        return {found.value for found in self.authorities if found.kind == NS and found.name}


def encode_query(name: str, kind: int, *, is_recursive: bool) -> bytes:
    """Encode a query for a valid name, with the ID 0."""
    header = _HEADER.pack(0, _RECURSION_DESIRED if is_recursive else 0, 1, 0, 0, 0)
    return header + encode_name(name) + struct.pack(">HH", kind, IN)


def parse_response(message: bytes) -> Response:
    """Raise `Malformed` if the response cannot be read."""
    try:
        _, flags, questions, answer_count, authority_count, _ = _HEADER.unpack_from(message)
        offset = _HEADER.size
        for _ in range(questions):
            offset = _read_name(message, offset)[1] + 4
        answers, offset = _read_records(message, offset, answer_count)
        authorities, _ = _read_records(message, offset, authority_count)
    except (struct.error, IndexError, ValueError) as error:
        raise Malformed("the response is truncated or invalid") from error
    return Response(
        is_authoritative=bool(flags & _AUTHORITATIVE), answers=answers, authorities=authorities
    )


def _read_records(message: bytes, offset: int, count: int) -> tuple[tuple[Record, ...], int]:
    records = []
    for _ in range(count):
        name, offset = _read_name(message, offset)
        kind, _, _, length = _RECORD.unpack_from(message, offset)
        start = offset + _RECORD.size
        offset = start + length
        if kind in (A, AAAA):
            family = IPv4Address if kind == A else IPv6Address
            records.append(Record(name, kind, str(family(message[start:offset]))))
        elif kind in (NS, CNAME):
            records.append(Record(name, kind, _read_name(message, start)[0]))
    return tuple(records), offset


def _read_name(message: bytes, offset: int) -> tuple[str, int]:
    """Return a name that may be compressed, and the offset after it."""
    labels: list[bytes] = []
    end = 0
    for _ in range(_MAX_LABELS):
        length = message[offset]
        if length == 0:
            return b".".join(labels).lower().decode("latin-1"), end or offset + 1
        if length >= _POINTER:
            end = end or offset + 2
            offset = (length - _POINTER) << 8 | message[offset + 1]
        else:
            labels.append(message[offset + 1 : offset + 1 + length])
            offset += 1 + length
    raise Malformed("a name is too long")
