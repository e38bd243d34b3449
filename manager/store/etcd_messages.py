"""Converts between etcd's protobuf messages and the structs of `kv`. Pure; used only by `etcd`.

aetcd has no type annotations, so its messages are `Any`.
"""

import re
from collections.abc import Iterable
from typing import Any

from aetcd import rpc

from manager.store import kv

_ALARM = re.compile(r"memberID:(\d+) +alarm:NOSPACE")
_MOD, _CREATE, _VALUE = rpc.Compare.MOD, rpc.Compare.CREATE, rpc.Compare.VALUE


def bounds(select: kv.Selector) -> tuple[bytes, bytes]:
    """Return etcd's key and range end; an empty end means one key, NUL no limit."""
    if isinstance(select, bytes):
        return select, b""
    span = kv.as_span(select)
    return span.start or b"\0", span.end or b"\0"


def txn_request(
    compares: Iterable[kv.Compare], success: Iterable[kv.Op], failure: Iterable[kv.Op]
) -> Any:
    """Build the request in place, because protobuf copies separately built parts."""
    request = rpc.TxnRequest()
    for compare in compares:
        _fill_compare(request.compare.add(), compare)
    for op in success:
        _fill_op(request.success.add(), op)
    for op in failure:
        _fill_op(request.failure.add(), op)
    return request


def _fill_compare(into: Any, compare: kv.Compare) -> None:
    """Fill in a compare; "equal" is etcd's default."""
    if isinstance(compare, kv.ModRevisionIs):
        into.key, into.target, into.mod_revision = compare.key, _MOD, compare.revision
    elif isinstance(compare, kv.CreateRevisionIs):
        into.key, into.range_end = bounds(compare.select)
        into.target, into.create_revision = _CREATE, compare.revision
    else:
        into.key, into.target, into.value = compare.key, _VALUE, compare.value


def _fill_op(into: Any, op: kv.Op) -> None:
    if isinstance(op, kv.Put):
        put = into.request_put
        put.key, put.value, put.lease = op.key, op.value, op.lease
    elif isinstance(op, kv.DeleteRange):
        delete = into.request_delete_range
        delete.key, delete.range_end = bounds(op.select)
    else:
        get = into.request_range
        get.key, get.range_end = bounds(op.select)


def response_of(response: Any) -> kv.Response:
    match response.WhichOneof("response"):
        case "response_put":
            return kv.Written()
        case "response_delete_range":
            return kv.Deleted(response.response_delete_range.deleted)
        case _:
            return range_result(response.response_range)


def range_result(answer: Any) -> kv.RangeResult:
    return kv.RangeResult(
        answer.header.revision, tuple(map(key_value, answer.kvs)), answer.count, answer.more
    )


def key_value(found: Any) -> kv.KeyValue:
    return kv.KeyValue(
        found.key,
        found.value,
        found.create_revision,
        found.mod_revision,
        found.version,
        found.lease,
    )


def event_of(event: Any) -> kv.Event:
    return kv.Event(key_value(event.kv), deleted=bool(event.type))


def member_of(member: Any) -> kv.Member:
    return kv.Member(member.ID, member.name, tuple(member.peerURLs), member.isLearner)


def full_members(messages: Iterable[str]) -> tuple[int, ...]:
    """Return the ids of the members with a NOSPACE alarm in etcd's status errors."""
    return tuple(int(member) for text in messages for member in _ALARM.findall(text))
