"""A manager's rounds: the leader tells of all problems, the others only of why nobody leads."""

import asyncio
import hashlib
from collections.abc import Awaitable, Callable, Iterable, Sequence
from datetime import timedelta
from functools import partial

import structlog

from manager.control.operations import Operations
from manager.monitoring.alerts import records
from manager.monitoring.alerts.local_copy import LocalCopy
from manager.monitoring.alerts.outbox import Deliver, Outbox
from manager.monitoring.alerts.rules import Tracker, settings_of
from manager.store.commit import OUTCOME_SECONDS, Commit
from manager.store.keys import LEADER_KEY
from manager.store.kv import KV
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.model.alerts import Alert, AlertChannel
from shoal.model.api.problems import Problem, ProblemKind
from shoal.model.changes import Group
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID

_log = structlog.get_logger(__name__)

ROUND_SECONDS = 3.0
_NAME_LENGTH = 12
_KEEP_FROM_LEADING = (ProblemKind.STORE_FILLING, ProblemKind.DISK_FILLING)


class Notifier:
    """Runs on every manager while there is a channel."""

    def __init__(
        self,
        operations: Operations,
        store: KV,
        problems: Callable[[], Awaitable[Sequence[Problem]]],
        deliver: Deliver,
        clock: Clock,
        copy: LocalCopy,
    ) -> None:
        self._copy = copy
        self._operations = operations
        self._memory = operations.memory
        self._store = store
        self._problems = problems
        self._clock = clock
        self._outbox = Outbox(self._memory, operations.me, deliver, clock)
        self._leaderless = Tracker(copy.known.told, partial(_common_name, self._memory))
        self._unfenced = Commit(store, self._memory, operations.ids)
        self._term: tuple[int, Tracker, Commit] | None = None

    async def run(self) -> None:
        """Return once there is no channel any more."""
        while self._memory.all_keyed(AlertChannel):
            await self._round()
            await asyncio.sleep(ROUND_SECONDS)

    async def _round(self) -> None:
        try:
            await self._operations.barrier.wait()
        except Unavailable:
            await self._tell_alone((ProblemKind.QUORUM_LOST,))
            return
        await self._tell_alone(_KEEP_FROM_LEADING if self._memory.leader is None else ())
        over = [one for one in self._leaderless.alerts.values() if one.resolved_at]
        unstored = [one for one in over if self._memory.find(one.id) is None]
        await self._write(self._unfenced, records.saving(self._memory, unstored))
        await self._retire(self._leaderless, self._unfenced)
        if self._memory.leader == self._operations.me:
            await self._lead()

    async def _tell_alone(self, kinds: tuple[ProblemKind, ...]) -> None:
        for alert in list(self._leaderless.alerts.values()):
            if alert.kind not in (*kinds, ProblemKind.QUORUM_LOST):
                del self._leaderless.alerts[alert.id]  # not resolved, but the leader's again
        found = await self._problems() if kinds else ()
        told = {one.cause for one in self._memory.all_keyed(Alert) if not one.resolved_at}
        self._observe(
            self._leaderless, (p for p in found if p.kind in kinds and p.id not in told)
        )
        await self._outbox.send(self._leaderless)
        await self._copy.update(self._memory, self._leaderless.alerts.values())

    async def _lead(self) -> None:
        epoch, ids = self._memory.epoch, self._operations.ids
        if self._term is None or self._term[0] != epoch:
            stored = self._memory.all_keyed(Alert)
            inherited = (one for one in stored if one.kind != ProblemKind.QUORUM_LOST)
            self._term = (
                epoch,
                Tracker(inherited, lambda _: ids.new()[:_NAME_LENGTH]),
                Commit(self._store, self._memory, ids, (LEADER_KEY, epoch)),
            )
        _, tracker, commit = self._term
        problems = await self._problems()
        if any(one.kind is ProblemKind.QUORUM_LOST for one in problems):
            return
        # Having two managers is a choice, not an incident.
        self._observe(
            tracker, (p for p in problems if p.kind is not ProblemKind.QUORUM_AT_RISK)
        )
        # Stored first, so that the next leader uses the same id. A store that takes no write
        # must not keep people from being told, though.
        await self._write(commit, records.saving(self._memory, tracker.alerts.values()))
        if self._memory.epoch != epoch:
            return
        await self._outbox.send(tracker)
        await self._write(commit, records.saving(self._memory, tracker.alerts.values()))
        await self._retire(tracker, commit)
        await self._outbox.beat()
        errors, now = self._outbox.errors, self._clock.now()
        await self._write(commit, records.tidying(self._memory, tracker.alerts, errors, now))

    def _observe(self, tracker: Tracker, problems: Iterable[Problem]) -> None:
        delay = timedelta(seconds=settings_of(self._memory).delay)
        tracker.observe(problems, self._clock.now(), delay)

    async def _retire(self, tracker: Tracker, commit: Commit) -> None:
        """Leave the alerts that are over to the store."""
        finished = tracker.finished(self._memory, self._clock.now())
        if await self._write(commit, records.saving(self._memory, finished)):
            for alert in finished:
                del tracker.alerts[alert.id]

    async def _write(self, commit: Commit, groups: Iterable[Group]) -> bool:
        """Return whether all is written; the next round makes up for what is not."""
        if not (wanted := list(groups)):
            return True
        try:
            async with asyncio.timeout(OUTCOME_SECONDS):
                outcome = await commit.commit(wanted)
                await self._memory.wait_for(outcome.revision)
        except (Unavailable, TimeoutError) as error:
            _log.info("alerts not stored yet", reason=str(error))
            return False
        return not outcome.conflicts


async def tell_without_store(
    copy: LocalCopy,
    me: NodeID,
    problems: Callable[[Memory], Awaitable[Sequence[Problem]]],
    deliver: Deliver,
    clock: Clock,
) -> None:
    """Tell of a lost quorum until cancelled; the `Notifier` after it tells of the end."""
    memory, since = copy.known.memory(), copy.known.waiting_since
    tracker = Tracker(copy.known.told, partial(_common_name, memory))
    outbox, delay = (
        Outbox(memory, me, deliver, clock),
        timedelta(seconds=settings_of(memory).delay),
    )
    while True:
        if found := await problems(memory):
            # The process gives up on its member after a while, and the delay may be longer.
            since = since or clock.now()
            if clock.now() - since >= delay:
                tracker.observe(found, since, timedelta())
                await outbox.send(tracker)
            await copy.update(memory, tracker.alerts.values(), since)
        await asyncio.sleep(ROUND_SECONDS)


def _common_name(memory: Memory, problem: Problem) -> str:
    """Return an id on which managers agree without a word: they knew the same leader."""
    cluster = memory.cluster()
    known = f"{cluster.id if cluster else ''} {memory.epoch} {problem.id}"
    while True:
        known = hashlib.sha256(known.encode()).hexdigest()[:_NAME_LENGTH]
        if memory.keyed(Alert, known) is None:
            return known
