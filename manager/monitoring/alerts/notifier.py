"""The controllers that send alerts.

The leader reports all problems. Every manager reports those that leave the cluster without a
leader, even while it is starting and cannot read the store.
"""

import asyncio
import hashlib
from collections.abc import Awaitable, Callable, Iterable, Sequence
from datetime import timedelta
from functools import partial

import structlog

from manager.cluster_objects.operations import ClusterOperations
from manager.monitoring.alerts import records, summaries
from manager.monitoring.alerts.local_copy import LocalCopy
from manager.monitoring.alerts.outbox import Deliver, Outbox
from manager.monitoring.alerts.rules import Tracker, settings_of, unknown_causes
from manager.orchestration.controller_runner import Context
from manager.store.commit import OUTCOME_SECONDS
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.model.api.problems import NO_QUORUM, NO_WRITES, TWO_MANAGERS, Problem, ProblemKind
from shoal.model.changes import Group
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from shoal.model.problems.alerts import Alert, AlertChannel

_log = structlog.get_logger(__name__)

ROUND_SECONDS = 3.0
_NAME_LENGTH = 12
_PREVENT_LEADERSHIP = (ProblemKind.STORE_FILLING, ProblemKind.DISK_FILLING)

Problems = Callable[[], Awaitable[Sequence[Problem]]]


class _Notifier:
    """Base of the alert controllers, which run every few seconds while a channel exists."""

    def __init__(
        self,
        operations: ClusterOperations,
        context: Context,
        problems: Problems,
        deliver: Deliver,
        clock: Clock,
    ) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._context = context
        self._problems = problems
        self._clock = clock
        self._outbox = Outbox(self._memory, operations.me, deliver, clock)
        self._tracker: Tracker | None = None

    async def _has_quorum(self) -> bool:
        try:
            await self._operations.barrier.wait()
        except Unavailable:
            return False
        return True

    def _observe(self, tracker: Tracker, problems: Sequence[Problem]) -> None:
        delay = timedelta(seconds=settings_of(self._memory).delay)
        unknown = unknown_causes(self._memory, problems)
        tracker.observe(problems, self._clock.now(), delay, unknown)

    async def _retire(self, tracker: Tracker) -> None:
        """Stop tracking finished alerts once they are stored."""
        finished = tracker.finished(self._memory, self._clock.now())
        if await self._write(records.saving(self._memory, finished)):
            for alert in finished:
                del tracker.alerts[alert.id]

    async def _write(self, groups: Iterable[Group]) -> bool:
        """Commit the changes; return False if some must be retried next round."""
        if not (wanted := list(groups)):
            return True
        try:
            async with asyncio.timeout(OUTCOME_SECONDS):
                outcome = await self._context.commit.write(wanted)
        except (Unavailable, TimeoutError) as error:
            _log.info("alerts not stored yet", reason=str(error))
            return False
        return not outcome.conflicts


class LeaderAlerts(_Notifier):
    """Sends alerts for all problems, and the heartbeats."""

    async def reconcile(self) -> float | None:
        if not self._memory.all_keyed(AlertChannel):
            self._tracker = None
            return None
        if await self._has_quorum():
            self._tracker = self._tracker or self._inherit_alerts()
            await self._round(self._tracker)
        return ROUND_SECONDS

    def _inherit_alerts(self) -> Tracker:
        stored = self._memory.all_keyed(Alert)
        inherited = (alert for alert in stored if alert.cause != NO_QUORUM)
        timers = records.recent_timers(self._memory, self._clock.now())
        return Tracker(inherited, lambda _: self._operations.ids.new()[:_NAME_LENGTH], timers)

    async def _round(self, tracker: Tracker) -> None:
        problems = await self._problems()
        if any(problem.id == NO_QUORUM for problem in problems):
            return
        # Having two managers is a choice, not an incident.
        self._observe(tracker, [p for p in problems if p.id != TWO_MANAGERS])
        # Stored first, so that the next leader uses the same id. If the store refuses the
        # write, the alerts are sent anyway.
        timers = records.saving_timers(self._memory, tracker, self._clock.now())
        await self._write((*records.saving(self._memory, tracker.alerts.values()), *timers))
        if not self._context.is_active():
            return
        await self._outbox.send(tracker)
        await self._write(records.saving(self._memory, tracker.alerts.values()))
        await self._retire(tracker)
        await self._send_summary()
        await self._outbox.beat(self._operations.probe_write)
        errors, now = self._outbox.errors, self._clock.now()
        if await self._write(records.tidying(self._memory, tracker.alerts, errors, now)):
            errors.clear()  # a successful test message may now clear the stored error

    async def _send_summary(self) -> None:
        due = summaries.due_summary(self._memory, self._operations.me, self._clock.now())
        if due is not None and self._context.is_active():
            summary, channels = due
            reached = await self._outbox.announce(summary, channels)
            await self._write(summaries.saving_deliveries(self._memory, summary, reached))


