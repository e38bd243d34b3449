"""The images of an app that a user has rolled back. Pure.

Versions and journals show most rollbacks, and `decide` stores them before they are pruned. A
command that leaves the same traces as a failure, such as an abort, adds `rejecting` to its
transaction.

COMPAT(stored 0.5): They also show the rollbacks of managers before 0.6.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from operator import itemgetter

from manager.orchestration.updates.journal_entries import entries_of, newest_version, spec_of
from manager.state.keyed_changes import delete, edit
from manager.state.view import View
from shoal.model.apps.spec_journal import Outcome, SpecEntry, Writer, journal_app
from shoal.model.apps.updates import RolledBackImages
from shoal.model.apps.versions import EDIT, AppVersion, VersionState
from shoal.model.changes import NOTHING, Change, Decision, Group
from shoal.model.defaults import image_of
from shoal.model.formats.image_reference import without_digest
from shoal.model.ids import IdSource
from shoal.model.objects import Service

KEPT_PER_TAG = 10


def rolled_back_images(view: View, app: str) -> dict[str, int]:
    """Return the pinned images, each with the app's version at its last rollback."""
    record, services = view.keyed(RolledBackImages, app), view.services_of_app(app)
    versions = view.all_keyed(AppVersion, app)
    rollbacks = [*(record.images.items() if record else ()), *_of_versions(versions)]
    for service in services:
        rollbacks += _of_journal(view, service).items()
    if not rollbacks:
        return {}
    used = {image_of(service.spec) for service in services}.union(*map(_images, versions))
    found = {
        image: number
        for image, number in sorted(rollbacks, key=itemgetter(1))
        if "@" in image
        if not any(later.number > number and _accepts(later, image) for later in versions)
    }
    return dict(_newest(found, map(without_digest, used)))


def rejecting(view: View, app: str, images: Iterable[str]) -> tuple[Change, ...]:
    """Return the change that stores these images as rolled back."""
    new = dict.fromkeys(sorted(images), newest_version(view, app))
    return _storing(view, app, rolled_back_images(view, app) | new) if new else ()


def new_images(view: View, app: str, number: int) -> set[str]:
    """Return the images of a version that the last deployed version before it lacks."""
    before: set[str] = set()
    for version in sorted(view.all_keyed(AppVersion, app), key=lambda version: version.number):
        if version.number == number:
            return _images(version) - before
        if version.state is VersionState.DEPLOYED:
            before = _images(version)
    return set()


def has_returned_to_deployed_image(view: View, service: Service) -> bool:
    """Whether a rollback of this service alone has restored the image of a deploy or update."""
    present, written = image_of(service.spec), list(written_images(view, service))
    first = next((entry for entry, image in written if image == present), None)
    return (
        first is not None
        and not _is_edit(view, service, first)
        and without_digest(present) in map(without_digest, _of_journal(view, service))
    )


def written_images(view: View, service: Service) -> Iterator[tuple[SpecEntry, str]]:
    """Yield the journal's entries whose specs are still known, each with its image."""
    entries = entries_of(view, service)
    for entry in entries:
        if (spec := spec_of(view, service, entries, entry)) is not None:
            yield entry, image_of(spec)


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Bring the record of one app up to date."""
    del now, ids
    changes = _storing(view, key, rolled_back_images(view, key))
    return Decision(groups=(Group(changes, "rolled back images"),)) if changes else NOTHING


def _storing(view: View, app: str, images: Mapping[str, int]) -> tuple[Change, ...]:
    if not images:
        return delete(view, RolledBackImages, app)
    return edit(view, RolledBackImages, app, None, images=images)


def _of_versions(versions: Sequence[AppVersion]) -> Iterator[tuple[str, int]]:
    """A rollback of the app rejects all versions that it goes past, also failed ones."""
    for rollback in (version for version in versions if version.restores):
        for left in versions:
            if rollback.restores < left.number < rollback.number:
                for image in _images(left) - _images(rollback):
                    yield image, rollback.number


def _of_journal(view: View, service: Service) -> dict[str, int]:
    """An edit that returns to an earlier image is a rollback of that service."""
    found: dict[str, int] = {}
    if not any(_is_edit(view, service, entry) for entry in entries_of(view, service)[1:]):
        return found
    earlier: list[str] = []
    for entry, image in written_images(view, service):
        if image in earlier and image != earlier[-1] and _is_edit(view, service, entry):
            found[earlier[-1]] = entry.app_version
        if entry.outcome is Outcome.WORKED:
            found.pop(image, None)
        earlier.append(image)
    return found


def _is_edit(view: View, service: Service, entry: SpecEntry) -> bool:
    if entry.by is Writer.ROLLOUT:
        version = view.keyed(AppVersion, f"{journal_app(service)}/{entry.app_version}")
        return version is not None and version.source == EDIT
    return entry.by is Writer.CLIENT and not entry.is_from_file


def _accepts(version: AppVersion, image: str) -> bool:
    """Whether the version has worked with this image in all services that have its tag."""
    of_tag = {
        other for other in _images(version) if without_digest(other) == without_digest(image)
    }
    return version.state is VersionState.DEPLOYED and of_tag == {image}


def _images(version: AppVersion) -> set[str]:
    return set(map(image_of, version.services.values()))


def _newest(images: Mapping[str, int], tags: Iterable[str]) -> Iterator[tuple[str, int]]:
    room = Counter(dict.fromkeys(tags, KEPT_PER_TAG))
    for image, number in sorted(images.items(), key=itemgetter(1, 0), reverse=True):
        if room[without_digest(image)]:
            room[without_digest(image)] -= 1
            yield image, number
