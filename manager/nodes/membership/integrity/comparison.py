"""Compares this manager's copy of the store with those of the other voters."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from enum import Enum, auto
from functools import partial

import msgspec
import structlog
from msgspec import Struct, field

from manager.nodes.membership.integrity.digests import HashedKV, current_revision, digest_at
from manager.nodes.membership.integrity.origin import Origin
from manager.store.kv import Member
from shoal.common.clock import monotonic
from shoal.common.engine_http.client_request import build_target
from shoal.model.api.quorum import StoreDigest
from shoal.model.api.routes.shoal_routes import HOST_STORE_DIGEST
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.ids import NodeID

_log = structlog.get_logger(__name__)

ANSWER_SECONDS = 4.0
"""How long another manager may take, beyond ten times what this one took."""
STARTING_SECONDS = 2.0
"""How long a starting manager waits for others that may be starting too."""
_RETRY_SECONDS = 0.1
_NEWER = "newer"

AskPeer = Callable[[Member, str], Awaitable[StoreDigest]]
"""Sends a request, given as its target, to a member's host."""


class MajorityVote(Enum):
    """Whether a majority is for this copy or against it; else, whether any copy differs."""

    SOUND = auto()
    OUTVOTED = auto()
    UNDECIDED = auto()
    UNKNOWN = auto()


class Comparison(Struct, frozen=True, kw_only=True):
    """The digests of one revision. `others` has the voters that gave one, by node ID.

    `seconds` is what this manager's own digests took. Where digests differ, a copy that
    `is_replaced` has no vote: it may only repeat the damage of its source.
    """

    voters: int
    revision: int = 0
    own: str = ""
    is_replaced: bool = False
    others: Mapping[str, StoreDigest] = field(default_factory=dict)
    seconds: float = 0.0

    @property
    def differing(self) -> dict[str, str]:
        """The hostnames of the managers with another digest, by node ID."""
        return {n: a.hostname for n, a in self.others.items() if a.digest != self.own}

    @property
    def verdict(self) -> MajorityVote:
        if not self.differing:
            return (
                MajorityVote.SOUND
                if len(self.others) >= self.voters // 2
                else MajorityVote.UNKNOWN
            )
        votes = Counter(other.digest for other in self.others.values() if not other.is_replaced)
        votes[self.own] += not self.is_replaced
        digest, count = votes.most_common(1)[0]
        if count > self.voters // 2:
            return MajorityVote.SOUND if digest == self.own else MajorityVote.OUTVOTED
        return MajorityVote.UNDECIDED


class Copies:
    """Compares the copies. A voter that is down has no vote."""

    def __init__(self, kv: HashedKV, me: NodeID, ask: AskPeer, origin: Origin) -> None:
        self._kv = kv
        self._me = me
        self._ask = ask
        self._origin = origin

    async def compare(self, *, is_starting: bool = False) -> Comparison:
        """Compare at the current revision; `Unavailable` without a quorum.

        With `is_starting`, this returns as soon as a majority agrees with this copy.
        """
        revision = await current_revision(self._kv)
        inode = await asyncio.to_thread(self._origin.inode)
        found = await self._compare(revision, is_starting=is_starting)
        are_all_equal = len(found.others) + 1 == found.voters and not found.differing
        await asyncio.to_thread(
            self._origin.note_comparison, inode, are_all_equal=are_all_equal
        )
        return found

    async def _compare(self, revision: int, *, is_starting: bool) -> Comparison:
        voters = [member for member in await self._kv.member_list() if not member.is_learner]
        if len(voters) == 1 or all(member.name != self._me for member in voters):
            return Comparison(voters=len(voters), revision=revision)
        collect = partial(self._collect, voters, is_starting=is_starting)
        found = await collect(revision, of_content=False)
        is_settled = is_starting and found.verdict is MajorityVote.SOUND
        if found.own and (is_settled or not found.differing):
            return found
        found = await collect(await current_revision(self._kv), of_content=True)
        if not found.own:
            raise Unavailable("the store was compacted while the copies were compared")
        reached = await current_revision(self._kv)
        others = {
            # A copy that has lost writes stays behind, maybe even behind a compaction.
            node: msgspec.structs.replace(answer, digest=_NEWER)
            if answer.revision > reached
            else answer
            for node, answer in found.others.items()
        }
        return msgspec.structs.replace(
            found, others={n: a for n, a in others.items() if a.digest}
        )

    async def _collect(
        self, voters: Sequence[Member], revision: int, *, of_content: bool, is_starting: bool
    ) -> Comparison:
        began = monotonic()
        own = await digest_at(self._kv, revision, of_content=of_content)
        now, others = monotonic(), dict[str, StoreDigest]()
        is_replaced = of_content and await asyncio.to_thread(self._origin.is_replaced)
        found = Comparison(
            voters=len(voters),
            revision=revision,
            own=own,
            is_replaced=is_replaced,
            others=others,
            seconds=now - began,
        )
        me = next(member for member in voters if member.name == self._me)
        query = {
            "member": f"{me.id:x}",
            "revision": str(revision),
            "content": f"{of_content:d}",
        }
        target = build_target(HOST_STORE_DIGEST.path(), query=list(query.items()))
        deadline = now + ANSWER_SECONDS + 10 * found.seconds
        retry_until = now + STARTING_SECONDS * is_starting

        async def vote(member: Member) -> None:
            if answer := await self._answer_of(member, target, retry_until, deadline):
                others[member.name] = answer
            if is_starting and found.verdict is MajorityVote.SOUND:
                for task in tasks:
                    task.cancel()

        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(vote(m), name="digest") for m in voters if m is not me]
        return found

    async def _answer_of(
        self, member: Member, target: str, retry_until: float, deadline: float
    ) -> StoreDigest | None:
        while True:
            try:
                async with asyncio.timeout_at(deadline):
                    return await self._ask(member, target)
            except (ClusterError, OSError, msgspec.MsgspecError) as error:
                if not isinstance(error, Unavailable) or monotonic() >= retry_until:
                    _log.debug("no digest from a manager", node=member.name, reason=repr(error))
                    return None
            await asyncio.sleep(_RETRY_SECONDS)
