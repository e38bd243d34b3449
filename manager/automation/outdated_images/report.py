"""Compares the stored checks with what the apps run now. Pure."""

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from manager.apps.history.rejected_images import skipped_images
from manager.apps.history.versions import current_specs
from manager.state.view import View, is_review_app
from shoal.model.api.apps.outdated import ImageState, ImageStatus
from shoal.model.apps.image_checks import (
    AppFurtherTags,
    AppImageChecks,
    FurtherTags,
    ImageCheck,
)
from shoal.model.apps.versions import app_of, short_name
from shoal.model.defaults import image_of
from shoal.model.formats.image_reference import without_digest

_NOT_CHECKED = "not checked yet"
_REJECTED = "the new digest failed or was rolled back before"


def main_apps(view: View) -> list[str]:
    """Return all apps but review apps, which would repeat the images of their app."""
    apps = {app_of(service.spec.labels) for service in view.services()}
    return sorted(app for app in apps if app and not is_review_app(view, app))


def image_statuses(view: View, apps: Iterable[str]) -> Iterator[ImageStatus]:
    for app in apps:
        stored = view.keyed(AppImageChecks, app)
        rejected = skipped_images(view, app) if stored else set()
        for name, spec in sorted(current_specs(view, app).items()):
            image = image_of(spec)
            known = _still_true(stored.services.get(name), image) if stored else None
            check = known or ImageCheck(image=image, error=_NOT_CHECKED)
            further = (
                _further_tags(view, app, stored, name) if stored and known else FurtherTags()
            )
            tag, _, digest = image.partition("@")
            is_rejected = check.has_moved and f"{tag}@{check.present}" in rejected
            yield ImageStatus(
                app=app,
                service=short_name(spec),
                image=tag,
                state=_state(check, further),
                digest=digest,
                registry_digest=check.present,
                tag_moved=check.has_moved,
                newest_in_major=check.in_major,
                newest_in_next_major=further.in_next_major,
                newest=check.newest,
                other_variant=further.other_variant,
                note="; ".join(filter(None, (_REJECTED * is_rejected, check.note))),
                rejected=is_rejected,
                error=check.error,
                checked_at=stored.checked_at if stored and known else None,
                tags_listed_at=check.listed_at,
            )


def _further_tags(view: View, app: str, checks: AppImageChecks, service: str) -> FurtherTags:
    record = view.keyed(AppFurtherTags, app)
    # COMPAT(stored 0.5): If 0.5 made the last check, it stored no further tags.
    if record is None or record.checked_at != checks.checked_at:
        return FurtherTags()
    return record.services.get(service, FurtherTags())


def _still_true(check: ImageCheck | None, image: str) -> ImageCheck | None:
    """Return what a check says about the image that its service has now."""
    tag, _, digest = image.partition("@")
    if check is None or without_digest(check.image) != tag:
        return None
    if check.image == image or check.is_skipped:
        return check
    is_updated = check.has_moved and digest == check.present
    return replace(check, has_moved=False) if is_updated else None


def _state(check: ImageCheck, further: FurtherTags) -> ImageState:
    if check.is_skipped:
        return ImageState.SKIPPED
    if check.has_moved or check.newest or further.other_variant:
        return ImageState.OUTDATED
    return ImageState.UNKNOWN if check.error else ImageState.CURRENT
