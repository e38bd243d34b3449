"""The stored runs of an app's jobs, and the one-off tasks of all its services. Pure.

A record names the tasks of a run, whose logs stay on their nodes. It keeps no task alive.
"""

from datetime import datetime
from enum import StrEnum

from msgspec import Struct

from shoal.model.ids import NodeID, ServiceID, TaskID
from shoal.model.objects import KeyedObject


class RunState(StrEnum):
    """What became of a run, or of one of its tasks."""

    WAITING = "waiting"
    RUNNING = "running"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    INTERRUPTED = "interrupted"
    """It was stopped, or its host went off, before it had a result."""
    UNKNOWN = "unknown"
    """It may have run, but nobody has seen the result."""
    SKIPPED = "skipped"
    """It was due, and a rule kept it from starting."""
    MISSED = "missed"
    """It was due, and could not be started in time."""

    @property
    def is_open(self) -> bool:
        return self in (RunState.WAITING, RunState.RUNNING)


class Trigger(StrEnum):
    """What started a run. `ONE_OFF` is a `shoal run`."""

    UNKNOWN = ""
    SCHEDULE = "schedule"
    DEPLOY = "deploy"
    RESTORE = "restore"
    MANUAL = "manual"
    ONE_OFF = "shoal run"


class Obstacle(StrEnum):
    """What keeps a cron job from starting when it is due."""

    RUN = "run"
    STOP = "stop"
    TAKE_OVER = "take-over"


class RunTask(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """One task of a run.

    Attributes:
        slot: 0 in a global job.
        node: the name of its node, which may have been removed since.
        began_at: when it was first seen running; until then, when it was allowed to start.
        has_log: it got a container.
        removed_by: its container was removed no later than this, so its log expires.
    """

    id: TaskID
    slot: int = 0
    node_id: NodeID | None = None
    node: str = ""
    state: RunState
    began_at: datetime
    ended_at: datetime | None = None
    exit_code: int | None = None
    reason: str = ""
    has_log: bool = False
    removed_by: datetime | None = None


class JobRun(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A run, or a span of time without recorded runs, which has no `number`.

    Attributes:
        service_id: with `iteration`, it identifies the run's tasks.
        times: how often the job was due in a span; 0 if that is not known.
        tasks: oldest first. With `has_more_tasks`, those that did not succeed are preferred.
        one_off: the name of a one-off task. Its command is not kept: it may hold a secret.
        is_other_command: a job's one-off task did not run the job's own command.
    """

    number: int = 0
    service_id: ServiceID | None = None
    iteration: int = 0
    trigger: Trigger = Trigger.UNKNOWN
    state: RunState
    began_at: datetime
    ended_at: datetime | None = None
    times: int = 0
    reason: str = ""
    tasks: tuple[RunTask, ...] = ()
    has_more_tasks: bool = False
    one_off: str = ""
    is_other_command: bool = False


class JobHistory(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A part of a job's history, keyed by `<app>/<job>.newest` or `<app>/<job>.earlier`.

    A run changes several times, so the newest entry has a small record of its own. Only that
    record has the fields after `runs`.

    Attributes:
        runs: oldest first.
        last_number: of the newest run.
        service_id: of the job when it last ran, and `iteration` that of its last recorded run.
        obstacle: what has kept the job from starting since `obstacle_since`.
    """

    table = "job-history"

    job: str
    runs: tuple[JobRun, ...] = ()
    last_number: int = 0
    service_id: ServiceID | None = None
    iteration: int = 0
    obstacle: Obstacle | None = None
    obstacle_since: datetime | None = None
