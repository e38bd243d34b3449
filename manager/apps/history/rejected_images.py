"""The images that a schedule skips: `rolled_back_images`, and those that have failed. Pure.

Journals and canaries show a failure only for a while, so an app with a schedule stores it.
"""

from collections.abc import Collection, Iterable, Mapping

from manager.orchestration.updates.journal_entries import entries_of
from manager.orchestration.updates.rolled_back_images import (
    rolled_back_images,
    written_images,
)
from manager.state.view import View
from shoal.model.apps.spec_journal import Outcome, Writer
from shoal.model.apps.updates import ScheduledUpdates
from shoal.model.apps.versions import AppVersion
from shoal.model.canary.records import Canary
from shoal.model.defaults import image_of
from shoal.model.formats.image_reference import without_digest
from shoal.model.objects import Service, Task
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why, parse_cause

_KEPT = 10
_STARTED = (TaskState.STARTING, TaskState.RUNNING, TaskState.COMPLETE, TaskState.FAILED)
_FAILURES = (Outcome.FAILED, Outcome.SILENT)


def rejected_images(view: View, app: str) -> dict[str, tuple[str, ...]]:
    """Return the images by service. One that works later is no longer among them."""
    record = view.keyed(ScheduledUpdates, app)
    stored = record.rejected if record is not None else {}
    rolled_back = rolled_back_images(view, app)
    return {
        service.spec.name: images
        for service in view.services_of_app(app)
        if (
            images := _of_service(
                view, app, service, stored.get(service.spec.name, ()), rolled_back
            )
        )
    }


def skipped_images(view: View, app: str) -> set[str]:
    """Return the images that were rolled back, or that a task has run and failed with."""
    rejected = rejected_images(view, app)
    unstarted = unstarted_images(view, app, rejected)
    blamed = (set(images) - set(unstarted.get(name, ())) for name, images in rejected.items())
    return set(rolled_back_images(view, app)).union(*blamed)


def unstarted_images(
    view: View, app: str, rejected: Mapping[str, Iterable[str]]
) -> dict[str, tuple[str, ...]]:
    """Return by service the images that are not to blame, because no task got to run them."""
    record, found = view.keyed(ScheduledUpdates, app), {}
    for service in view.services_of_app(app):
        name, canary = service.spec.name, view.keyed(Canary, service.id)
        tasks = [*view.tasks_of_service(service.id)]
        tasks += view.tasks_of_service(canary.candidate) if canary else ()
        images = set(record.unstarted.get(name, ()) if record else ())
        images &= {*rejected.get(name, ()), *(image_of(task.service_spec) for task in tasks)}
        images |= {image_of(task.service_spec) for task in tasks if task.status.err}
        images -= {image_of(task.service_spec) for task in tasks if _got_image(task)}
        if images:
            found[name] = tuple(sorted(images))
    return found


def _got_image(task: Task) -> bool:
    return (
        bool(task.status.container and task.status.container.container_id)
        or task.status.state in _STARTED
    )


def has_failed(view: View, service: Service) -> bool:
    """Whether the spec that a service has now has failed."""
    return any(entry.outcome in _FAILURES for entry in entries_of(view, service)[-1:])


def _has_ended_with_another(canary: Canary) -> bool:
    """Whether the canary was removed only because another service of its deploy failed."""
    message = canary.result.message if canary.result is not None else ""
    return parse_cause(message).kind is Why.NOT_PROMOTED


def _of_service(
    view: View, app: str, service: Service, stored: Collection[str], rolled_back: Iterable[str]
) -> tuple[str, ...]:
    rejected, present = dict.fromkeys(stored, True), image_of(service.spec)
    last_image, last_outcome = "", Outcome.TRYING
    for entry, image in written_images(view, service):
        if last_image and image != last_image:
            if entry.by is not Writer.UNDO and entry.outcome in _FAILURES:
                rejected[image] = True
            # A backend that goes back with another service's canary has not failed.
            elif entry.by is Writer.UNDO and last_outcome in _FAILURES:
                rejected[last_image] = True
        # The journal may show that an image worked, but no longer that it was rolled back.
        may_return = image not in stored or image == present
        if entry.outcome is Outcome.WORKED and image in rejected and may_return:
            rejected[image] = False
        last_image, last_outcome = image, entry.outcome
    canary = view.keyed(Canary, service.id)
    if canary is not None and canary.has_failed and not _has_ended_with_another(canary):
        version = view.keyed(AppVersion, f"{app}/{canary.app_version}")
        tried = version.services.get(service.spec.name) if version is not None else None
        if tried is not None and image_of(tried) != present:
            rejected[image_of(tried)] = True
    of_tag = sorted(
        image
        for image in rolled_back
        if without_digest(image) == without_digest(present) and image != present
    )
    failed = [image for image in rejected if rejected[image] and image not in of_tag]
    return (*failed[-_KEPT:], *of_tag)
