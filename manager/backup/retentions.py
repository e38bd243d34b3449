"""Which retention a destination has, and had. It changes only on request. Pure."""

from manager.backup.storage_names import storage_name
from manager.state.keyed_changes import edit
from manager.state.view import View
from shoal.model.api.schedule_changes import DEFAULT_KEEP
from shoal.model.backups.former_retentions import FormerRetention, FormerRetentions
from shoal.model.backups.volume_backups import VolumeSchedule
from shoal.model.changes import Change
from shoal.model.cluster_backups import SCHEDULED, BackupSchedule, Destination
from shoal.model.volumes.retention import Retention

_MOST_PLACES = 16


def _places(view: View) -> dict[str, FormerRetention]:
    """Return the last retention of each known destination; the schedule's comes last."""
    record = view.keyed(FormerRetentions, SCHEDULED)
    places = {place.storage: place for place in (record.places if record else ())}
    if (schedule := view.keyed(BackupSchedule, SCHEDULED)) is not None:
        storage = storage_name(schedule.spec.destination)
        former = places.pop(storage, None)
        volumes = former.volumes if former else None
        if (selected := view.keyed(VolumeSchedule, SCHEDULED)) is not None:
            volumes = selected.retention
        places[storage] = FormerRetention(
            storage=storage, keep=schedule.spec.keep, volumes=volumes
        )
    return places


def last_at(view: View, destination: Destination) -> FormerRetention | None:
    return _places(view).get(storage_name(destination))


def remembering(view: View) -> tuple[Change, ...]:
    """Return the changes to write when the schedule or its volumes leave their destination."""
    places = tuple(_places(view).values())[-_MOST_PLACES:]
    return edit(view, FormerRetentions, SCHEDULED, None, places=places) if places else ()


def unchanged_keep(view: View, destination: Destination | None) -> int:
    """Return the number of cluster backups to keep if a request names none."""
    if (schedule := view.keyed(BackupSchedule, SCHEDULED)) is not None:
        return schedule.spec.keep
    return next((place.keep for place in _nearest(view, destination)), DEFAULT_KEEP)


def unchanged_retention(view: View, destination: Destination | None) -> Retention:
    """Return the retention of volumes, for the periods that a request does not name."""
    if (selected := view.keyed(VolumeSchedule, SCHEDULED)) is not None:
        return selected.retention
    known = (place.volumes for place in _nearest(view, destination) if place.volumes)
    return next(known, Retention())


def _nearest(view: View, destination: Destination | None) -> list[FormerRetention]:
    """Return the destination's own retention, and then all from the latest to the earliest."""
    own = last_at(view, destination) if destination is not None else None
    return [*([own] if own else []), *reversed(_places(view).values())]
