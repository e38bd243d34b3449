"""nftables as netlink messages: requests that change tables, chains, sets, elements and rules.

libnftables reads the whole table before each change; with these messages the cost depends on
the change only. Tables have the family `inet`, except with `for_ipv4`. The constants here, in
`expressions` and in `reading` are those of `linux/netfilter/nf_tables.h`.
"""

import errno
import struct
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from functools import cache
from itertools import batched, starmap

from msgspec.structs import replace

from agent.network.netlink.channel import (
    CREATE,
    EXCL,
    NETLINK_NETFILTER,
    Channel,
    Request,
    attribute,
    be32,
    nested,
    text,
)
from agent.network.nftables.expressions import ACCEPT, GOTO
from shoal.common.linux.netns import in_namespace

SUBSYSTEM = 10
_NEW_TABLE, _DELETE_TABLE = SUBSYSTEM << 8 | 0, SUBSYSTEM << 8 | 2
_NEW_CHAIN = SUBSYSTEM << 8 | 3
_NEW_RULE, _DELETE_RULE = SUBSYSTEM << 8 | 6, SUBSYSTEM << 8 | 8
_NEW_SET = SUBSYSTEM << 8 | 9
_NEW_ELEMENT, _DELETE_ELEMENT = SUBSYSTEM << 8 | 12, SUBSYSTEM << 8 | 14
_APPEND = 0x800

INET, _IPV4 = 1, 2
NFGENMSG = struct.pack(">BBH", INET, 0, 0)
_ATTRIBUTE_HEADER = 4
_BATCH = struct.pack(">BBH", 0, 0, SUBSYSTEM)
_BEGIN_KIND, _END_KIND = 0x10, 0x11
_END = Request("end of the transaction", _END_KIND, 0, _BATCH)

PREROUTING, INPUT, OUTPUT, POSTROUTING = 0, 1, 3, 4
"""The hooks of base chains."""
_MAP, _EVALUATED = 0x8, 0x20
MARK = 19
"""Data type of numbers in the machine's byte order; other types have network byte order."""
_VERDICT_TYPE = 0xFFFFFF00
_MAX_ELEMENTS = 400
"""Limit per message: attribute lengths are 16 bits, and an element takes up to 120 bytes."""

Element = tuple[bytes, bytes]
"""An element's key and data as netlink attribute values; set elements have no data."""


def transact(
    channel: Channel, requests: Sequence[Request], generation: int | None = None
) -> None:
    """Apply all requests in one transaction, or none.

    With `generation`, only if the ruleset is still at that generation.

    Raises:
        OSError: the kernel refused; ERESTART if the generation has changed.
    """
    expected = be32(1, generation) if generation is not None else b""
    begin = Request("transaction", _BEGIN_KIND, 0, _BATCH + expected)
    channel.transact(begin, requests, _END)


def transact_in(netns: int, requests: Sequence[Request]) -> None:
    """Apply one transaction in another network namespace."""
    with in_namespace(netns):
        channel = Channel(NETLINK_NETFILTER)
    with closing(channel):
        transact(channel, requests)


def for_ipv4(request: Request) -> Request:
    """Return the request for a table of family `ip`, which is the one that iptables uses."""
    return replace(request, body=bytes([_IPV4]) + request.body[1:])


def add_table(table: str) -> Request:
    """Create a table unless it exists."""
    return Request(f"table {table}", _NEW_TABLE, CREATE, NFGENMSG + text(1, table))


def delete_table(table: str) -> Request:
    """Delete a table with its contents."""
    return Request(f"delete table {table}", _DELETE_TABLE, 0, NFGENMSG + text(1, table))


def add_chain(table: str, chain: str, *, must_be_new: bool = False) -> Request:
    """Create a regular chain, as a target for other chains."""
    body = NFGENMSG + text(1, table) + text(3, chain)
    return Request(f"chain {chain}", _NEW_CHAIN, CREATE | (EXCL if must_be_new else 0), body)


def add_base_chain(table: str, chain: str, kind: str, hook: int, priority: int) -> Request:
    """Create a chain at a netfilter hook; packets that pass it are accepted."""
    where = nested(4, be32(1, hook), attribute(2, struct.pack(">i", priority)))
    body = NFGENMSG + text(1, table) + text(3, chain) + where + be32(5, ACCEPT)
    return Request(f"chain {chain}", _NEW_CHAIN, CREATE, body + text(7, kind))


