"""Remembers the images and passwords of the data that a removed app leaves behind. Pure."""

from datetime import datetime

from manager.apps.history.versions import stored_versions
from manager.apps.services.password_risks import stored_passwords
from manager.state.app_policies.service_data import app_has_data
from manager.state.keyed_changes import delete, edit
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.model.apps.updates import RemovedImages
from shoal.model.apps.versions import VersionState
from shoal.model.changes import Change, Delete
from shoal.model.defaults import image_of
from shoal.model.formats.image_reference import without_digest

KEPT_APPS = 100


def removed_app(view: View, app: str) -> RemovedImages | None:
    """Return the record of the removed app of this name, until a deploy has succeeded."""
    record = view.keyed(RemovedImages, app)
    versions = stored_versions(view, app)
    if record is None or any(version.state is VersionState.DEPLOYED for version in versions):
        return None
    return record


def removed_images(view: View, app: str) -> tuple[str, ...]:
    return record.images if (record := removed_app(view, app)) else ()


def remembering_images(
    view: View, sealer: Sealer, app: str, now: datetime
) -> tuple[Change, ...]:
    """Return the changes for a removal that keeps the app's data. It may be repeated."""
    running = {image_of(service.spec) for service in view.services_of_app(app)}
    earlier = removed_images(view, app)
    if not earlier and not app_has_data(view, app):
        return delete(view, RemovedImages, app)
    tags = {without_digest(image) for image in running}
    running.update(image for image in earlier if without_digest(image) not in tags)
    others = [r for r in view.all_keyed(RemovedImages) if r.id != RemovedImages.id_for(app)]
    others.sort(key=lambda record: record.updated_at, reverse=True)
    images = tuple(sorted(running))
    passwords = {
        stored.key: stored.digest
        for service in view.services_of_app(app)
        for stored in stored_passwords(view, sealer, service.spec)
    }
    if record := removed_app(view, app):  # no deploy has worked with other passwords since
        passwords |= record.passwords
    return (
        *edit(view, RemovedImages, app, now, images=images, passwords=passwords),
        *map(Delete, others[KEPT_APPS - 1 :]),
    )
