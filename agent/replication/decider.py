"""Decides what a node does next with its copy of a volume. Pure.

The rules are those of `shoal.model.replication`. A plan depends only on what is saved and what
runs, so an agent may be killed between any two steps. `agent.replication.replicator` gathers
the facts and carries out the plan.
"""

import enum
from collections.abc import Collection

import msgspec

from agent.replication.data_path import Observation
from agent.replication.saved_state import SavedState
from agent.replication.sizes import is_nearly_full
from shoal.model.ids import NodeID
from shoal.model.replication.history import Generation
from shoal.model.replication.records import Phase, VolumeRecord
from shoal.model.replication.reports import Ask, CopyRequest


class CopyStep(enum.StrEnum):
    """A short step, during which nothing else is decided. None waits for a stalled volume."""

    KILL = "stop the volume"
    """Kill the volume engine, so that it acknowledges no more writes, and cancel its jobs."""
    USE_SINK = "go on with one copy"
    STOP_SERVER = "stop serving the copy"
    NOTE_LOST_IMAGE = "note the loss of the image"
    INSPECT_OTHER = "ask the other copy for its age"
    START_ALONE = "start the volume"
    RESUME = "connect to the other copy"
    """Start with both copies, after a clean stop."""
    SEAL = "stop the volume cleanly"
    CANCEL_WORK = "cancel a job"


class Job(enum.StrEnum):
    """A long step, which runs beside the decisions."""

    HOLD = "prepare the node"
    CREATE = "create the image"
    CONVERT = "convert the directory"
    RESERVE = "reserve disk space"
    EVICT = "kill the containers"
    MOUNT = "mount the volume"
    OPEN = "open the volume"
    GROW = "grow the volume"
    RELEASE = "unmount the volume"
    REVERT = "convert the volume to a directory"
    DISCARD = "delete the copy"
    CATCH_UP = "update the other copy"
    CHECKPOINT = "flush both copies"
    DROP_ORIGINAL = "delete the original directory"


SYNC_JOBS = (Job.CATCH_UP, Job.CHECKPOINT)
"""One of these runs at a time, and `CopyStep.USE_SINK` cancels it."""
WORK_JOBS = tuple(job for job in Job if job not in (*SYNC_JOBS, Job.DROP_ORIGINAL))
"""One of these runs at a time."""
PRIMARY_JOBS = (
    *(Job.CREATE, Job.CONVERT, Job.MOUNT, Job.OPEN, Job.GROW, Job.RELEASE, Job.REVERT),
    *SYNC_JOBS,
)
"""`CopyStep.KILL` cancels these."""


