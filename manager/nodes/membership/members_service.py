"""The list of managers, and the gRPC service `Members` that changes it.

A joining manager calls the service (`manager.nodes.membership.etcd_join`).
`manager.nodes.membership.etcd_membership` changes the etcd members; the node's manager
entry is written here, in the call that makes it a voter. `Remove` is for managers that leave on
their own; `manager.nodes.membership.demotion` handles demotions.
"""

from collections.abc import Iterable
from typing import Any, override
from urllib.parse import urlsplit

import msgspec
import structlog

from manager.nodes.membership.etcd_membership import EtcdMembership
from manager.nodes.membership.integrity.copy_checks import CopyChecks
from manager.store.commit import Commit
from manager.store.kv import KV, Member
from manager.store.memory import Memory
from manager.store.read_barrier import ReadBarrier
from proto import members_pb2, members_pb2_grpc
from shoal.common.clock import Clock
from shoal.common.cluster.rpc import MANAGERS, Access
from shoal.common.host.programs.etcd_known_bugs import find_version
from shoal.common.pki.tls import peer_of_call
from shoal.common.this_release import THIS_RELEASE
from shoal.model.changes import Group, Update
from shoal.model.errors import NotFound, PermissionDenied, Unavailable
from shoal.model.ids import NodeID
from shoal.model.objects import ManagerInfo, Node
from shoal.model.releases import OLDEST_VERSION, Format, Release, admission_refusal
from shoal.model.states import NodeRole
from shoal.model.store_health import is_store_down

ACCESS: Access = {
    "/shoal.Members/Admit": MANAGERS,
    "/shoal.Members/Promote": MANAGERS,
    "/shoal.Members/Standing": MANAGERS,
    "/shoal.Members/Remove": MANAGERS,
    "/shoal.Members/Discard": MANAGERS,
    "/shoal.Members/Progress": MANAGERS,
}
ATTEMPTS = 5

_log = structlog.get_logger(__name__)


def is_abandoned(member: Member, nodes: Iterable[Node]) -> bool:
    """Whether an etcd member is a learner left by a demoted or removed node."""
    addresses = {urlsplit(url).hostname for url in member.peer_urls}
    roles = {
        node.spec.role
        for node in nodes
        if (node.id == member.name if member.name else node.addr in addresses)
    }
    is_removed = bool(member.name) and not roles
    return member.is_learner and (is_removed or roles == {NodeRole.WORKER.value})


class ManagerList:
    """Adds, updates and removes the managers' entries in the store."""

    def __init__(
        self,
        membership: EtcdMembership,
        memory: Memory,
        commit: Commit,
        barrier: ReadBarrier,
        clock: Clock,
    ) -> None:
        self._membership = membership
        self._memory = memory
        self._commit = commit
        self._barrier = barrier
        self._clock = clock

    async def add(self, node: NodeID, info: ManagerInfo) -> None:
        """Write a node's entry as a manager; idempotent."""
        await self._change(node, NodeRole.MANAGER, info)

    async def update_address(self, node: NodeID, info: ManagerInfo) -> None:
        """Store the addresses of a voter, unless it is being demoted.

        Its entry is missing if the call that gave it its vote was interrupted.
        """
        found = self._memory.node(node)
        if found is not None and found.spec.role == NodeRole.MANAGER.value:
            await self.add(node, info)

    async def remove(self, node: NodeID, *, is_leaving: bool = False) -> None:
        """Remove a manager from the etcd members, then from the list.

        Refuses if that would lose the quorum. Unless `is_leaving`, the node's desired role is
        kept, so it rejoins if a user has promoted it again.
        """
        await self._barrier.wait()
        found = self._memory.node(node)
        if found is None:
            raise NotFound(f"node {node} not found")
        try:
            member = await self._membership.find(node)
        except NotFound:
            _log.info("node has no etcd member to remove", node=node)
        else:
            await self._membership.remove(member.id, self.reachable())
        await self._change(node, NodeRole.WORKER, None, is_wanted=is_leaving)

    def reachable(self) -> frozenset[str]:
        """Return the managers whose agents have a session, unless their etcd is down."""
        return frozenset(
            node.id
            for node in self._memory.nodes()
            if node.manager is not None and node.is_connected and not is_store_down(node)
        )

    async def _change(
        self, node: NodeID, role: NodeRole, info: ManagerInfo | None, *, is_wanted: bool = False
    ) -> None:
        for _ in range(ATTEMPTS):
            await self._barrier.wait()
            found = self._memory.node(node)
            if found is None:
                raise NotFound(f"node {node} not found")
            if found.manager == info and found.role is role:
                return
            wanted = role.value if is_wanted else found.spec.role
            entry: Node = msgspec.structs.replace(
                found,
                role=role,
                manager=info,
                spec=msgspec.structs.replace(found.spec, role=wanted),
                updated_at=self._clock.now(),
            )
            outcome = await self._commit.write(
                [Group((Update(entry),), "manager list changed")]
            )
            if not outcome.conflicts:
                return
        raise Unavailable(f"node {node} is being changed by others, try again", retry_after=1.0)


