"""Runs the leader election; `manager.daemon.wiring` defines what the leader runs.

Every write is fenced by the leader's epoch, so a deposed leader cannot write. A manager takes
over early if the leader does not respond: it probes the leader's gRPC port over a separate
connection.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import Protocol

import structlog

from manager.nodes.membership.port_probe import TIMEOUT_SECONDS, TimedProbe
from manager.store.election import Candidate, Election, Leader
from manager.store.kv import KV
from manager.store.leader_lease import Circumstances
from shoal.common.aio.background_loops import in_own_task
from shoal.common.aio.stalls import awake_time, stalled_since
from shoal.common.clock import monotonic
from shoal.model.errors import Unavailable

_log = structlog.get_logger(__name__)

PROBE_SECONDS = 0.25
PROBE_LIMIT = 0.7
"""Seconds of silence after which a leader is replaced, if it also missed `MISSED_PROBES`."""
MISSED_PROBES = 2
MAX_ROUND_TRIP = 0.5
"""Each probe also waits for as long as the last answered one took, up to this many seconds."""
RETRY_SECONDS = 0.1
ALONE_LIMIT = 10.0
"""Seconds in which a leader that was etcd's only voter must shorten its lease."""


class Patience(Circumstances, Protocol):
    """How long managers wait for each other. Implemented by `manager.daemon.overload`."""

    def probe_limit(self) -> float:
        """Return `PROBE_LIMIT`, or more after running leaders were taken for dead."""
        ...


class Leadership:
    """This manager's part in the election of the leader.

    Args:
        kv: the store.
        me: this manager as a candidate.
        lead: runs the leader's work, given the epoch and the seconds since the previous leader
            last responded; cancelled when the epoch ends.
        answers: whether the manager at an address can be reached.
        rng: adds jitter to delays.
    """

    def __init__(
        self,
        kv: KV,
        me: Candidate,
        lead: Callable[[int, float], Awaitable[None]],
        answers: TimedProbe,
        rng: random.Random,
        patience: Patience,
    ) -> None:
        self._patience = patience
        self._me = me
        self._lead = lead
        self._answers = answers
        self._last_answer: float | None = None
        self._round_trip = MAX_ROUND_TRIP
        self.election = Election(kv, me, rng, patience)

    async def run(self) -> None:
        """Stand for election, lead if elected, otherwise watch the leader; until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._campaign(), name="election")
            group.create_task(self._watch_leader(), name="leader probe")

    async def _campaign(self) -> None:
        while True:
            try:
                await in_own_task(lambda: self.election.run(self._lead_epoch))
            except* Unavailable as group:
                _log.warning("leadership lost", reason=str(group.exceptions[0]))

    async def _lead_epoch(self, epoch: int) -> None:
        now = monotonic()
        # None if no other manager has led since this one did.
        last_answer, self._last_answer = self._last_answer, None
        await self._lead(epoch, now - last_answer if last_answer is not None else 0.0)

    async def _watch_leader(self) -> None:
        """Take over from an unresponsive leader, well before its lease expires."""
        leader = self.election.leader()
        while True:
            if leader is None or leader.candidate.id == self._me.id:
                leader = await self.election.changed(leader)
                continue
            await self._until_lost(leader)
            if await self._take_over(leader):
                _log.warning("took over from a leader that does not answer", leader=leader)
            leader = self.election.leader()

    async def _take_over(self, leader: Leader) -> bool:
        """Retry the takeover until it succeeds, or the leader changes or responds.

        The store may have lost its own leader with that node, and then rejects writes for a
        while. A request sent meanwhile may never get a response.
        """
        while self.election.leader() == leader:
            try:
                return await self.election.take_over(leader.epoch)
            except Unavailable as error:
                _log.info("cannot take over yet", reason=str(error))
            await asyncio.sleep(RETRY_SECONDS)
            if await self._probe(leader, TIMEOUT_SECONDS):
                return False
        return False

    async def _until_lost(self, leader: Leader) -> None:
        """Return when the leader changes, is silent, or hangs with the lease of the only voter.

        Probes must have been missed too, since this process may itself have been stalled.
        """
        seen_at = awake_time()
        self._last_answer = answered = monotonic()
        self._round_trip = MAX_ROUND_TRIP
        missed = 0
        while self.election.leader() == leader:
            began = monotonic()
            if await self._probe(leader, PROBE_SECONDS if missed else TIMEOUT_SECONDS):
                self._last_answer = answered = monotonic()
                self._round_trip = min(answered - began, MAX_ROUND_TRIP)
                missed = 0
            else:
                missed += 1
            silence = monotonic() - answered - stalled_since(answered)
            if missed >= MISSED_PROBES and silence >= self._patience.probe_limit():
                return
            if leader.candidate.is_alone and awake_time() - seen_at >= ALONE_LIMIT:
                return
            await asyncio.sleep(began + PROBE_SECONDS - monotonic())

    async def _probe(self, leader: Leader, seconds: float) -> bool:
        """Whether the leader answers a SYN that is sent within `seconds`."""
        return await self._answers(leader.candidate.address, seconds=seconds + self._round_trip)