class Facts(msgspec.Struct, frozen=True, kw_only=True):
    """All that a plan depends on. Timers only lead to requests; safety depends on none.

    Attributes:
        node: this node; None outside a cluster.
        jobs: those that run and are not cancelled.
        ending: cancelled jobs that have not ended yet.
        is_held: the container engine has reserved the volume's name for this copy.
        is_open: containers may start to use the volume.
        may_have_users: containers may still use the mount of a killed volume engine.
        is_flushed: the file system was unmounted and flushed under this volume engine.
        is_reverted: at this epoch, the files were copied to a directory.
        is_silent: the other copy has not answered in time, or has refused a mark.
        is_secondary_down: the managers have no session with its node, or its disk fails.
        should_resign: this node lacks a program, or its disk has just had an I/O error.
        abort_reason: why a conversion has failed at this epoch.
        is_stopping: the machine shuts down, or the node leaves its cluster.
        is_removed: the managers have removed this node, so no request will be answered.
        missed: the highest generation that the other node or the managers have told of.
        has_just_started: this agent has found the volume stopped, and not asked the other node.
    """

    node: NodeID | None
    saved: SavedState
    observed: Observation
    jobs: Collection[Job] = ()
    ending: Collection[Job] = ()
    is_held: bool = False
    is_open: bool = False
    may_have_users: bool = False
    is_flushed: bool = False
    is_reverted: bool = False
    is_silent: bool = False
    is_secondary_down: bool = False
    should_resign: bool = False
    abort_reason: str = ""
    is_stopping: bool = False
    is_removed: bool = False
    missed: Generation = Generation()
    has_just_started: bool = False

    @property
    def record(self) -> VolumeRecord:
        return self.saved.record

    @property
    def is_primary(self) -> bool:
        return self.record.primary == self.node and self.saved.discard is None

    @property
    def partner(self) -> NodeID | None:
        """The node that must get every write: it is current, or may become so (rules 1, 4)."""
        others = (node for node in self.record.current if node != self.node)
        return next(others, self.saved.peer if self.saved.is_joining else None)

    @property
    def is_mirrored(self) -> bool:
        """Whether the volume engine sends its writes to `partner`."""
        is_linked = bool(self.observed.engine) and self.observed.link is not None
        return is_linked and self.partner is not None and self.partner == self.saved.peer

    @property
    def is_older(self) -> bool:
        """Rule 9: whether this primary has returned to an earlier state of its disk."""
        rank, has_data = self.saved.rank, self.record.phase is not Phase.CREATING
        return self.is_primary and has_data and rank is not None and rank < self.missed

    @property
    def hands_over(self) -> bool:
        return self.record.successor in self.record.current and self.record.is_redundant

    @property
    def has_data_path(self) -> bool:
        """Whether anything of a primary runs or is mounted."""
        seen = self.observed
        return bool(seen.engine or seen.link or seen.sink or seen.mounted)

    def is_busy(self, jobs: Collection[Job]) -> bool:
        return any(job in self.jobs or job in self.ending for job in jobs)


class CopyPlan(msgspec.Struct, frozen=True, kw_only=True):
    """What to do now. With a `step`, decide again after it.

    Attributes:
        jobs: to start.
        request: to report to the leader.
        closed: why containers must wait for the volume; empty if they need not.
    """

    step: CopyStep | None = None
    jobs: tuple[Job, ...] = ()
    request: CopyRequest | None = None
    closed: str = ""


def decide(facts: Facts) -> CopyPlan:
    """Return what the node does next."""
    if facts.is_primary:
        step, request = _primary_step(facts), _request(facts)
        work, sync = _primary_work(facts), _sync_job(facts)
    else:
        step, request = _secondary_step(facts), None
        work, sync = _secondary_work(facts), None
    jobs = []
    if work is not None and not facts.is_busy(WORK_JOBS):
        jobs.append(work)
    if sync is not None and not facts.is_busy(SYNC_JOBS):
        jobs.append(sync)
    if _drops_original(facts):
        jobs.append(Job.DROP_ORIGINAL)
    return CopyPlan(
        step=step, jobs=() if step else tuple(jobs), request=request, closed=_closed(facts)
    )


# -- the primary


def _primary_step(facts: Facts) -> CopyStep | None:
    seen = facts.observed
    if seen.server is not None:
        return CopyStep.STOP_SERVER  # rule 2: the old primary must get no more answers
    if _must_kill(facts):
        return CopyStep.KILL
    if seen.engine and _needs_sink(facts):
        return CopyStep.USE_SINK
    if _has_lost_image(facts):
        return CopyStep.NOTE_LOST_IMAGE
    if _has_needless_job(facts):
        return CopyStep.CANCEL_WORK
    if facts.is_busy(WORK_JOBS):
        return None
    if seen.engine:
        return CopyStep.SEAL if facts.is_flushed and not _should_run(facts) else None
    return CopyStep.INSPECT_OTHER if facts.has_just_started else _start_step(facts)


def _must_kill(facts: Facts) -> bool:
    if not facts.observed.engine:
        return facts.has_data_path  # what a crashed volume engine has left
    is_stalled_for_good = facts.is_removed and _needs_drop(facts)
    return facts.observed.fault is not None or is_stalled_for_good or facts.is_older


def _needs_sink(facts: Facts) -> bool:
    if facts.partner is not None or facts.observed.sink:
        return False
    is_catching_up = Job.CATCH_UP in facts.jobs and facts.observed.link is not None
    return not is_catching_up or facts.is_silent


