"""Decides which backups and restore tests may run at once. Pure.

A node and the cluster each have a number of places. Long jobs never keep all of them, unless
the node's memory holds only one restic. A job of unknown length starts like a short one. If it
turns out long, it gives way to the next short one, and later resumes from its uploads.
"""

from collections.abc import Iterable, Sequence

from msgspec import Struct

from manager.backup.volumes.coverage import AppVolume
from shoal.model.backups.backup_work import MOST_ON_A_NODE

LONG_SECONDS = 30.0
RESTIC_BYTES = 333_000_000
"""The memory that restic takes for 200,000 files."""


class Places(Struct, frozen=True):
    """How many jobs may run: in all, and of the long or the short ones that nobody awaits."""

    total: int
    long: int
    short: int


OF_CLUSTER = Places(total=6, long=4, short=4)
"""All data passes through the leader."""


def places_of_node(memory_bytes: int) -> Places:
    """Give restic at most two thirds of a node's memory, which is 0 if it is not reported."""
    fitting = memory_bytes * 2 // 3 // RESTIC_BYTES if memory_bytes else MOST_ON_A_NODE
    total = min(max(fitting, 1), MOST_ON_A_NODE)
    return Places(total=total, long=max(total - 1, 1), short=MOST_ON_A_NODE - 1)


def upkeep_places(memory_bytes: int) -> int:
    """Give checks and prunes the last third of the leader's memory."""
    return max(memory_bytes // 3 // RESTIC_BYTES, 1) if memory_bytes else OF_CLUSTER.total


class Turn(Struct, frozen=True, kw_only=True):
    """A job that runs, or is due.

    Attributes:
        expected: the seconds that it is known to take; None if nobody knows.
        age: the seconds for which it has run.
        is_awaited: a rollout waits for it.
        is_cleanup: its snapshot is saved, and it checks or prunes the repository.
        is_test: it is a restore test, which only reads its repository.
        group: the same for the backups of a member group that have started together.
    """

    volume: AppVolume
    expected: float | None = None
    age: float = 0.0
    is_awaited: bool = False
    is_cleanup: bool = False
    is_test: bool = False
    group: str = ""

    @property
    def is_long(self) -> bool:
        return self.is_test or max(self.age, self.expected or 0) >= LONG_SECONDS


class Wait(Struct, frozen=True):
    """What a job waits for, as words for the user. `gives_way` is to be cancelled for it."""

    reason: str
    gives_way: Turn | None = None


def wait_of(due: Turn, running: Sequence[Turn], memory_bytes: int) -> Wait | None:
    """Return None if a job may start. `memory_bytes` is the memory of its node."""
    volume = due.volume
    for other in running:
        if other.volume.name == volume.name and not other.is_test:
            work = "the cleanup after an" if other.is_cleanup else "an"
            is_cancelled = due.is_awaited and other.is_cleanup and other.age >= LONG_SECONDS
            reason = f"{work} earlier backup of volume {volume.name}"
            return Wait(reason, other if is_cancelled else None)
    on_node = [other for other in running if other.volume.node_id == volume.node_id]
    in_cluster = list({other.group or id(other): other for other in running}.values())
    waits = [
        Wait(f"{_whose(due, jobs)} {where}", _giving_way(due, jobs, places))
        for jobs, places, where in (
            (on_node, places_of_node(memory_bytes), f"on node {volume.hostname}"),
            (in_cluster, OF_CLUSTER, "in the cluster"),
        )
        if not _has_place(due, jobs, places)
    ]
    if not waits:
        return None
    rest = [other for other in running if other is not waits[0].gives_way]
    is_enough = len(waits) == 1 or (
        waits[0].gives_way is not None and wait_of(due, rest, memory_bytes) is None
    )
    return waits[0] if is_enough else Wait(waits[0].reason)


def _has_place(due: Turn, jobs: Sequence[Turn], places: Places) -> bool:
    alike = sum(job.is_long == due.is_long for job in jobs)
    limit = places.long if due.is_long else places.short
    return len(jobs) < places.total and (due.is_awaited or alike < limit)


def _giving_way(due: Turn, jobs: Sequence[Turn], places: Places) -> Turn | None:
    """Return the youngest job that nobody awaits, unless a place is about to become free."""
    if due.is_awaited:
        must_wait = any(
            not job.is_long and (job.is_awaited or job.expected is not None) for job in jobs
        )
    else:
        must_wait = (
            due.is_long or len(jobs) <= places.long or not all(job.is_long for job in jobs)
        )
    if must_wait or len(jobs) > places.total:
        return None
    able = (job for job in jobs if not job.is_awaited and not job.group)
    return min(able, key=lambda job: (not job.is_test, job.age), default=None)


def _whose(due: Turn, jobs: Iterable[Turn]) -> str:
    """Name no other app, because the user may be limited to this one."""
    is_own = any(job.volume.app == due.volume.app for job in jobs)
    return "other backups" if is_own else "the backups of other apps"
