"""Tells why the services of a restore cannot start. Pure."""

from collections.abc import Iterator, Sequence
from datetime import datetime

from manager.backup.volumes.volume_users import services_using
from manager.view import View, creation_order, is_stopped
from shoal.model.states import TaskState
from shoal.model.stored_causes import MISSING_IMAGES, parse_cause
from shoal.model.volume_backups import RestoredVolume


def missing_images(
    view: View, volumes: Sequence[RestoredVolume], since: datetime | None = None
) -> Iterator[str]:
    """Yield a sentence for each service whose last attempt to start found no image.

    The rejected task has the reason; its replacement reports nothing until it fails too.
    """
    services = {s.spec.name: s for v in volumes for s in services_using(view, v.volume)}
    for name, service in sorted(services.items()):
        tried = [
            task
            for task in view.tasks_of_service(service.id)
            if task.service_spec.task_template == service.spec.task_template
            if task.status.state >= TaskState.STARTING
            or parse_cause(task.status.err).kind in MISSING_IMAGES
            if since is None or task.created_at >= since
        ]
        cause = parse_cause(max(tried, key=creation_order).status.err if tried else "")
        if cause.kind in MISSING_IMAGES and not is_stopped(view, service):
            why = ": ".join(filter(None, (cause.subject, cause.detail))).rstrip(".")
            yield (
                f"service {name} cannot start, because its image is missing ({why}). If Shoal"
                " built the image, run `shoal deploy` in the app's project"
            )
