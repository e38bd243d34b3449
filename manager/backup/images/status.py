"""Which images the apps need, and whether the backups have them. Pure."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from datetime import timedelta

from msgspec import Struct
from msgspec.structs import replace

from manager.backup.storage_names import storage_name
from manager.backup.take_over import paused_place
from manager.state.view import View, is_review_app
from shoal.model.apps.files.project_binds import is_data_image, is_uploaded
from shoal.model.apps.names import built_image_name
from shoal.model.apps.service_images import image_names
from shoal.model.apps.versions import AppVersion, VersionState, app_of, short_name
from shoal.model.backups.image_backups import ImageBackup
from shoal.model.backups.image_verification import ImageVerification
from shoal.model.cluster_backups import SCHEDULED, BackupSchedule, ImageBackupStatus
from shoal.model.errors import InvalidArgument
from shoal.model.formats.image_reference import digest_in, parse_reference
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import UpdateState

LONGEST = timedelta(hours=2)
"""How long work on the repository of images may delay a backup before that is overdue."""


class NeededImage(Struct, frozen=True, kw_only=True):
    """An image that a service names by digest.

    Attributes:
        app: empty for a service that belongs to none.
        owner: the app, or else the service, for messages.
        is_from_deploy: its name shows that `shoal deploy` has built or uploaded it. False if
            only a rollback needs it, because it is no error if that one is gone.
    """

    name: str
    digest: str
    app: str
    owner: str
    is_from_deploy: bool


def needed_images(view: View) -> list[NeededImage]:
    """Return the images of all services, and of the last version of their apps.

    A change that has not finished may still fail, so it also needs those of its rollback.
    Review apps need none.
    """
    services = [s for s in view.services() if not is_review_app(view, app_of(s.spec.labels))]
    specs = [service.spec for service in services]
    earlier = [
        service.previous_spec
        for service in services
        if service.previous_spec is not None and service.update_status is not None
        if service.update_status.state is UpdateState.UPDATING
    ]
    for app in {app_of(spec.labels) for spec in specs} - {""}:
        versions = sorted(view.all_keyed(AppVersion, app), key=lambda each: -each.number)
        specs += versions[0].services.values() if versions else ()
        if versions and versions[0].state is VersionState.UNFINISHED:
            deployed = (
                v.services.values() for v in versions if v.state is VersionState.DEPLOYED
            )
            earlier += next(deployed, ())
    images = (
        *(replace(i, is_from_deploy=False) for spec in earlier for i in images_of(spec)),
        *(image for spec in specs for image in images_of(spec)),
    )
    found = {(image.owner, image.digest): image for image in images}
    return [found[key] for key in sorted(found)]


def images_of(spec: ServiceSpec) -> Iterator[NeededImage]:
    app = app_of(spec.labels)
    for name in image_names(spec):
        # Nodes delete a data image once its volume is filled, unless the service is global.
        if "@sha256:" not in name or (is_data_image(name) and spec.mode.global_ is None):
            continue
        try:
            repository = parse_reference(name).familiar_name
        except InvalidArgument:  # no node can have it
            continue
        is_built = bool(app) and repository == built_image_name(app, short_name(spec))
        yield NeededImage(
            name=name,
            digest=digest_in(name),
            app=app,
            owner=app or spec.name,
            is_from_deploy=is_built or is_uploaded(name),
        )


def by_app(images: Iterable[NeededImage]) -> dict[str, list[NeededImage]]:
    grouped = defaultdict[str, list[NeededImage]](list)
    for image in images:
        grouped[image.app].append(image)
    return dict(grouped)


def owners_of(images: Iterable[NeededImage], digests: Collection[str]) -> tuple[str, ...]:
    return tuple(sorted({image.owner for image in images if image.digest in digests}))


def image_backup_of(view: View) -> ImageBackup:
    """Return the record; it is stored only once there are images. Definitions need none."""
    return view.keyed(ImageBackup, SCHEDULED) or ImageBackup(id=ImageBackup.id_for(SCHEDULED))


def verification_of(view: View) -> ImageVerification | None:
    """Return the record of the checks, if it is about the schedule's place."""
    record = view.keyed(ImageVerification, SCHEDULED)
    schedule = view.keyed(BackupSchedule, SCHEDULED)
    is_there = record and schedule and record.storage == storage_name(schedule.spec.destination)
    return record if is_there else None


def image_status(view: View) -> ImageBackupStatus | None:
    """Return the result of the last scheduled backup; None without images or an error."""
    if view.keyed(BackupSchedule, SCHEDULED) is None:
        return None
    record, verification = image_backup_of(view), verification_of(view)
    error = record.error or (verification.error if verification is not None else "")
    if not (record.stored or record.unsaved or error):
        return None
    needed = needed_images(view)
    return ImageBackupStatus(
        stored=len(record.stored),
        unsaved_apps=owners_of(needed, set(record.unsaved)),
        lacks_restic=record.lacks_restic,
        error="" if paused_place(view) else error,  # it was the old cluster's
    )


def stored_digests(view: View) -> frozenset[str]:
    """Return the images that the schedule's destination is known to have."""
    record = view.keyed(ImageBackup, SCHEDULED)
    has_schedule = view.keyed(BackupSchedule, SCHEDULED) is not None
    return frozenset(record.stored if record is not None and has_schedule else ())


def without_copy(view: View, images: Iterable[NeededImage]) -> list[NeededImage]:
    """Return the images that neither the backups nor, as far as is known, a registry has."""
    record, stored = view.keyed(ImageBackup, SCHEDULED), stored_digests(view)
    made_here = {*record.stored, *record.unsaved} if record is not None else set()
    return [
        image
        for image in images
        if image.digest not in stored and (image.is_from_deploy or image.digest in made_here)
    ]
