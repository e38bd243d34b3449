"""The problem of a cluster that was created from a backup, and has not taken over."""

from collections.abc import Iterator

from manager.backup.take_over import OTHER_PLACE_COMMAND, paused_place, paused_work
from manager.monitoring.problems.wording import sentences
from manager.state.view import View
from shoal.model.api.problems import Action, Problem, ProblemKind, Severity
from shoal.model.backups.take_over import PENDING, TAKE_OVER_COMMAND, PendingTakeOver
from shoal.model.formats.wording import utc_text


def pending_take_over(view: View) -> Iterator[Problem]:
    if (pending := view.keyed(PendingTakeOver, PENDING)) is None:
        return
    work = paused_work(view, names_place=False)  # viewers do not see where the backups are
    actions = [
        Action(
            label="Take over, if the old cluster is gone",
            command=TAKE_OVER_COMMAND,
            link="/backups",
        )
    ]
    if paused_place(view) is not None:
        actions.append(Action(label="Back up to another place", command=OTHER_PLACE_COMMAND))
    yield Problem(
        id="take-over",
        kind=ProblemKind.BACKUP_OVERDUE,
        severity=Severity.WARNING,
        title="This cluster has not taken over from the old one",
        reason=sentences(
            f"It was created from the backup of {utc_text(pending.backup_taken_at)}, and the"
            " old cluster may still be running",
            f"Paused: {'; '.join(work)}",
        ),
        since=pending.created_at,
        actions=tuple(actions),
    )
