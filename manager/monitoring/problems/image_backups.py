"""Problems of the images that scheduled backups keep."""

from collections.abc import Iterator

from manager.backup.images.status import image_status, images_of, stored_digests
from manager.monitoring.problems.causes import Cause
from manager.monitoring.problems.common_actions import back_up_cluster
from manager.monitoring.problems.service_actions import deploy_again
from manager.monitoring.problems.wording import capitalized, listed, sentences
from manager.state.view import View
from shoal.model.api.problems import Problem, ProblemKind, Severity
from shoal.model.backups.image_backups import ImageRestoreFailure
from shoal.model.cluster_backups import SCHEDULED
from shoal.model.formats.image_reference import without_digest
from shoal.model.objects import Task


def is_returning(view: View, task: Task, cause: Cause) -> bool:
    """Whether a task lacks an image that the leader is going to load from the backups."""
    if cause.kind is not ProblemKind.IMAGE_MISSING:
        return False
    failure, stored = view.keyed(ImageRestoreFailure, SCHEDULED), stored_digests(view)
    return any(
        image.digest in stored and (failure is None or image.owner not in failure.apps)
        for image in images_of(task.service_spec)
        if without_digest(image.name) == cause.subject
    )


def image_backup_problems(view: View) -> Iterator[Problem]:
    if (status := image_status(view)) is not None and status.error:
        yield Problem(
            id="backup/images",
            kind=ProblemKind.BACKUP_FAILED,
            severity=Severity.WARNING,
            title="The backup of images has failed",
            reason=sentences(capitalized(status.error)),
            actions=(back_up_cluster(),),
        )
    if (failure := view.keyed(ImageRestoreFailure, SCHEDULED)) is not None:
        yield Problem(
            id="backup/lost-images",
            kind=ProblemKind.BACKUP_FAILED,
            severity=Severity.WARNING,
            title=f"Lost images of {listed(failure.apps)} cannot be fetched from the backups",
            reason=sentences(capitalized(failure.error), "Shoal keeps trying"),
            since=failure.created_at,
            actions=tuple(
                deploy_again(view, app, f"Build those of {app} again") for app in failure.apps
            ),
            apps=tuple(failure.apps),
        )
