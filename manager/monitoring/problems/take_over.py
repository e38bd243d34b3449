"""The problem of a cluster that was created from a backup, and has not taken over."""

from collections.abc import Iterator
from datetime import datetime, timedelta

from manager.backup.take_over import (
    OTHER_PLACE_COMMAND,
    paused_place,
    paused_work,
    unpruned_since,
)
from manager.monitoring.problems.wording import sentences
from manager.state.view import View
from shoal.model.api.problems import Action, Problem, ProblemKind, Severity
from shoal.model.backups.take_over import PENDING, TAKE_OVER_COMMAND, PendingTakeOver
from shoal.model.formats.wording import utc_text

_REMINDER = timedelta(days=1)
"""A rehearsal has ended by then, and a real recovery has more urgent problems before."""
_TAKE_OVER = Action(
    label="Take over, if the old cluster is gone", command=TAKE_OVER_COMMAND, link="/backups"
)
_TITLE = "This cluster has not taken over from the old one"


def _unpruned(view: View, now: datetime) -> Iterator[Problem]:
    if (since := unpruned_since(view)) is not None and now >= since + _REMINDER:
        yield Problem(
            id="take-over",
            kind=ProblemKind.BACKUP_OVERDUE,
            severity=Severity.WARNING,
            title=_TITLE,
            reason=sentences(
                f"It was restored on {utc_text(since)}, and deletes no expired backups in case"
                " the old cluster still runs",
                "Their destination fills up meanwhile",
            ),
            since=since,
            actions=(_TAKE_OVER,),
        )


def pending_take_over(view: View, now: datetime) -> Iterator[Problem]:
    if (pending := view.keyed(PendingTakeOver, PENDING)) is None:
        yield from _unpruned(view, now)
        return
    work = paused_work(view, names_place=False)  # viewers do not see where the backups are
    actions = [_TAKE_OVER]
    if paused_place(view) is not None:
        actions.append(Action(label="Back up to another place", command=OTHER_PLACE_COMMAND))
    yield Problem(
        id="take-over",
        kind=ProblemKind.BACKUP_OVERDUE,
        severity=Severity.WARNING,
        title=_TITLE,
        reason=sentences(
            f"It was created from the backup of {utc_text(pending.backup_taken_at)}, and the"
            " old cluster may still be running",
            f"Paused: {'; '.join(work)}",
        ),
        since=pending.created_at,
        actions=tuple(actions),
    )
