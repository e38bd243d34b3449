"""Puts a rollout's work on data into progress lines, warnings and its result. Pure."""

from collections.abc import Iterator
from datetime import datetime
from functools import partial

from msgspec.structs import replace

from manager.apps.history.history_store import read_history
from manager.apps.history.version_backups import backups_of
from manager.state.data_locks import way_out, work_of
from manager.state.view import View
from shoal.model.api.apps.deploys import Progress
from shoal.model.apps.backup_or_restore import (
    NO_BACKUP_FLAG,
    ROLLBACK_RUN,
    BackupRule,
    DataWork,
    Stage,
    rollback_command,
    wait_text,
)
from shoal.model.formats.wording import utc_text
from shoal.model.requested_backups import KEPT_FOR
from shoal.model.rollouts import AppRollout, Phase, RolloutResult, StepState


def data_lines(view: View, rollout: AppRollout) -> Iterator[Progress]:
    if (work := work_of(view, rollout)) is None:
        return
    if work.rule is not BackupRule.NONE:
        yield _backup_line(work)
    line = partial(Progress, kind="data", name=f"of {work.app}")
    if work.stage is Stage.SWAP:
        yield line(state="Replacing", detail=work.detail)
    elif work.job and work.stage is Stage.FAILED:
        yield line(state="Error", done=True, failed=True)
    elif work.job and work.stage is not Stage.BACKUP:
        compared = work.detail if _is_upgrade(work) else ""
        yield line(state="Replaced", detail=compared, done=True)


def _is_upgrade(work: DataWork) -> bool:
    return bool(work.job) and not work.job.startswith(ROLLBACK_RUN)


def _backup_line(work: DataWork) -> Progress:
    line = partial(Progress, kind="backup", name=f"of {work.app}")
    if work.stage is Stage.BACKUP:
        wait = work.longest_wait
        limit = f"up to {wait_text(wait.total_seconds())}" if wait else ""
        # `git sync --yes` is of use only once the backup has failed.
        skip = f"{NO_BACKUP_FLAG} skips it" if work.way_on == NO_BACKUP_FLAG else ""
        state, wait_detail = "Saving", limit and f"waits {limit}"
        if work.waits_for:
            state, wait_detail = "Waiting", f"{limit} for {work.waits_for}".strip()
        return line(state=state, detail="; ".join(filter(None, (wait_detail, skip))))
    if work.backup.snapshots:
        detail = f"{work.backup.id}, kept for {KEPT_FOR.days} days"
        return line(state="Saved", detail=detail, done=True)
    has_failed = work.stage is Stage.FAILED and not work.job
    return line(state="Error" if has_failed else "Skipped", done=True, failed=has_failed)


def failed_by(work: DataWork, rollout: AppRollout) -> AppRollout:
    """Return the rollout as it ends when its work on data has failed."""
    skipped = StepState(phase=Phase.FAILED, state="Skipped")
    summary = f"{work.app} was not changed: {work.error}"
    if work.has_begun_swapping:
        summary = f"{work.error.rstrip('.')}. {way_out(work)}"
    return replace(
        rollout,
        services={name: replace(step, now=skipped) for name, step in rollout.services.items()},
        result=RolloutResult(succeeded=False, summary=summary),
    )


def with_way_back(view: View, rollout: AppRollout, now: datetime) -> AppRollout:
    """Add to a result the command that returns to the earlier data."""
    if (result := rollout.result) is None:
        return rollout
    work, advice = work_of(view, rollout), ""
    if work is not None and work.backup.is_replaced:
        command = rollback_command(work.app, work.backup.of, work.backup.id)
        advice = f". To return to the replaced data, within {KEPT_FOR.days} days: {command}"
    elif work is not None and _is_upgrade(work) and work.stage is Stage.PASSED:
        advice = (
            f". The data is upgraded: `{rollback_command(work.app, work.backup.of)}` returns to"
            " the old files, and gives up all later writes"
        )
    elif not (result.succeeded or rollout.is_rollback or rollout.is_of_settings):
        advice = _after_failure(view, rollout.app, now, has_own_backup=work is not None)
    return replace(rollout, result=replace(result, summary=result.summary + advice))


def _after_failure(view: View, app: str, now: datetime, *, has_own_backup: bool) -> str:
    """A retry takes no backup of its own if the failed images are still there."""
    history = read_history(view, app)
    for good in history.worked()[-1:]:
        backups = backups_of(view, history, good, now)
        if backups and (has_own_backup or history.current != good):
            command = rollback_command(app, good.number, backups[0].id if backups[1:] else "")
            time = utc_text(backups[0].taken_at)
            return (
                f". If the update has changed the data, `{command}` returns to the backup of"
                f" {time}, and gives up all later writes"
            )
    return ""
