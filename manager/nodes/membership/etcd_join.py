"""Joins this manager's etcd to the cluster as a voting member.

The first member is created by `manager.nodes.membership.cluster_init`; every other one calls
the existing managers in turn (`RemoteMemberAPI`). Every step can be retried after a crash.
Called by `manager.__main__`, which then starts `manager.daemon.active_manager`. See
docs/design/membership.md.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import NoReturn

import structlog

from manager.nodes.membership.etcd_flags import Peer
from manager.nodes.membership.etcd_member import EtcdMember, StoreDamaged, manager_info
from manager.nodes.membership.etcd_membership import AddedLearner, MemberAPI
from manager.nodes.membership.secret_files import ManagerFiles
from manager.store.kv import Status
from proto import ca_pb2, ca_pb2_grpc, members_pb2, members_pb2_grpc
from shoal.common.cluster.rpc import channel, unary
from shoal.common.host.config import HostConfig
from shoal.common.host.release_files import newest_format
from shoal.common.pki.certificates import new_csr_pem, new_key_pem
from shoal.common.pki.identity import Identity
from shoal.common.this_release import THIS_RELEASE
from shoal.model.errors import AlreadyExists, ClusterError, NotFound, Unavailable
from shoal.model.releases import Format, Release

_log = structlog.get_logger(__name__)

CALL_SECONDS = 10.0
STANDING_SECONDS = 5.0
_START_AGAIN_SECONDS = 1.0


def admit_request(peer_url: str, release: Release, newest: Format) -> members_pb2.AdmitRequest:
    """Describe a joining manager to the cluster's managers."""
    return members_pb2.AdmitRequest(
        peer_url=peer_url,
        # A manager that is too old for this one refuses it only by this field.
        version=release.version,
        own_version=release.version,
        oldest_version=release.oldest,
        state_format=newest.state,
        etcd_version=newest.etcd,
    )


class RemoteMemberAPI:
    """Implements `MemberAPI` by gRPC, trying each other manager until one answers."""

    def __init__(
        self,
        config: HostConfig,
        identity: Identity,
        managers: Callable[[], Sequence[str]],
        files: ManagerFiles,
    ) -> None:
        self._config = config
        self._identity = identity
        self._managers = managers
        self._files = files

    async def add_learner(self, name: str, peer_url: str) -> AddedLearner:
        newest = await asyncio.to_thread(newest_format, self._config)
        request = admit_request(peer_url, THIS_RELEASE, newest)

        async def ask(address: str) -> members_pb2.AdmitResponse:
            async with channel(address, self._identity) as to:
                stub = members_pb2_grpc.MembersStub(to)
                return await unary(stub.Admit, request, seconds=CALL_SECONDS)

        answer = await self._ask_any_manager(ask)
        self._files.save_data_key(answer.data_key)
        peers = tuple(Peer(peer.name, peer.url) for peer in answer.peers)
        return AddedLearner(answer.member, peers)

    async def promote(self, member: int) -> None:
        me = manager_info(self._config, member)

        async def ask(address: str) -> members_pb2.PromoteResponse:
            async with channel(address, self._identity) as to:
                stub = members_pb2_grpc.MembersStub(to)
                request = members_pb2.PromoteRequest(
                    member=member, address=me.addr, join_address=me.join_addr
                )
                return await unary(stub.Promote, request, seconds=CALL_SECONDS)

        await self._ask_any_manager(ask)

    async def has_member(self, peer_url: str) -> bool:
        async def ask(address: str) -> members_pb2.StandingResponse:
            async with channel(address, self._identity) as to:
                stub = members_pb2_grpc.MembersStub(to)
                request = members_pb2.StandingRequest(peer_url=peer_url)
                return await unary(stub.Standing, request, seconds=CALL_SECONDS)

        return (await self._ask_any_manager(ask)).member

    async def discard(self) -> None:
        """Have this host's member removed, so that it can join again."""

        async def ask(address: str) -> members_pb2.DiscardResponse:
            async with channel(address, self._identity) as to:
                stub = members_pb2_grpc.MembersStub(to)
                request = members_pb2.DiscardRequest()
                return await unary(stub.Discard, request, seconds=CALL_SECONDS)

        await self._ask_any_manager(ask)

    async def acknowledged(self) -> int:
        """Return the last Raft entry that this host's member has acknowledged; 0 if unknown."""

        async def ask(address: str) -> members_pb2.ProgressResponse:
            async with channel(address, self._identity) as to:
                stub = members_pb2_grpc.MembersStub(to)
                request = members_pb2.ProgressRequest()
                return await unary(stub.Progress, request, seconds=CALL_SECONDS)

        try:
            return (await self._ask_any_manager(ask)).acknowledged
        except ClusterError as error:
            _log.info("no manager knows this member's progress", reason=str(error))
            return 0

    def has_peers(self) -> bool:
        """Whether this host knows another manager."""
        return any(address != self._config.manager_address for address in self._managers())

    async def fetch_etcd_certificate(self) -> None:
        """Get a certificate for etcd, and save it with its key and roots."""
        key = new_key_pem()

        async def ask(address: str) -> ca_pb2.IssueEtcdPeerResponse:
            async with channel(address, self._identity) as to:
                stub = ca_pb2_grpc.CAStub(to)
                request = ca_pb2.IssueEtcdPeerRequest(csr_pem=new_csr_pem(key))
                return await unary(stub.IssueEtcdPeer, request, seconds=CALL_SECONDS)

        answer = await self._ask_any_manager(ask)
        self._files.save_tls(
            certificate=answer.certificate_pem, key=key, roots=answer.etcd_roots_pem
        )

    async def _ask_any_manager[T](self, ask: Callable[[str], Awaitable[T]]) -> T:
        last_error: Unavailable | None = None
        for address in self._managers():
            if address == self._config.manager_address:
                continue  # without its etcd member, this manager has only stale state
            try:
                return await ask(address)
            except Unavailable as error:
                _log.info(
                    "manager cannot help, trying the next", manager=address, reason=str(error)
                )
                last_error = (
                    last_error if last_error is not None and last_error.retry_after else error
                )
        raise last_error or Unavailable("no manager's address is known", retry_after=1.0)