class MembersService(members_pb2_grpc.MembersServicer):
    """Implements the gRPC service `Members`."""

    def __init__(
        self,
        membership: EtcdMembership,
        manager_list: ManagerList,
        memory: Memory,
        barrier: ReadBarrier,
        data_key: bytes,
        kv: KV,
        copies: CopyChecks,
    ) -> None:
        self._membership = membership
        self._manager_list = manager_list
        self._memory = memory
        self._barrier = barrier
        self._data_key = data_key
        self._kv = kv
        self._copies = copies

    @override
    async def Admit(
        self, request: members_pb2.AdmitRequest, context: Any
    ) -> members_pb2.AdmitResponse:
        node = await self._caller(context)
        if refusal := await self._refusal(request):
            raise Unavailable(refusal, retry_after=5.0)  # another manager's etcd may be older
        await self._copies.require_agreement(without=node)
        for member in await self._kv.member_list():  # etcd allows only one learner
            if is_abandoned(member, self._memory.nodes()):
                await self._membership.remove(member.id, self._manager_list.reachable())
        learner = await self._membership.add_learner(node, request.peer_url)
        return members_pb2.AdmitResponse(
            member=learner.member,
            peers=[members_pb2.StorePeer(name=p.name, url=p.url) for p in learner.peers],
            data_key=self._data_key,
        )

    @override
    async def Promote(
        self, request: members_pb2.PromoteRequest, context: Any
    ) -> members_pb2.PromoteResponse:
        node = await self._caller(context)
        await self._membership.promote(request.member)
        await self._manager_list.add(
            node,
            ManagerInfo(
                addr=request.address,
                join_addr=request.join_address,
                member=f"{request.member:x}",
            ),
        )
        return members_pb2.PromoteResponse()

    @override
    async def Standing(
        self, request: members_pb2.StandingRequest, context: Any
    ) -> members_pb2.StandingResponse:
        await self._caller(context)
        held = await self._membership.has_member(request.peer_url)
        return members_pb2.StandingResponse(member=held)

    @override
    async def Remove(
        self, request: members_pb2.RemoveRequest, context: Any
    ) -> members_pb2.RemoveResponse:
        await self._caller(context)
        await self._manager_list.remove(NodeID(request.node_id), is_leaving=True)
        return members_pb2.RemoveResponse()

    @override
    async def Discard(
        self, request: members_pb2.DiscardRequest, context: Any
    ) -> members_pb2.DiscardResponse:
        """The caller has stopped its etcd, so the removal needs a quorum without it."""
        node = await self._caller(context)
        await self._copies.require_agreement(without=node)
        for member in await self._kv.member_list():
            if member.name == node:
                await self._membership.remove(member.id, self._manager_list.reachable())
                _log.warning("member with a damaged store removed", node=node)
        return members_pb2.DiscardResponse()

    @override
    async def Progress(
        self, request: members_pb2.ProgressRequest, context: Any
    ) -> members_pb2.ProgressResponse:
        member = await self._membership.find(await self._caller(context))
        if not (index := await self._copies.acknowledged(member.id)):
            raise Unavailable("this manager does not know the member's progress")
        return members_pb2.ProgressResponse(acknowledged=index)

    async def _refusal(self, request: members_pb2.AdmitRequest) -> str:
        """Return why a joining manager's version cannot read the store, or ""."""
        risen = self._memory.format
        stored = Format(risen.state, find_version((await self._kv.status()).version)[:2])
        newest = Format(request.state_format, tuple(request.etcd_version))
        if not request.own_version:
            return f"the joining host runs a version before {OLDEST_VERSION}: upgrade it"
        joining = Release(request.own_version, request.oldest_version)
        return admission_refusal(THIS_RELEASE, stored, joining, newest)

    async def _caller(self, context: Any) -> NodeID:
        """Return the calling node, rejecting it unless the store lists it as a manager.

        Memory is synced first, since the node may have just joined through another manager.
        """
        await self._barrier.wait()
        node = NodeID(peer_of_call(context).node_id)
        found = self._memory.node(node)
        if found is None or found.spec.role != NodeRole.MANAGER.value:
            raise PermissionDenied(f"node {node} is not a manager of this cluster")
        return node