def add_rule(
    table: str, chain: str, expressions: Sequence[bytes], xtables_protocol: int = 0
) -> Request:
    """Add a rule at the end of a chain. A match of iptables needs to know its `-p`."""
    listed = nested(4, *(nested(1, expression) for expression in expressions))
    body = NFGENMSG + text(1, table) + text(2, chain) + listed
    if xtables_protocol:
        body += nested(5, be32(1, xtables_protocol), be32(2, 0))
    return Request(f"rule in chain {chain}", _NEW_RULE, CREATE | _APPEND, body)


def flush_chain(table: str, chain: str) -> Request:
    """Delete all rules of a chain."""
    body = NFGENMSG + text(1, table) + text(2, chain)
    return Request(f"flush chain {chain}", _DELETE_RULE, 0, body, (errno.ENOENT,))


def add_set(table: str, name: str, number: int, key: tuple[int, int]) -> Request:
    """Create a set; `key` is type and length."""
    return _add_set(table, name, number, key, b"", flags=0)


def add_dynamic_set(table: str, name: str, number: int, key: tuple[int, int]) -> Request:
    """Create a set that rules can add elements to."""
    return _add_set(table, name, number, key, b"", flags=_EVALUATED)


def add_map(
    table: str, name: str, number: int, key: tuple[int, int], data: tuple[int, int]
) -> Request:
    """Create a map; `key` and `data` are (type, length), `number` is unique per transaction."""
    types = be32(6, data[0]) + be32(7, data[1])
    orders = _order(0, key[0]) + _order(1, data[0])
    return _add_set(table, name, number, key, types + attribute(13, orders))


def add_verdict_map(table: str, name: str, number: int, key: tuple[int, int]) -> Request:
    """Create a map from keys to chains."""
    data = be32(6, _VERDICT_TYPE) + attribute(13, _order(0, key[0]))
    return _add_set(table, name, number, key, data)


def _order(side: int, kind: int) -> bytes:
    """Encode the byte order of a map's key (0) or data (1), for `nft list`."""
    return struct.pack("=BBI", side, 4, 1 if kind == MARK else 2)


def _add_set(
    table: str,
    name: str,
    number: int,
    key: tuple[int, int],
    data: bytes,
    flags: int = _MAP,
) -> Request:
    head = NFGENMSG + text(1, table) + text(2, name) + be32(3, flags)
    kind = be32(4, key[0]) + be32(5, key[1])
    body = head + kind + data + be32(10, number)
    return Request(f"set {name}", _NEW_SET, CREATE, body)


def add_elements(table: str, name: str, elements: Sequence[Element]) -> Iterator[Request]:
    """Add elements to a set or map."""
    return _elements(f"elements of {name}", _NEW_ELEMENT, CREATE, (table, name, elements))


def delete_elements(table: str, name: str, keys: Iterable[bytes]) -> Iterator[Request]:
    """Delete elements of a set or map; each must exist."""
    elements = [(key, b"") for key in keys]
    return _elements(f"delete elements of {name}", _DELETE_ELEMENT, 0, (table, name, elements))


def _elements(
    what: str, kind: int, flags: int, content: tuple[str, str, Sequence[Element]]
) -> Iterator[Request]:
    table, name, elements = content
    head = NFGENMSG + text(1, table) + text(2, name)
    for some in batched(elements, _MAX_ELEMENTS, strict=False):
        yield Request(what, kind, flags, head + nested(3, *starmap(_element, some)))


def _element(key: bytes, data: bytes) -> bytes:
    before, between, after = _element_frame(len(key), len(data))
    return before + key + between + data + after


@cache
def _element_frame(key: int, data: int) -> tuple[bytes, bytes, bytes]:
    """Return what surrounds an element's key and data of these lengths."""
    key_part = nested(1, attribute(1, bytes(key)))
    whole = nested(1, key_part, nested(2, bytes(data)) if data else b"")
    key_start, data_start = 3 * _ATTRIBUTE_HEADER, 2 * _ATTRIBUTE_HEADER + len(key_part)
    return whole[:key_start], whole[key_start + key : data_start], whole[data_start + data :]


def value_data(data: bytes) -> bytes:
    """Encode a value as a map element's data."""
    return attribute(1, data)


def goto_data(chain: str) -> bytes:
    """Encode a `goto` verdict as a map element's data."""
    return nested(2, attribute(1, struct.pack(">i", GOTO)), text(2, chain))
