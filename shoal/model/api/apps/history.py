"""The runs of an app's jobs, and why a version has failed."""

from datetime import datetime

from shoal.model.formats.json_names import FullJSON


class JobRunTask(FullJSON, frozen=True, kw_only=True):
    """A task of a run: a replica, or one attempt of it.

    Attributes:
        name: as in `shoal ps`: `nightly.NODE`, and `nightly.1` for a second replica.
        state: as that of a run.
        started_at: not set while it waits.
        exit_code: not set if no process has reported one.
        missing_log: why its log cannot be read; empty if its node may still have it.
    """

    task_id: str
    name: str
    node: str = ""
    state: str
    started_at: datetime | None = None
    ended_at: datetime | None = None
    exit_code: int | None = None
    reason: str = ""
    missing_log: str = ""


class JobRunEntry(FullJSON, frozen=True, kw_only=True):
    """A run of a job. With the `number` 0, a span of time that has no recorded run.

    Attributes:
        trigger: `schedule`, `deploy`, `restore`, `manual` or `shoal run`; empty if not known.
        state: `waiting`, `running`, `succeeded`, `failed`, `interrupted`, `skipped`, `missed`
            or `unknown`.
        started_at: of a span, the first time that the job was due, and `ended_at` the last.
        times: how often the job was due in a span, counted up to 1,000; 0 if not known.
        reason: what a reader must know besides the state, in words.
        is_other_command: a `shoal run` with another command, so no result of the job itself.
        tasks: oldest first; at most 10.
    """

    number: int = 0
    trigger: str = ""
    state: str
    started_at: datetime
    ended_at: datetime | None = None
    times: int = 0
    reason: str = ""
    is_other_command: bool = False
    tasks: tuple[JobRunTask, ...] = ()


class JobRuns(FullJSON, frozen=True, kw_only=True):
    """A job with its recorded runs, or another service with its one-off tasks; oldest first.

    Attributes:
        no_next_run: why there is no `next_run`, in words.
    """

    job: str
    schedule: str = ""
    is_removed: bool = False
    next_run: datetime | None = None
    no_next_run: str = ""
    runs: tuple[JobRunEntry, ...] = ()
