"""Tells why the services of a restore cannot start. Pure."""

from collections.abc import Iterator, Sequence
from datetime import datetime

from manager.backup.volumes.volume_users import services_using
from manager.state.view import View, creation_order, is_stopped
from shoal.model.backups.volume_backups import RestoredVolume
from shoal.model.objects import Service
from shoal.model.states import TaskState
from shoal.model.stored_causes import MISSING_IMAGES, parse_cause


def missing_images(view: View, volumes: Sequence[RestoredVolume]) -> Iterator[str]:
    """Yield a sentence for each service of the volumes that has no image."""
    services = {s.spec.name: s for v in volumes for s in services_using(view, v.volume)}
    return filter(None, (missing_image(view, services[name]) for name in sorted(services)))


def missing_image(view: View, service: Service, since: datetime | None = None) -> str:
    """Return a sentence if the service's last attempt to start found no image, or "".

    The rejected task has the reason; its replacement reports nothing until it fails too.
    """
    tried = [
        task
        for task in view.tasks_of_service(service.id)
        if task.service_spec.task_template == service.spec.task_template
        if task.status.state >= TaskState.STARTING
        or parse_cause(task.status.err).kind in MISSING_IMAGES
        if since is None or task.created_at >= since
    ]
    cause = parse_cause(max(tried, key=creation_order).status.err if tried else "")
    if cause.kind not in MISSING_IMAGES or is_stopped(view, service):
        return ""
    why = ": ".join(filter(None, (cause.subject, cause.detail))).rstrip(".")
    return (
        f"service {service.spec.name} cannot start, because its image is missing ({why}). If"
        " Shoal built the image, run `shoal deploy` in the app's project"
    )
