"""Elects the leader among the managers: the holder of one key that is attached to a lease.

A former leader may not notice immediately that its lease has expired. So each leader write
compares the create revision of the leader key, its *epoch* (`Election.epoch`). This module
watches the key, campaigns for it, steps down in time, and can remove a leader that seems dead.
`manager.daemon.leader` runs it, does the leader's work, and checks that the leader still
responds.

An early takeover needs two transactions, one that deletes the key and one that creates it.
Overwriting the key would keep its create revision, so the old leader could still write; and
etcd rejects a delete and a put of one key in the same transaction. Between the two there is no
leader, and any manager may win.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable

import structlog
from msgspec import Struct, json
from msgspec.structs import replace

from manager.store import kv
from manager.store.growing_timeout import GrowingTimeout
from manager.store.keys import LEADER_KEY
from manager.store.leader_lease import Circumstances, LeaderLease
from shoal.common.aio.stalls import Stalls, awake_timeout
from shoal.common.clock import monotonic
from shoal.model import errors

_log = structlog.get_logger(__name__)

_RETRY_SECONDS = 0.2
"""The pause after a store error or after losing the leadership."""
_ATTEMPT_SECONDS = 0.5
"""For one read or takeover. If etcd loses its Raft leader, some requests take 6 to 7 s."""
_TAKEOVER_PAUSE, _LONGEST_TAKEOVER_PAUSE = 1.0, 30.0
"""The seconds of the pause after an early takeover; it doubles each time."""
_STABLE_SECONDS = 60.0
"""That pause is reset once a leader has lasted this long."""


class Candidate(Struct, frozen=True):
    """The leader key's value: a manager's node ID and gRPC address.

    `is_alone`: the leader has the long lease of etcd's only voter.
    """

    id: str
    address: str
    is_alone: bool = False


class Leader(Struct, frozen=True):
    """The leading manager, and its epoch: the create revision of the leader key."""

    candidate: Candidate
    epoch: int


def leader_of(key: kv.KeyValue) -> Leader:
    """Return the leader that the leader key names."""
    return Leader(json.decode(key.value, type=Candidate), key.create_revision)


class Election:
    """One manager's part in the election.

    `run(lead)` follows the leader key and campaigns when nobody holds it. While this manager
    leads, it runs `lead(epoch)`, normally a TaskGroup with all the leader's loops. `lead` is
    cancelled when the leadership is lost, or shortly before the lease may end because it cannot
    be renewed (`leader_lease`). Its clean-up must not wait for the store.

    If `lead` returns, the manager gives up the leadership and campaigns again later. If it
    raises, the manager gives it up and `run` raises the error in the ExceptionGroups of its
    task groups. If `run` is cancelled, it gives the leadership up too, so that another manager
    can lead at once.
    """

    def __init__(
        self, store: kv.KV, me: Candidate, rng: random.Random, circumstances: Circumstances
    ) -> None:
        self._circumstances = circumstances
        self._store = store
        self._me = me
        self._rng = rng
        self._reads = GrowingTimeout(_ATTEMPT_SECONDS)
        self._leader: Leader | None = None
        self._known_revision = 0
        self._leader_changed = asyncio.Condition()
        self._held: LeaderLease | None = None
        self._epoch = 0
        self._leader_since = 0.0
        self._takeovers = 0
        self._no_takeover_before = 0.0

    @property
    def epoch(self) -> int:
        """The epoch while this manager may act as leader, otherwise 0."""
        return self._epoch if self._held is not None and self._held.valid else 0

    @property
    def stalls(self) -> Stalls | None:
        """The stalls of this manager or its store in its current epoch, if it has one."""
        return self._held.stalls if self._held is not None else None

    def leader(self) -> Leader | None:
        """Return the last known leader, which may be stale."""
        return self._leader

    async def changed(self, known: Leader | None) -> Leader | None:
        """Wait until the leader differs from `known`. Return the new one, or None."""
        async with self._leader_changed:
            await self._leader_changed.wait_for(lambda: self._leader != known)
            return self._leader

    async def run(self, lead: Callable[[int], Awaitable[None]]) -> None:
        """Follow, campaign and lead until cancelled, as the class describes."""
        async with asyncio.TaskGroup() as group:
            follow = group.create_task(self._follow(), name="election follow")
            try:
                while True:
                    try:
                        await self._wait_until_vacant()
                        await self._campaign(lead)
                    except errors.Unavailable as error:
                        _log.info("campaign failed", error=str(error))
                    await self._pause()
            finally:
                follow.cancel()

    # -- following the leader key

    async def _follow(self) -> None:
        while True:
            try:
                revision = await self._read_leader()
                await self._watch_from(revision + 1)
            except kv.Compacted:
                continue
            except (TimeoutError, errors.Unavailable) as error:
                _log.info("cannot follow the leader key", error=str(error))
                await self._pause()

    async def _read_leader(self) -> int:
        async with self._reads.attempt():
            found = await self._store.range(LEADER_KEY)
        await self._set_leader(found.kvs[0] if found.kvs else None, found.revision)
        return found.revision

    async def _watch_from(self, revision: int) -> None:
        async with self._store.watch(LEADER_KEY, start_revision=revision) as watch:
            async for response in watch:
                for event in response.events:
                    await self._set_leader(
                        None if event.deleted else event.kv, event.kv.mod_revision
                    )

    async def _set_leader(self, found: kv.KeyValue | None, revision: int) -> None:
        """Record the leader as of a revision; ignore older revisions."""
        async with self._leader_changed:
            if revision < self._known_revision:
                return
            self._known_revision = revision
            leader = None
            if found is not None:
                leader = leader_of(found)
            if leader != self._leader:
                self._leader = leader
                self._leader_since = monotonic()
            self._leader_changed.notify_all()

    async def _wait_until_vacant(self) -> None:
        """Wait until the leader key is free, deleting it if it names this manager.

        A key with this manager's name is stale: it is left from an earlier process, or from an
        earlier epoch whose lease could not be revoked.
        """
        async with self._leader_changed:
            await self._leader_changed.wait_for(
                lambda: (
                    self._known_revision > 0
                    and (self._leader is None or self._leader.candidate.id == self._me.id)
                )
            )
            leader = self._leader
        if leader is not None:
            await self._remove(leader.epoch)

    # -- campaigning and leading

    async def _campaign(self, lead: Callable[[int], Awaitable[None]]) -> None:
        held = LeaderLease(
            self._store,
            self._circumstances,
            lambda is_alone: json.encode(replace(self._me, is_alone=is_alone)),
        )
        try:
            epoch = await self._acquire(held)
            if epoch and held.valid:
                await self._lead(lead, held, epoch)
        finally:
            self._epoch, self._held = 0, None
            await held.revoke()

    async def _acquire(self, lease: LeaderLease) -> int:
        """Create the leader key. Return the epoch, or 0 if another manager was faster."""
        held, put = await lease.grant()
        try:
            async with asyncio.timeout_at(held.until):
                try:
                    await self._store.txn((kv.CreateRevisionIs(LEADER_KEY, 0),), (put,))
                except kv.OutcomeUnknown:
                    _log.info("outcome of the campaign unknown, reading it back")
                found = await self._store.range(LEADER_KEY)
        except TimeoutError as error:
            raise errors.Unavailable("the store did not answer a campaign in time") from error
        holder = found.kvs[0] if found.kvs else None
        await self._set_leader(holder, found.revision)
        if holder is None or holder.lease != held.id:
            return 0
        return holder.create_revision

    async def _lead(
        self, lead: Callable[[int], Awaitable[None]], held: LeaderLease, epoch: int
    ) -> None:
        self._epoch, self._held = epoch, held
        _log.info("leading", epoch=epoch)
        async with asyncio.TaskGroup() as group:
            acting = group.create_task(_as_coroutine(lead(epoch)), name="lead")
            keeping = group.create_task(held.keep(epoch), name="leader lease")
            replaced = group.create_task(self._wait_until_replaced(epoch), name="leader key")
            try:
                await asyncio.wait(
                    (acting, keeping, replaced), return_when=asyncio.FIRST_COMPLETED
                )
            finally:
                # `fence` must refuse before any part of `lead` runs again.
                self._epoch = 0
                for task in (acting, keeping, replaced):
                    task.cancel()
        ended = (task for task in (keeping, replaced) if not task.cancelled())
        reason = next((task.result() for task in ended), "the leader's work ended")
        _log.info("no longer leading", epoch=epoch, reason=reason)
        if acting.cancelled():
            self._circumstances.note_loss(was_deposed=held.valid)

    async def _wait_until_replaced(self, epoch: int) -> str:
        async with self._leader_changed:
            await self._leader_changed.wait_for(
                lambda: (
                    self._known_revision >= epoch
                    and (self._leader is None or self._leader.epoch != epoch)
                )
            )
        return "the leader key is no longer ours"

    async def _pause(self) -> None:
        await asyncio.sleep(_RETRY_SECONDS * self._rng.uniform(0.5, 1.5))

    # -- early takeover

    async def take_over(self, observed: int) -> bool:
        """Delete the leader key of a leader that seems dead, if its epoch is still `observed`.

        Returns whether the key was deleted; then this or another manager campaigns as usual.
        Returns False if the leader has changed, or if it is too soon after earlier takeovers,
        which suggests that this manager's own connection is at fault. Raises `Unavailable`
        (also `OutcomeUnknown`); it is safe to call again.
        """
        now = monotonic()
        if not observed or self.epoch or now < self._no_takeover_before:
            return False
        if self._leader is not None and now - self._leader_since > _STABLE_SECONDS:
            self._takeovers = 0
        # Without a Raft leader this raises `Unavailable`. That must not count as a takeover, or
        # the pause would last longer than etcd's own election.
        removed = await self._remove(observed)
        pause = _TAKEOVER_PAUSE * 2**self._takeovers * self._rng.uniform(0.5, 1.5)
        self._no_takeover_before = now + min(pause, _LONGEST_TAKEOVER_PAUSE)
        self._takeovers += 1
        return removed

    async def _remove(self, observed: int) -> bool:
        """Delete the leader key if it has that epoch. Return whether it was deleted."""
        try:
            async with awake_timeout(_ATTEMPT_SECONDS):
                result = await self._store.txn(
                    (kv.CreateRevisionIs(LEADER_KEY, observed),), (kv.DeleteRange(LEADER_KEY),)
                )
        except TimeoutError as error:
            raise kv.OutcomeUnknown("the store did not answer a removal in time") from error
        if result.succeeded:
            await self._set_leader(None, result.revision)
        return result.succeeded


async def _as_coroutine(work: Awaitable[None]) -> None:
    """Turn an awaitable into a coroutine, as a TaskGroup needs it."""
    await work
