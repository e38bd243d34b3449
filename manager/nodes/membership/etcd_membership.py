"""Changes etcd's list of members: adds learners, promotes them, and removes members.

`EtcdMembership` runs on a manager that is a member already. Joining managers call it through
`MemberAPI`.
"""

import asyncio
from collections.abc import Collection, Sequence
from typing import Protocol

import structlog
from msgspec import Struct

from manager.nodes.membership.etcd_flags import Peer
from manager.store.kv import KV
from manager.store.kv import Member as RaftMember
from shoal.common.clock import monotonic
from shoal.model.errors import AlreadyExists, FailedPrecondition, NotFound, Unavailable
from shoal.model.ids import NodeID

_log = structlog.get_logger(__name__)

RETRY_SECONDS = 0.25
# A joining manager requests its promotion four times a second; after this timeout it is
# considered gone.
_LEARNER_SECONDS = 60.0


class AddedLearner(Struct, frozen=True):
    """The id of a new learner, and all members including it."""

    member: int
    peers: tuple[Peer, ...]


class MemberAPI(Protocol):
    """The etcd membership changes that a joining manager requests from existing ones."""

    async def add_learner(self, name: str, peer_url: str) -> AddedLearner:
        """Add a learner. `Unavailable`, with the reason, while another manager joins.

        Can be repeated after an unknown outcome or a restart: a learner with the same address
        is replaced. If a voting member has the address: `AlreadyExists` if it is this node,
        otherwise `FailedPrecondition`.
        """
        ...

    async def promote(self, member: int) -> None:
        """Make a learner a voter; Unavailable until it is in sync, NotFound if removed."""
        ...

    async def has_member(self, peer_url: str) -> bool:
        """Whether a member, voting or not, has this address."""
        ...


def removal_refusal(
    members: Sequence[RaftMember], target: int, reachable: Collection[str]
) -> str:
    """Return why a member cannot be removed now, or ""; `reachable` are names of members."""
    voters = [member for member in members if not member.is_learner]
    if target not in {member.id for member in voters}:
        return ""
    rest = [member for member in voters if member.id != target]
    if not rest:
        return "attempting to demote the last manager of the swarm"
    alive = sum(member.name in reachable for member in rest)
    needed = len(rest) // 2 + 1
    if alive >= needed:
        return ""
    return (
        "can't remove member from the raft: this would result in a loss of quorum: "
        f"Removing this node leaves {alive} managers out of {len(voters)}, and the remaining "
        f"{len(rest)} need {needed}. Without a Raft quorum your swarm will be inaccessible"
    )


class EtcdMembership:
    """Implements `MemberAPI` on an existing member: adds, promotes and removes etcd members."""

    def __init__(self, kv: KV) -> None:
        self._kv = kv
        self._last_asked: dict[int, float] = {}
        # Held across awaits on purpose: Raft drops a membership change while another one is in
        # progress, and the caller would only see a timeout. Two managers can still conflict;
        # then the change is requested again.
        self._lock = asyncio.Lock()

    async def add_learner(self, name: str, peer_url: str) -> AddedLearner:
        async with self._lock:
            return await self._add_learner(name, peer_url)

    async def promote(self, member: int) -> None:
        self._last_asked[member] = monotonic()
        try:
            async with self._lock:
                await self._kv.member_promote(member)
        except FailedPrecondition as error:
            if await self._is_voter(member):
                return
            raise Unavailable(
                f"the joining manager has not caught up yet: {error}",
                retry_after=RETRY_SECONDS,
            ) from error

    async def has_member(self, peer_url: str) -> bool:
        return any(peer_url in member.peer_urls for member in await self._kv.member_list())

    async def remove(self, member: int, reachable: Collection[str]) -> None:
        """Remove a member permanently; do nothing if it is already gone.

        `reachable` are the names (node ids) of the managers that are up now.
        `FailedPrecondition` if the others would have no quorum; `Unavailable` for some seconds
        after one of them came back.
        """
        async with self._lock:
            members = await self._kv.member_list()
            if member not in {other.id for other in members}:
                return
            if refusal := removal_refusal(members, member, reachable):
                raise FailedPrecondition(refusal)
            try:
                await self._kv.member_remove(member)
            except FailedPrecondition as error:
                # The quorum is there, but etcd counts only members that were connected for 5 s.
                raise Unavailable(
                    f"the managers have not been connected for long enough to remove one: "
                    f"{error}",
                    retry_after=1.0,
                ) from error
        self._last_asked.pop(member, None)

    async def find(self, node: NodeID) -> RaftMember:
        """Return the etcd member of a node; `NotFound` if it has none."""
        for member in await self._kv.member_list():
            if member.name == node:
                return member
        raise NotFound(f"node {node} has no member in the replicated store")

    async def _add_learner(self, name: str, peer_url: str) -> AddedLearner:
        for member in await self._kv.member_list():
            if peer_url in member.peer_urls:
                await self._remove_old_learner(member, name, peer_url)
            elif member.is_learner:
                await self._refuse_while_joining(member)
        try:
            added = await self._kv.member_add_learner((peer_url,))
        except (FailedPrecondition, NotFound) as error:
            # Another manager was faster, a member is down, or etcd still handles members that
            # `--force-new-cluster` removed. A later attempt will succeed.
            raise Unavailable(
                f"no manager can join at this moment: {error}", retry_after=1.0
            ) from error
        self._last_asked[added.id] = monotonic()
        members = await self._kv.member_list()
        peers = tuple(_peer(entry, added.id, name) for entry in members)
        return AddedLearner(added.id, peers)

    async def _remove_old_learner(self, member: RaftMember, name: str, url: str) -> None:
        if not member.is_learner:
            raise (AlreadyExists if member.name == name else FailedPrecondition)(
                f"manager {member.name or f'{member.id:x}'} is a member at {url} already: "
                f"demote or remove that node before its host joins again"
            )
        await self._kv.member_remove(member.id)

    async def _refuse_while_joining(self, learner: RaftMember) -> None:
        now = monotonic()
        last_asked = self._last_asked.setdefault(learner.id, now)
        if now - last_asked > _LEARNER_SECONDS:
            _log.warning("silent learner removed", member=f"{learner.id:x}", name=learner.name)
            await self._kv.member_remove(learner.id)
            return
        raise Unavailable(
            f"manager {learner.name or learner.peer_urls[0]} is joining: one joins at a time, "
            f"and this one waits its turn",
            retry_after=RETRY_SECONDS,
        )

    async def _is_voter(self, member: int) -> bool:
        return any(
            other.id == member and not other.is_learner
            for other in await self._kv.member_list()
        )


def _peer(member: RaftMember, joiner: int, name: str) -> Peer:
    known = name if member.id == joiner else member.name
    return Peer(known or f"{member.id:x}", member.peer_urls[0])
