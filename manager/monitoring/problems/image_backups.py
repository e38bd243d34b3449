"""Problems of the images that scheduled backups keep."""

from collections.abc import Iterator

from manager.backup.images.status import image_status
from manager.monitoring.problems.wording import capitalized, listed, sentences
from manager.state.view import View
from shoal.model.api.problems import Action, Problem, ProblemKind, Request, Severity
from shoal.model.api.shoal_routes import BACKUP_RUN
from shoal.model.backup import SCHEDULED
from shoal.model.image_backups import ImageRestoreFailure


def image_backup_problems(view: View) -> Iterator[Problem]:
    if (status := image_status(view)) is not None and status.error:
        yield Problem(
            id="backup/images",
            kind=ProblemKind.BACKUP_FAILED,
            severity=Severity.WARNING,
            title="The backup of images has failed",
            reason=sentences(capitalized(status.error)),
            actions=(
                Action(
                    label="Back up now",
                    command="shoal backup now",
                    request=Request(path=BACKUP_RUN.path()),
                ),
            ),
        )
    if (failure := view.keyed(ImageRestoreFailure, SCHEDULED)) is not None:
        yield Problem(
            id="backup/lost-images",
            kind=ProblemKind.BACKUP_FAILED,
            severity=Severity.WARNING,
            title=f"Lost images of {listed(failure.apps)} cannot be fetched from the backups",
            reason=sentences(capitalized(failure.error), "Shoal keeps trying"),
            since=failure.created_at,
            actions=(Action(label="Build them again", command="shoal deploy"),),
        )
