"""Leadership: takes part in the election, and runs what only the leader does.

Every write of a leader is fenced by the epoch in which it was elected, so one that has been
replaced without knowing it can write nothing. A manager takes over early if the leader's host
does not answer: it checks the leader's gRPC port over a connection of its own.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Mapping
from functools import partial

import structlog

from manager.membership.leader_failover import LeaderFailover
from manager.membership.port_probe import Probe
from manager.orchestration.control_loop.loop import ControlLoop
from manager.store.commit import Commit
from manager.store.election import Candidate, Election, Leader
from manager.store.keys import LEADER_KEY
from manager.store.kv import KV
from manager.store.memory import Memory
from shoal.common.aio.background_loops import LoopSupervisor, RestartPolicy, in_own_task
from shoal.model.errors import Unavailable
from shoal.model.ids import IdSource

_log = structlog.get_logger(__name__)

CONTROL_LOOP_RESTARTS = RestartPolicy(give_up_after=5)
"""A leader whose control loop keeps failing resigns: another manager may do better. Every other
duty is restarted without limit."""
PROBE_SECONDS = 0.25
PROBE_LIMIT = 0.7
"""A leader is replaced after this many seconds without an answer, and `MISSED_PROBES`."""
MISSED_PROBES = 2
RETRY_SECONDS = 0.1


class LeaderDuties:
    """What a manager does while it is the leader.

    Args:
        kv: the store.
        memory: the cluster.
        ids: makes ids.
        control: makes the control loop of one epoch.
        leader_failover: finds out which sessions were lost with the previous leader.
        duties: other coroutines to keep running, by name; each gets its own commit.
        supervisor: restarts what fails.
    """

    def __init__(
        self,
        kv: KV,
        memory: Memory,
        ids: IdSource,
        control: Callable[[Commit], ControlLoop],
        leader_failover: LeaderFailover,
        duties: Mapping[str, Callable[[Commit], Awaitable[None]]],
        supervisor: LoopSupervisor,
    ) -> None:
        self._kv = kv
        self._memory = memory
        self._ids = ids
        self._control = control
        self._leader_failover = leader_failover
        self._duties = duties
        self._supervisor = supervisor

    async def run(self, epoch: int, silence: float) -> None:
        """Run everything that the leader does in this epoch, until cancelled.

        The previous leader has not answered for `silence` seconds.
        """
        await self._memory.wait_for(epoch)
        await self._leader_failover.reset_grace(self._commit(epoch))
        loop = self._control(self._commit(epoch))
        async with asyncio.TaskGroup() as group:
            keep = self._supervisor.keep_running
            failover = partial(self._fail_over, epoch, silence)
            group.create_task(keep("leader failover", failover), name="leader failover")
            control = keep("control loop", loop.run, CONTROL_LOOP_RESTARTS)
            group.create_task(control, name="control loop")
            for name, duty in self._duties.items():
                work = partial(duty, self._commit(epoch))
                group.create_task(keep(name, work), name=name)

    async def _fail_over(self, epoch: int, silence: float) -> None:
        """Run the failover once, then wait to be cancelled like the other duties."""
        await self._leader_failover.run(self._commit(epoch), silence)
        await asyncio.Event().wait()

    def _commit(self, epoch: int) -> Commit:
        """Return a commit for one writer in that epoch."""
        return Commit(self._kv, self._memory, self._ids, (LEADER_KEY, epoch))


class Leadership:
    """This manager's part in the election of the leader.

    Args:
        kv: the store.
        me: this manager as a candidate.
        lead: runs what the leader does, given the epoch and for how many seconds the previous
            leader has not answered; cancelled when the epoch ends.
        answers: whether the manager at an address can be reached.
        rng: spreads delays.
    """

    def __init__(
        self,
        kv: KV,
        me: Candidate,
        lead: Callable[[int, float], Awaitable[None]],
        answers: Probe,
        rng: random.Random,
    ) -> None:
        self._me = me
        self._lead = lead
        self._answers = answers
        self._last_answer: float | None = None
        self.election = Election(kv, me, rng)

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
        now = asyncio.get_running_loop().time()
        # None if no other manager has led since this one did.
        last_answer, self._last_answer = self._last_answer, None
        await self._lead(epoch, now - last_answer if last_answer is not None else 0.0)

    async def _watch_leader(self) -> None:
        """Take over from a leader whose host does not answer, well before its lease ends."""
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
        """Try to take over until it works, or the leader changes or answers again.

        The store may have lost its own leader with that host, and then refuses writes for a
        while. A request that it got meanwhile may never be answered.
        """
        while self.election.leader() == leader:
            try:
                return await self.election.take_over(leader.epoch)
            except Unavailable as error:
                _log.info("cannot take over yet", reason=str(error))
            await asyncio.sleep(RETRY_SECONDS)
            if await self._answers(leader.candidate.address):
                return False
        return False

    async def _until_lost(self, leader: Leader) -> None:
        """Return when the leader changes, or has not answered for `PROBE_LIMIT` seconds.

        Time alone is not enough: this process may have been stalled itself.
        """
        loop = asyncio.get_running_loop()
        self._last_answer = answered = loop.time()
        missed = 0
        while self.election.leader() == leader:
            began = loop.time()
            if await self._probe(leader, PROBE_SECONDS if missed else None):
                self._last_answer = answered = loop.time()
                missed = 0
            else:
                missed += 1
            if missed >= MISSED_PROBES and loop.time() - answered >= PROBE_LIMIT:
                return
            await asyncio.sleep(began + PROBE_SECONDS - loop.time())

    async def _probe(self, leader: Leader, seconds: float | None) -> bool:
        """Whether the leader answers, within `seconds` or the probe's own time limit."""
        try:
            async with asyncio.timeout(seconds):
                return await self._answers(leader.candidate.address)
        except TimeoutError:
            return False
