"""Runs one copy of a volume: saves its record, observes, decides, and takes the steps.

Short steps are taken in the loop. Whatever may stall or take long is a job beside it, so
nothing delays a drop or a fence.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

import structlog
from msgspec.structs import replace

from agent.replication import lifecycle, primary
from agent.replication.copy import Copy
from agent.replication.data_path import DataPathError
from agent.replication.decider import (
    PRIMARY_JOBS,
    SYNC_JOBS,
    WORK_JOBS,
    CopyPlan,
    CopyStep,
    Facts,
    Job,
)
from agent.replication.failures import Failures
from agent.replication.faults import Faults
from agent.replication.growth import grow
from agent.replication.jobs import Jobs
from agent.replication.link_watch import LinkWatch
from agent.replication.process_watch import ProcessWatch
from agent.replication.reporting import describe, describe_history
from shoal.common.aio.background_loops import outcome_of
from shoal.common.aio.waiting import wait_for_event
from shoal.model.errors import (
    ClusterError,
    Conflict,
    FailedPrecondition,
    ResourceExhausted,
    Unavailable,
)
from shoal.model.replication.history import AssignedHistory, CopyHistory
from shoal.model.replication.records import Discard, VolumeRecord
from shoal.model.replication.reports import CopyReport

_log = structlog.get_logger(__name__)

TICK_SECONDS = 1.0
"""Between a primary's looks at its file system's usage."""
SECONDARY_TICK_SECONDS = 10.0
CHECKPOINT_SECONDS = 10.0
RESUME_SECONDS = 7.0
"""How long a cleanly stopped primary waits for the other copy before it asks for a drop."""

_SAVE = "save the volume's record"
_OBSERVE = "inspect the volume"


class Replicator:
    """Follows one volume's record. `report` and `history` are for the managers."""

    def __init__(self, copy: Copy, *, is_saved: bool) -> None:
        self.copy = copy
        self.report = CopyReport(record=copy.record)
        self.history = CopyHistory(uid=copy.uid, generation=copy.saved.generation)
        self._is_saved = self._has_just_started = is_saved
        self._chosen_epoch = copy.saved.chosen_epoch
        self._record, self._address = copy.record, copy.saved.secondary_address
        self._discard = copy.saved.discard
        self._group = asyncio.TaskGroup()
        self._jobs = Jobs(copy, self._group)
        self._failures, self._faults = Failures(), Faults()
        self._watch, self._processes = LinkWatch(copy), ProcessWatch(copy)
        self._had_engine = True  # the previous agent may have had one
        self._is_refused = False
        self._abort_reason = ""
        self._decided = asyncio.Event()

    async def restore(self) -> None:
        """Make the first report tell whether the image of a saved copy still exists."""
        if isinstance(seen := await outcome_of(self.copy.observe), Exception):
            self._note_failure(_OBSERVE, seen)
        is_complete = self.copy.saved.is_complete and self.copy.observed.reserved > 0
        self.report = replace(self.report, is_complete=is_complete)

    def assign(self, record: VolumeRecord, address: str, history: AssignedHistory) -> None:
        """Take a record from the managers, and the IP address of its secondary."""
        if record.epoch >= self._record.epoch and self._discard is None:
            self._record, self._address = record, address
            if record.primary == self.copy.node.id:
                self._chosen_epoch = max(self._chosen_epoch, history.chosen_epoch)
                self.copy.missed = max(self.copy.missed, history.missed or self.copy.missed)
            self.copy.woken.set()

    def discard(self, order: Discard) -> bool:
        """Take an order to delete the copy; return False if it is out of date."""
        if self._discard is None and order.applies_to(self._record):
            self._discard = order
            self.copy.woken.set()
        return self._discard is not None

    def retry(self) -> None:
        """Try failed steps again at once."""
        if self.copy.observed.link is None:  # its call may have been lost with the other node
            self._jobs.cancel(Job.CATCH_UP)
        self._failures.reset()
        self.copy.woken.set()

    async def wait_until(self, condition: Callable[[Facts], bool]) -> None:
        """Wait for a decision after which the condition holds, or for the copy's deletion."""
        self.copy.woken.set()
        while not self.copy.is_deleted:
            await self._decided.wait()
            if condition(self._facts()):
                return

    async def make_room(self, size: int, files: int) -> None:
        """Grow the volume until more bytes and files fit, and wait until it is open again."""
        await self.wait_until(lambda facts: not facts.is_busy(WORK_JOBS))
        async with self.copy.lock:
            if self._facts().is_busy(WORK_JOBS) or not self.copy.is_open:
                raise Unavailable(f"volume {self.copy.name} is not ready: try again")
            job = self._jobs.start(Job.GROW, lambda copy: grow(copy, size, files))
        await asyncio.wait([job])
        error = Unavailable("it was stopped") if job.cancelled() else job.result()
        if error is not None:
            kind = Unavailable if isinstance(error, Unavailable) else ResourceExhausted
            raise kind(f"volume {self.copy.name} cannot grow: {error}") from error
        await self.wait_until(lambda f: f.is_open or bool(self.copy.env.decide(f).closed))

    async def run(self) -> None:
        """Run until the copy is deleted. Cancelling leaves its processes and its mount."""
        self._group = asyncio.TaskGroup()  # that of a failed run cannot be entered again
        self._jobs = Jobs(self.copy, self._group)
        self._processes.stop()
        self._watch.stop()
        async with self._group:
            while not self.copy.is_deleted:
                self.copy.woken.clear()
                async with self.copy.lock:
                    seconds = await self._turn()
                self._decided.set()
                self._decided = asyncio.Event()
                await wait_for_event(self.copy.woken, seconds)
            self._processes.stop()
            self._watch.stop()
        self._decided.set()

    # -- one turn

    async def _turn(self) -> float:
        """Decide once, and act; return the seconds until the next turn is due."""
        for job, outcome in self._jobs.collect():
            self._note_outcome(job, outcome)
        self._note_outcome(_SAVE, failure := await outcome_of(self._save_orders))
        self._note_outcome(_OBSERVE, blind := await outcome_of(self._observe))
        if blind is not None or not self._is_saved:
            self._publish(replace(self.report, error=self._failures.text), self.history)
            return TICK_SECONDS
        facts = self._facts()
        plan = self.copy.env.decide(facts)
        wanted = [step for step in (plan.step, *plan.jobs) if step is not None]
        if plan.step is None and not facts.jobs:
            self._failures.keep_only([_SAVE, *wanted])
        error = self._failures.text or self._faults.text
        if plan.closed:
            self.copy.close(error if error and facts.is_primary else plan.closed)
        self._publish(
            describe(facts, plan, self.report, self.copy.progress, error),
            describe_history(facts, is_other_served=self.copy.is_other_served),
        )
        tick = TICK_SECONDS if facts.is_primary or failure else SECONDARY_TICK_SECONDS
        return min([tick, *await self._carry_out(plan, facts)])

    async def _carry_out(self, plan: CopyPlan, facts: Facts) -> list[float]:
        """Take the step and start the jobs; return the seconds for which any must wait."""
        if plan.step is not None:
            if not self._failures.wait(plan.step):
                self._note_outcome(plan.step, await outcome_of(self._step(plan.step, facts)))
            return [self._failures.wait(plan.step)]
        waits = []
        for job in plan.jobs:
            if wait := self._failures.wait(job):
                waits.append(wait)
            else:
                _ = self._jobs.start(job)
        return waits

    async def _save_orders(self) -> None:
        if not self._is_saved:
            await lifecycle.save_first_record(self.copy)
            self._is_saved = True
        saved = self.copy.saved
        orders = (self._record, self._address, self._discard, self._chosen_epoch)
        record, address, discard, chosen = orders
        if orders == (saved.record, saved.secondary_address, saved.discard, saved.chosen_epoch):
            return
        if (record.primary, record.secondary) != (saved.record.primary, saved.record.secondary):
            self._jobs.cancel(*SYNC_JOBS)
            self._faults = Faults()
        await self.copy.save(
            record=record, secondary_address=address, discard=discard, chosen_epoch=chosen
        )
        self._is_refused, self._abort_reason = False, ""
        self._failures.reset()
        _log.info(
            "volume record saved",
            volume=record.name,
            epoch=record.epoch,
            primary=record.primary,
            current=record.current,
        )

    async def _observe(self) -> None:
        seen = await self.copy.observe()
        if self._had_engine and not seen.engine:
            self.copy.may_have_users = self.copy.is_held
        self._had_engine = bool(seen.engine)
        if seen.engine or self.copy.node.id not in (None, self.copy.record.primary):
            self._has_just_started = self.copy.is_other_served = False
        self._processes.follow(self._group)
        self._watch.follow(self._group, is_catching_up=Job.CATCH_UP in self._jobs.running)

    def _facts(self) -> Facts:
        copy, node = self.copy, self.copy.node
        cannot_resume = self._failures.seconds_failing(CopyStep.RESUME) >= RESUME_SECONDS
        is_unanswered = self._is_refused or (cannot_resume and not copy.observed.engine)
        saved = copy.saved
        if self._record.primary != node.id == saved.record.primary:
            saved = replace(saved, record=self._record)  # a failed disk must not delay a fence
        return Facts(
            node=node.id,
            saved=saved,
            observed=copy.observed,
            jobs=self._jobs.running,
            ending=self._jobs.ending,
            is_held=copy.is_held,
            is_open=copy.is_open,
            may_have_users=copy.may_have_users and copy.is_held,
            is_flushed=copy.is_flushed,
            is_reverted=copy.reverted_epoch == copy.record.epoch,
            is_silent=self._watch.is_silent or is_unanswered,
            is_secondary_down=copy.record.secondary in node.down or self._faults.avoids_copy,
            should_resign=self._faults.should_resign or bool(node.obstacle),
            abort_reason=self._abort_reason,
            is_stopping=node.is_stopping,
            is_removed=node.is_removed,
            missed=copy.missed,
            has_just_started=self._has_just_started,
        )

    def _publish(self, report: CopyReport, history: CopyHistory) -> None:
        if history.missed and not self.history.missed:
            _log.error("the copy has returned to an earlier state", volume=self.copy.name)
        if (report, history) != (self.report, self.history):
            self.report, self.history = report, history
            self.copy.node.changed()

    # -- steps

    def _step(self, step: CopyStep, facts: Facts) -> Callable[[], Awaitable[None]]:
        copy = self.copy
        _log.info("volume step", volume=copy.name, step=step.value, epoch=copy.record.epoch)
        steps: dict[CopyStep, Callable[[], Awaitable[None]]] = {
            CopyStep.KILL: self._kill,
            CopyStep.USE_SINK: self._use_sink,
            CopyStep.STOP_SERVER: copy.local.stop_server,
            CopyStep.NOTE_LOST_IMAGE: partial(lifecycle.note_lost_image, copy),
            CopyStep.INSPECT_OTHER: self._inspect_other,
            CopyStep.START_ALONE: partial(primary.start_alone, copy),
            CopyStep.RESUME: partial(primary.resume, copy),
            CopyStep.SEAL: partial(
                self._seal, is_mirrored=facts.is_mirrored and not facts.is_silent
            ),
            CopyStep.CANCEL_WORK: self._cancel_work,
        }
        return steps[step]

    async def _kill(self) -> None:
        if (fault := self.copy.observed.fault) is not None:
            _log.error("I/O error in a volume", volume=self.copy.name, where=fault.value)
            self._faults.add(fault)
        self._jobs.cancel(*PRIMARY_JOBS)
        self._watch.stop()
        await self.copy.local.kill()

    async def _inspect_other(self) -> None:
        if self.copy.record.secondary not in self.copy.node.down:
            await primary.inspect_other(self.copy)
        self._has_just_started = False

    async def _use_sink(self) -> None:
        self._jobs.cancel(*SYNC_JOBS)
        self._watch.stop()
        await self.copy.local.use_sink()

    async def _seal(self, *, is_mirrored: bool) -> None:
        self._jobs.cancel(*SYNC_JOBS)
        self._watch.stop()
        await primary.seal(self.copy, is_mirrored=is_mirrored)

    async def _cancel_work(self) -> None:
        self._jobs.cancel(*WORK_JOBS)

    def _note_outcome(self, step: str, error: Exception | None) -> None:
        if error is None:
            self._failures.clear(step)
        else:
            self._note_failure(step, error)
        if step == Job.CHECKPOINT:
            self._failures.pause(step, CHECKPOINT_SECONDS)

    def _note_failure(self, step: str, error: Exception) -> None:
        is_expected = isinstance(error, ClusterError | DataPathError)
        reason = str(error) if is_expected else f"internal error: {error!r}"
        _log.warning(
            "volume step failed",
            volume=self.copy.name,
            step=str(step),
            reason=reason,
            exc_info=None if is_expected else error,
        )
        is_temporary = isinstance(error, Unavailable | Conflict) or step in SYNC_JOBS
        self._failures.add(step, reason, is_temporary=is_temporary)
        if step in (CopyStep.RESUME, Job.CHECKPOINT) and isinstance(error, FailedPrecondition):
            self._is_refused = True
        if step in (Job.CONVERT, Job.REVERT) and not is_temporary:
            self._abort_reason = reason
