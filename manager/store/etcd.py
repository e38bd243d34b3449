"""Implements `KV` on etcd, using aetcd's messages over `channel`.

Only this module and `etcd_messages` know etcd's messages, error texts and peculiarities. It
never retries, because only the caller knows whether that is safe. `manager.__main__` opens it
with `connect`; `manager.nodes.membership.etcd_member` starts etcd.

aetcd has no type annotations, so its messages are `Any` here.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any, Self

import grpc
from aetcd import rpc

from manager.store import etcd_messages as messages
from manager.store import kv
from manager.store.channel.client import Channel, Metadata
from manager.store.channel.connection import CallFailed, Stream
from shoal.common.host.programs.etcd_metrics import SOCKET_NAME, read_acknowledged, read_usage
from shoal.model import errors
from shoal.model.problems.store_usage import StoreUsage

READ_DEADLINE = 5.0
# longer than etcd's own timeout (5 s + 2 elections), whose error is more specific
WRITE_DEADLINE = 8.0
MAINTENANCE_DEADLINE = 300.0  # enough for 1 GB of data on a slow disk

_NEEDS_LEADER = (("hasleader", "true"),)
"""gRPC metadata that makes an etcd member without a Raft leader reject calls immediately,
without applying them, and end its watches.
"""

_PACKAGE = "/etcdserverpb."
_ANSWERS: dict[str, Any] = {
    "KV/Range": rpc.RangeResponse,
    "KV/Txn": rpc.TxnResponse,
    "KV/Compact": rpc.CompactionResponse,
    "Lease/LeaseGrant": rpc.LeaseGrantResponse,
    "Lease/LeaseRevoke": rpc.LeaseRevokeResponse,
    "Cluster/MemberList": rpc.MemberListResponse,
    "Cluster/MemberAdd": rpc.MemberAddResponse,
    "Cluster/MemberPromote": rpc.MemberPromoteResponse,
    "Cluster/MemberRemove": rpc.MemberRemoveResponse,
    "Cluster/MemberUpdate": rpc.MemberUpdateResponse,
    "Maintenance/Alarm": rpc.AlarmResponse,
    "Maintenance/Defragment": rpc.DefragmentResponse,
    "Maintenance/HashKV": rpc.HashKVResponse,
    "Maintenance/MoveLeader": rpc.MoveLeaderResponse,
    "Maintenance/Status": rpc.StatusResponse,
}

_NOT_APPLIED = (
    "etcdserver: no leader",
    "etcdserver: rpc not supported for learner",
    "etcdserver: too many requests",
)


_ERRORS_BY_TEXT: tuple[tuple[str, type[errors.ClusterError]], ...] = (
    ("database space exceeded", kv.NoSpace),
    ("too many requests", errors.Unavailable),
    ("received message larger than max", errors.InvalidArgument),
    ("unhealthy cluster", errors.FailedPrecondition),
)

_ERRORS_BY_CODE: dict[grpc.StatusCode, type[errors.ClusterError]] = {
    grpc.StatusCode.NOT_FOUND: errors.NotFound,
    grpc.StatusCode.OUT_OF_RANGE: errors.InvalidArgument,
    grpc.StatusCode.INVALID_ARGUMENT: errors.InvalidArgument,
    grpc.StatusCode.RESOURCE_EXHAUSTED: errors.ResourceExhausted,
    grpc.StatusCode.FAILED_PRECONDITION: errors.FailedPrecondition,
    grpc.StatusCode.PERMISSION_DENIED: errors.PermissionDenied,
    grpc.StatusCode.UNAUTHENTICATED: errors.PermissionDenied,
}


@asynccontextmanager
async def connect(directory: Path) -> AsyncIterator[EtcdKV]:
    """Open a channel to the etcd in `directory`; connection errors show at the first call."""
    socket = directory / SOCKET_NAME
    if len(bytes(socket)) > 107:
        raise errors.InvalidArgument(
            f"the path of etcd's socket, {socket}, is longer than the kernel's limit of 107 "
            "bytes: choose a shorter state directory"
        )
    async with aclosing(Channel(socket)) as channel:
        yield EtcdKV(channel)


class EtcdKV:
    """The etcd client. See `kv.KV` for the methods."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._idle_renewal_streams: list[Stream] = []  # with no request in flight

    async def range(
        self,
        select: kv.Selector,
        *,
        revision: int = 0,
        limit: int = 0,
        count_only: bool = False,
        serializable: bool = False,
    ) -> kv.RangeResult:
        key, end = messages.bounds(select)
        request = rpc.RangeRequest(
            key=key,
            range_end=end,
            revision=revision,
            limit=limit,
            count_only=count_only,
            serializable=serializable,
        )
        metadata = () if serializable else _NEEDS_LEADER
        answer = await self._call_repeatable("KV/Range", request, metadata, revision=revision)
        return messages.range_result(answer)

    async def txn(
        self,
        compares: tuple[kv.Compare, ...],
        success: tuple[kv.Op, ...],
        failure: tuple[kv.Op, ...] = (),
    ) -> kv.TxnResult:
        request = messages.txn_request(compares, success, failure)
        answer = await self._mutate("KV/Txn", request)
        return kv.TxnResult(
            answer.succeeded,
            answer.header.revision,
            tuple(map(messages.response_of, answer.responses)),
        )

    @asynccontextmanager
    async def watch(
        self, select: kv.Selector, *, start_revision: int
    ) -> AsyncIterator[kv.Watch]:
        key, end = messages.bounds(select)
        create = rpc.WatchCreateRequest(
            key=key, range_end=end, start_revision=start_revision, fragment=True
        )
        request = rpc.WatchRequest(create_request=create)
        with closing(await self._open("Watch/Watch", request)) as stream:
            watch = EtcdWatch(stream, start_revision)
            await watch.confirmed()
            yield watch

    async def lease_grant(self, ttl: int) -> kv.Lease:
        answer = await self._mutate("Lease/LeaseGrant", rpc.LeaseGrantRequest(TTL=ttl, ID=0))
        return kv.Lease(answer.ID, answer.TTL)

    async def lease_keepalive(self, lease: int) -> int:
        # Reuse a stream only after its response has arrived, or a late response to an earlier
        # renewal would be mistaken for this one's.
        stream = await self._send_renewal(rpc.LeaseKeepAliveRequest(ID=lease))
        loop = asyncio.get_running_loop()
        deadline = loop.call_later(READ_DEADLINE, stream.close, "no answer to a renewal")
        try:
            answer = await _receive(stream, rpc.LeaseKeepAliveResponse)
        except BaseException:
            stream.close()
            raise
        finally:
            deadline.cancel()
        self._idle_renewal_streams.append(stream)
        if answer.TTL <= 0:
            raise kv.LeaseNotFound(lease)
        return int(answer.TTL)

    async def _send_renewal(self, request: Any) -> Stream:
        while self._idle_renewal_streams:
            if not (stream := self._idle_renewal_streams.pop()).has_ended:
                stream.send(request.SerializeToString())
                return stream
        return await self._open("Lease/LeaseKeepAlive", request)

    async def lease_revoke(self, lease: int) -> None:
        await self._mutate("Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=lease), lease=lease)

    async def compact(self, revision: int) -> None:
        request = rpc.CompactionRequest(revision=revision, physical=True)
        await self._call_repeatable(
            "KV/Compact", request, (), MAINTENANCE_DEADLINE, revision=revision
        )
        # etcd counts the freed pages only after further writes, and an open read delays that by
        # one write. These leases cause writes when they are granted and when each expires.
        with suppress(errors.Unavailable):
            for seconds in (1, 4, 7):
                await self.lease_grant(seconds)

    async def defragment(self) -> None:
        request = rpc.DefragmentRequest()
        await self._call_repeatable("Maintenance/Defragment", request, (), MAINTENANCE_DEADLINE)

    async def hash(self, revision: int) -> int:
        """Return etcd's hash of the history up to a revision; may raise `Compacted`."""
        request = rpc.HashKVRequest(revision=revision)
        answer = await self._call_repeatable(
            "Maintenance/HashKV", request, (), MAINTENANCE_DEADLINE, revision=revision
        )
        return int(answer.hash)

    async def acknowledged(self, member: int) -> int:
        return await read_acknowledged(self._channel.socket, member)

    async def usage(self) -> StoreUsage:
        return await read_usage(self._channel.socket)

    async def disarm(self, member: int) -> None:
        request = rpc.AlarmRequest(
            action=rpc.AlarmRequest.DEACTIVATE, memberID=member, alarm=rpc.NOSPACE
        )
        await self._mutate("Maintenance/Alarm", request)

    async def move_leader(self, member: int) -> None:
        await self._mutate("Maintenance/MoveLeader", rpc.MoveLeaderRequest(targetID=member))

    async def status(self) -> kv.Status:
        answer = await self._call_repeatable(
            "Maintenance/Status", rpc.StatusRequest(), metadata=()
        )
        return kv.Status(
            member=answer.header.member_id,
            leader=answer.leader,
            version=answer.version,
            db_size=answer.dbSize,
            db_size_in_use=answer.dbSizeInUse,
            is_learner=answer.isLearner,
            full=messages.full_members(answer.errors),
            applied=answer.raftAppliedIndex,
        )

    async def member_list(self) -> tuple[kv.Member, ...]:
        answer = await self._call_repeatable(
            "Cluster/MemberList", rpc.MemberListRequest(), metadata=()
        )
        return tuple(
            sorted(map(messages.member_of, answer.members), key=lambda member: member.id)
        )

    async def member_add_learner(self, peer_urls: tuple[str, ...]) -> kv.Member:
        request = rpc.MemberAddRequest(peerURLs=peer_urls, isLearner=True)
        return messages.member_of((await self._change_members("MemberAdd", request)).member)

    async def member_promote(self, member: int) -> None:
        await self._change_members("MemberPromote", rpc.MemberPromoteRequest(ID=member))

    async def member_remove(self, member: int) -> None:
        await self._change_members("MemberRemove", rpc.MemberRemoveRequest(ID=member))

    async def member_update(self, member: int, peer_urls: tuple[str, ...]) -> None:
        request = rpc.MemberUpdateRequest(ID=member, peerURLs=peer_urls)
        await self._change_members("MemberUpdate", request)

    async def _change_members(self, method: str, request: Any) -> Any:
        """Change the member list, after a linearizable read.

        etcd confirms a change before Raft has recorded it as applied. Until then Raft drops the
        next change without a response. The read takes one more round of Raft's loop.
        """
        await self.range(b"member change", count_only=True)
        return await self._mutate(f"Cluster/{method}", request)

    async def _call_repeatable(
        self,
        method: str,
        request: Any,
        metadata: Metadata = _NEEDS_LEADER,
        seconds: float = READ_DEADLINE,
        **about: int,
    ) -> Any:
        """Make a call that is safe to repeat: it changes no key, lease or member."""
        try:
            return await self._call(method, request, metadata, seconds)
        except CallFailed as error:
            raise _translated(error, **about) from error

    async def _mutate(self, method: str, request: Any, *, lease: int = 0) -> Any:
        try:
            return await self._call(method, request, _NEEDS_LEADER, WRITE_DEADLINE)
        except CallFailed as error:
            ours = _translated(error, lease=lease)
            raise _as_mutation(ours) if error.was_sent else ours from error

    async def _call(self, method: str, request: Any, metadata: Metadata, seconds: float) -> Any:
        data = request.SerializeToString()
        answer = await self._channel.call(_PACKAGE + method, data, metadata, seconds)
        return _ANSWERS[method].FromString(answer)

    async def _open(self, method: str, first: Any) -> Stream:
        data = first.SerializeToString()
        try:
            return await self._channel.open(_PACKAGE + method, data, _NEEDS_LEADER)
        except CallFailed as error:
            raise _translated(error) from error


class EtcdWatch:
    """A watch on a stream of its own, so that no other watch can delay or end it."""

    def __init__(self, stream: Stream, start_revision: int) -> None:
        self._stream = stream
        self._reached = start_revision - 1

    async def confirmed(self) -> None:
        """Wait until the server has created the watch."""
        try:
            async with asyncio.timeout(READ_DEADLINE):
                while not (await self._read()).created:
                    pass
        except TimeoutError as error:
            raise errors.Unavailable("the store did not open a watch in time") from error

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> kv.WatchResponse:
        events: list[kv.Event] = []
        while True:
            message = await self._read()
            events.extend(map(messages.event_of, message.events))
            if message.fragment:
                continue
            if events:
                self._reached = max(self._reached, events[-1].kv.mod_revision)
            else:
                self._reached = max(self._reached, message.header.revision)
            return kv.WatchResponse(self._reached, tuple(events))

    async def _read(self) -> Any:
        message = await _receive(self._stream, rpc.WatchResponse)
        if message.compact_revision:
            raise kv.Compacted(message.compact_revision)
        if message.canceled:
            reason = message.cancel_reason or "no reason given"
            raise errors.Unavailable(f"the store cancelled a watch: {reason}")
        return message


async def _receive(stream: Stream, kind: Any) -> Any:
    try:
        return kind.FromString(await stream.receive())
    except CallFailed as error:
        raise _translated(error) from error


def _translated(error: CallFailed, *, lease: int = 0, revision: int = 0) -> errors.ClusterError:
    """Translate etcd's error for a read-only call."""
    details = str(error)
    if error.code is grpc.StatusCode.NOT_FOUND and "lease" in details:
        return kv.LeaseNotFound(lease)
    if error.code is grpc.StatusCode.OUT_OF_RANGE and "compacted" in details:
        return kv.Compacted(revision)
    sentence = f"the store says: {details}"
    for text, by_text in _ERRORS_BY_TEXT:
        if text in details:
            return by_text(sentence)
    return _ERRORS_BY_CODE.get(error.code, errors.Unavailable)(sentence)


def _as_mutation(error: errors.ClusterError) -> errors.ClusterError:
    """Translate an error for a call that writes.

    Without a response it is unknown whether the write was applied, unless the error text rules
    it out.
    """
    if type(error) is not errors.Unavailable:
        return error
    sentence = str(error)
    if any(text in sentence for text in _NOT_APPLIED):
        return error
    return kv.OutcomeUnknown(sentence)