def _has_needless_job(facts: Facts) -> bool:
    if Job.RELEASE in facts.jobs:
        return _should_run(facts)
    return Job.REVERT in facts.jobs and facts.record.phase is not Phase.REVERTING


def _should_run(facts: Facts) -> bool:
    is_converting = facts.record.phase in (Phase.CONVERTING, Phase.REVERTING)
    return not (facts.is_stopping or facts.hands_over or is_converting)


def _start_step(facts: Facts) -> CopyStep | None:
    saved = facts.saved
    is_ready = saved.is_complete and facts.is_held and not facts.may_have_users
    is_ready &= not facts.is_older
    if not is_ready or not _should_run(facts) or facts.is_busy(SYNC_JOBS):
        return None
    if facts.partner is None:
        return CopyStep.START_ALONE
    return CopyStep.RESUME if _can_resume(facts) and not facts.is_secondary_down else None


def _can_resume(facts: Facts) -> bool:
    """Rule 6: without a clean stop the images may differ, so the other copy is dropped."""
    return facts.saved.is_sealed and facts.record.is_redundant and not _resigns(facts)


def _resigns(facts: Facts) -> bool:
    """An unfit primary must not drop the good copy, and then overwrite it with its own."""
    return facts.should_resign and facts.record.is_redundant and not facts.is_secondary_down


def _primary_work(facts: Facts) -> Job | None:
    saved, phase = facts.saved, facts.record.phase
    if facts.may_have_users and facts.is_held:
        return Job.EVICT
    if facts.observed.engine:
        return _work_on_running(facts)
    if facts.is_stopping or facts.abort_reason or facts.has_just_started:
        return None
    if phase is Phase.CONVERTING:
        return None if saved.is_complete else Job.CONVERT
    if not facts.is_held:
        return Job.HOLD
    if phase is Phase.REVERTING:
        is_ready = saved.is_complete and not facts.is_busy((Job.DROP_ORIGINAL,))
        is_ready &= not facts.is_older
        return Job.REVERT if is_ready and not facts.is_reverted else None
    return Job.CREATE if phase is Phase.CREATING and not saved.is_complete else None


def _work_on_running(facts: Facts) -> Job | None:
    seen, phase = facts.observed, facts.record.phase
    if not _should_run(facts):
        return None if facts.is_flushed else Job.RELEASE
    if phase is Phase.CREATING:
        return None
    if not seen.mounted:
        return Job.MOUNT
    if not facts.is_open and not _closed(facts):
        return Job.OPEN
    return Job.GROW if seen.usage is not None and is_nearly_full(seen.usage) else None


def _sync_job(facts: Facts) -> Job | None:
    seen, record = facts.observed, facts.record
    if not seen.engine or not _should_run(facts):
        return None
    if facts.partner is not None:
        is_steady = facts.is_mirrored and seen.mounted and not facts.is_silent
        return Job.CHECKPOINT if is_steady else None
    if record.secondary is None or facts.is_secondary_down:
        return None
    # Mount first: that is what a failover waits for.
    return Job.CATCH_UP if seen.mounted or record.phase is Phase.CREATING else None


def _needs_drop(facts: Facts) -> bool:
    if facts.partner is None:
        return False
    if facts.observed.engine:
        return not facts.is_mirrored or facts.is_silent
    if not facts.saved.is_complete or not _should_run(facts):
        return False
    return not _can_resume(facts) or facts.is_silent or facts.is_secondary_down


def _request(facts: Facts) -> CopyRequest | None:
    saved, record, seen = facts.saved, facts.record, facts.observed
    epoch = record.epoch
    if facts.is_older:
        return CopyRequest(ask=Ask.RESIGN, epoch=epoch)
    if facts.has_just_started:
        return None
    if facts.hands_over and not facts.has_data_path:
        return CopyRequest(ask=Ask.HAND_OVER, epoch=epoch, node=record.successor)
    if _resigns(facts) and not seen.engine:
        return CopyRequest(ask=Ask.RESIGN, epoch=epoch)
    if _needs_drop(facts):
        return CopyRequest(ask=Ask.DROP, epoch=epoch, node=facts.partner)
    if saved.is_joining and facts.is_mirrored:
        return CopyRequest(ask=Ask.JOIN, epoch=epoch, node=saved.peer)
    return _request_after_work(facts)