class LeaderlessAlerts(_Notifier):
    """Sends alerts for a lost quorum, and for what keeps the cluster from electing a leader."""

    async def reconcile(self, copy: LocalCopy) -> float | None:
        if not self._memory.all_keyed(AlertChannel):
            self._tracker = None
            await copy.remove()
            return None
        tracker = self._tracker = self._tracker or _tracker_from(copy, self._memory)
        kinds: tuple[ProblemKind, ...] = (ProblemKind.QUORUM_LOST,)
        if has_quorum := await self._has_quorum():
            kinds = _PREVENT_LEADERSHIP if self._memory.leader is None else ()
        await self._send(tracker, kinds)
        await copy.update(self._memory, tracker.alerts.values())
        if has_quorum:
            resolved = (alert for alert in tracker.alerts.values() if alert.resolved_at)
            unstored = [alert for alert in resolved if self._memory.find(alert.id) is None]
            await self._write(records.saving(self._memory, unstored))
            await self._retire(tracker)
        return ROUND_SECONDS

    async def _send(self, tracker: Tracker, kinds: tuple[ProblemKind, ...]) -> None:
        for alert in list(tracker.alerts.values()):
            if alert.kind not in (*kinds, ProblemKind.QUORUM_LOST):
                del tracker.alerts[alert.id]  # not resolved: the leader takes it over
        found = await self._problems() if kinds else ()
        firing = {
            alert.cause for alert in self._memory.all_keyed(Alert) if not alert.resolved_at
        }
        own = (p for p in found if p.kind in kinds or p.id == NO_WRITES)
        self._observe(tracker, [p for p in own if p.id not in firing])
        await self._outbox.send(tracker)


class StartupAlerts:
    """Alerts on a lost quorum during startup; `LeaderlessAlerts` later resolves it."""

    def __init__(
        self,
        copy: LocalCopy,
        me: NodeID,
        problems: Callable[[Memory], Awaitable[Sequence[Problem]]],
        deliver: Deliver,
        clock: Clock,
    ) -> None:
        self._copy = copy
        self._problems = problems
        self._clock = clock
        self._memory, self._since = copy.known.memory(), copy.known.waiting_since
        self._tracker = _tracker_from(copy, self._memory)
        self._outbox = Outbox(self._memory, me, deliver, clock)

    async def reconcile(self) -> float | None:
        memory, tracker = self._memory, self._tracker
        if not memory.all_keyed(AlertChannel):
            return None
        if found := await self._problems(memory):
            # Saved in the copy: the process may restart before the delay has passed.
            since = self._since = self._since or self._clock.now()
            if abs(self._clock.now() - since) >= timedelta(seconds=settings_of(memory).delay):
                tracker.observe(found, since, timedelta())
                await self._outbox.send(tracker)
            await self._copy.update(memory, tracker.alerts.values(), since)
        return ROUND_SECONDS


def _tracker_from(copy: LocalCopy, memory: Memory) -> Tracker:
    return Tracker(copy.known.told, partial(_common_name, memory))


def _common_name(memory: Memory, problem: Problem) -> str:
    """Derive an alert id from the last epoch, so that all managers pick the same."""
    cluster = memory.cluster()
    known = f"{cluster.id if cluster else ''} {memory.epoch} {problem.id}"
    while True:
        known = hashlib.sha256(known.encode()).hexdigest()[:_NAME_LENGTH]
        if memory.keyed(Alert, known) is None:
            return known