async def join_store(
    member: EtcdMember,
    member_api: RemoteMemberAPI,
    files: ManagerFiles,
    report: Callable[[str], None],
) -> None:
    """Join, or resume an earlier attempt; return once this etcd member is a voter.

    Raises:
        StoreDamaged: this host is a member, but its data or its data key is gone.
    """
    if not member.has_data and (await member.process()).etcd_argv:
        raise _missing_data(member)
    if member.has_data and not _has_key(files) and not member_api.has_peers():
        cause = f"{files.key_path}, the key that decrypts its secrets, is missing"
        raise StoreDamaged(cause, lacks_key=True)
    if not files.has_tls:
        await member_api.fetch_etcd_certificate()
    if member.has_data and not _has_key(files):
        await _require_former_member(member, member_api)
    elif member.has_data:
        status = await _start(member, report)
        if not status.is_learner:
            return
        try:
            await member.finish_joining(member_api, report)
        except NotFound:
            _log.info("learner was removed, joining again")
        else:
            return
    try:
        await member.join(member_api, report)
    except AlreadyExists as error:
        raise _missing_data(member, f", and {error}") from error


async def _require_former_member(member: EtcdMember, member_api: MemberAPI) -> None:
    """Joining brings a missing data key, but deletes the data, which may be the only copy."""
    try:
        is_member = await member_api.has_member(member.url)
    except Unavailable as error:
        raise Unavailable(f"the data key is missing, and {error}") from error
    if is_member:
        raise StoreDamaged("The key that decrypts its secrets is missing", lacks_key=True)


def _missing_data(member: EtcdMember, more: str = "") -> StoreDamaged:
    return StoreDamaged(f"{member.data_directory} has no data{more}", is_in_files=True)


async def _start(member: EtcdMember, report: Callable[[str], None]) -> Status:
    """Keep trying: a restart of the manager would interrupt the check of etcd's files."""
    while True:
        try:
            return await member.start()
        except Unavailable as error:
            report(str(error))
            await asyncio.sleep(_START_AGAIN_SECONDS)


class MemberRemoved(Unavailable):
    """The other managers removed this host's etcd member while it was offline."""


async def watch_for_removal(
    member: EtcdMember, member_api: MemberAPI, healthy: Callable[[], bool]
) -> NoReturn:
    """Watch whether this host is still an etcd member, until cancelled.

    A member may have been removed while it was offline: by `--force-new-cluster`, or because
    its node was demoted and promoted again. Its etcd then exits at every start. So while
    `healthy()` is false, this queries the other managers.

    Raises:
        MemberRemoved: this host must delete its etcd data and join again.
    """
    while True:
        await asyncio.sleep(STANDING_SECONDS)
        if healthy() or not member.has_data:
            continue
        try:
            held = await member_api.has_member(member.url)
        except ClusterError as error:
            _log.info("cannot ask whether this member was removed", reason=str(error))
            continue
        if not held:
            raise MemberRemoved("the managers have removed this member of the store")


def _has_key(files: ManagerFiles) -> bool:
    try:
        files.data_key()
    except NotFound:
        return False
    return True