def _request_after_work(facts: Facts) -> CopyRequest | None:
    saved, record, seen = facts.saved, facts.record, facts.observed
    epoch = record.epoch
    if facts.abort_reason:
        return CopyRequest(ask=Ask.ABORT, epoch=epoch, reason=facts.abort_reason)
    if record.phase is Phase.CONVERTING and saved.is_complete and not facts.is_busy(WORK_JOBS):
        return CopyRequest(ask=Ask.CONVERTED, epoch=epoch, size=seen.reserved)
    if record.phase is Phase.REVERTING and facts.is_reverted:
        return CopyRequest(ask=Ask.REVERTED, epoch=epoch)
    if seen.usage is not None and seen.usage.size > record.size:
        return CopyRequest(ask=Ask.GROW, epoch=epoch, size=seen.usage.size)
    return None


# -- any other node: the secondary, one that was replaced, or one that deletes its copy


def _secondary_step(facts: Facts) -> CopyStep | None:
    if facts.has_data_path or any(job in facts.jobs for job in PRIMARY_JOBS):
        return CopyStep.KILL  # rule 3
    if facts.observed.server is not None and not _may_serve(facts):
        return CopyStep.STOP_SERVER
    return CopyStep.NOTE_LOST_IMAGE if _has_lost_image(facts) else None


def _may_serve(facts: Facts) -> bool:
    is_for_primary = facts.saved.peer == facts.record.primary
    return is_for_primary and _is_secondary(facts) and facts.observed.reserved > 0


def _is_secondary(facts: Facts) -> bool:
    return facts.node in facts.record.copies and facts.saved.discard is None


def _secondary_work(facts: Facts) -> Job | None:
    if facts.is_busy(SYNC_JOBS):
        return None
    if facts.may_have_users and facts.is_held:
        return Job.EVICT
    if facts.saved.discard is not None:
        return None if facts.is_busy((Job.DROP_ORIGINAL,)) else Job.DISCARD
    if not _is_secondary(facts) or facts.is_stopping:
        return None
    if not facts.is_held:
        return Job.HOLD
    return Job.RESERVE if facts.observed.reserved < facts.record.size else None


# -- every node


def _has_lost_image(facts: Facts) -> bool:
    saved = facts.saved
    if facts.is_busy((Job.CREATE, Job.CONVERT, Job.DISCARD)):
        return False
    return not facts.observed.reserved and (saved.is_complete or bool(saved.mark))


def _drops_original(facts: Facts) -> bool:
    saved = facts.saved
    if facts.is_busy((Job.DROP_ORIGINAL, Job.CONVERT, Job.REVERT)) or saved.discard is not None:
        return False
    is_replicated = facts.record.phase is Phase.REPLICATED and facts.record.is_redundant
    return saved.has_original and is_replicated


def _closed(facts: Facts) -> str:
    record, seen = facts.record, facts.observed
    if facts.saved.discard is not None:
        return "its copy on this node is being deleted"
    if not facts.is_primary:
        return "it is in use on another node"
    if facts.is_stopping:
        return "the node is shutting down"
    if not record.is_usable:
        return _PHASES[record.phase]
    if not facts.saved.is_complete:
        return "its copy on this node is missing or incomplete"
    if facts.is_older:
        return "its copy on this node has returned to an earlier state, such as a VM snapshot"
    if seen.engine and seen.mounted and seen.fault is None:
        return ""
    if _needs_drop(facts):
        return "the managers must first mark its other copy as stale"
    return "it is being mounted"


_PHASES = {
    Phase.CREATING: "its two copies are being created",
    Phase.CONVERTING: "it is being converted to a replicated volume",
    Phase.REVERTING: "it is being converted to a plain volume",
    Phase.REPLICATED: "it is moving to another node",
}
