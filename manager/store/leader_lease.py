"""The lease of the leader key, whose length changes within an epoch.

Writing the key with another lease keeps its create revision, and so the epoch. etcd's only
voter takes a lease of a day, because nobody could take over. It marks the key
(`Candidate.is_alone`), and shortens the lease as soon as there is a second voter. If it hangs
instead, that voter removes the marked key (`manager.daemon.leader.ALONE_LIMIT`).
"""

import asyncio
from collections.abc import Callable
from typing import Protocol

import structlog

from manager.store import kv
from manager.store.keys import LEADER_KEY
from manager.store.lease import (
    SHORT_TTL,
    HeldLease,
    grant,
    lease_of_length,
    sleep_until_renewal,
)
from manager.store.mutation import attempt
from shoal.common.aio.stalls import Stalls
from shoal.model import errors

_log = structlog.get_logger(__name__)

ALONE_TTL = 24 * 3600
_LATE_SECONDS = 0.5
"""A renewal that ends this late is a stall of the leader or its store, not a lost packet."""


class Circumstances(Protocol):
    """What the election must know about the cluster. See `manager.daemon.overload`."""

    def is_sole_manager(self) -> bool:
        """Whether no other node is a manager, or is becoming one."""
        ...

    def leader_ttl(self) -> int:
        """Return the seconds of the lease for a leader that others could replace."""
        ...

    def note_loss(self, *, was_deposed: bool) -> None:
        """Note that this manager has lost the leadership against its will."""
        ...


class LeaderLease:
    """The lease of one campaign and its epoch. `value(is_alone)` is the leader key's value.

    Attributes:
        stalls: when this leader or its store was too slow to renew on time.
    """

    def __init__(
        self, store: kv.KV, circumstances: Circumstances, value: Callable[[bool], bytes]
    ) -> None:
        self._store = store
        self._circumstances = circumstances
        self._value = value
        self._ttl = SHORT_TTL
        # Two during a change, while the key may be attached to either.
        self._held: list[HeldLease] = []
        self.stalls = Stalls(_LATE_SECONDS)

    @property
    def valid(self) -> bool:
        """Whether the leader may still act."""
        return all(held.valid for held in self._held)

    async def grant(self) -> tuple[HeldLease, kv.Put]:
        """Create the first lease. Return it, and the write that attaches the leader key."""
        return await self._grant(await self._wanted_ttl(may_be_alone=False))

    async def keep(self, epoch: int) -> str:
        """Renew the lease and adjust its length until it is lost; return the reason."""
        reasons: asyncio.Queue[str] = asyncio.Queue()
        renewals: list[asyncio.Task[None]] = []

        async def renew(held: HeldLease) -> None:
            reasons.put_nowait(await held.keep(self.stalls))

        async def adjust() -> None:
            renewals.append(group.create_task(renew(self._held[0]), name="leader lease"))
            while True:
                held, put = await self._next_lease()
                renewals.append(group.create_task(renew(held), name="leader lease"))
                if not await self._attach(put, epoch):
                    reasons.put_nowait("the leader key is no longer ours")
                    return
                _log.info("leader's lease changed", epoch=epoch, seconds=self._ttl)
                renewals.pop(0).cancel()
                await self._held.pop(0).revoke()

        async with asyncio.TaskGroup() as group:
            adjusting = group.create_task(adjust(), name="leader lease length")
            reason = await reasons.get()
            for task in (adjusting, *renewals):
                task.cancel()
        return reason

    async def revoke(self) -> None:
        for held in self._held:
            await held.revoke()

    async def _next_lease(self) -> tuple[HeldLease, kv.Put]:
        """Wait until the lease should have another length, and create such a lease."""
        may_be_alone = True
        while True:
            await sleep_until_renewal()
            try:
                if (ttl := await self._wanted_ttl(may_be_alone=may_be_alone)) != self._ttl:
                    return await self._grant(ttl)
                may_be_alone = ttl == ALONE_TTL
            except errors.Unavailable as error:
                _log.debug("leader's lease not changed", reason=str(error))

    async def _wanted_ttl(self, *, may_be_alone: bool) -> int:
        """Ask for the members only if they may have changed, so that idling costs nothing."""
        is_sole = self._circumstances.is_sole_manager()
        if is_sole and self._ttl == ALONE_TTL:
            return ALONE_TTL
        if is_sole or may_be_alone:
            members = await self._store.member_list()
            if sum(not member.is_learner for member in members) == 1:
                return ALONE_TTL
        return self._circumstances.leader_ttl()

    async def _grant(self, ttl: int) -> tuple[HeldLease, kv.Put]:
        held = await grant(self._store, lease_of_length(ttl))
        self._held.append(held)
        self._ttl = ttl
        return held, kv.Put(LEADER_KEY, self._value(ttl == ALONE_TTL), held.id)

    async def _attach(self, put: kv.Put, epoch: int) -> bool:
        """Write the key until the outcome is known. Return whether the epoch goes on."""
        while True:
            try:
                fence = kv.CreateRevisionIs(LEADER_KEY, epoch)
                return (await attempt(self._store, (fence,), (put,))).succeeded
            except kv.LeaseNotFound:
                return False
            except errors.Unavailable as error:
                _log.info("leader's lease not changed yet", reason=str(error))
                await sleep_until_renewal()
