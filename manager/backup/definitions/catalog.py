"""The snapshots of apps' definitions: which one a backup of volumes belongs to. Pure.

A definition is stored only when it has changed. It is valid from its time until the next one's.
"""

from collections.abc import Collection, Iterable, Sequence
from datetime import datetime
from itertools import pairwise

from manager.backup.definitions.definition import AppDefinition
from manager.backup.storage.repository_retention import expired
from shoal.common.backup.restic import Snapshot
from shoal.model.volumes.retention import Retention

_CREATED = "created"


def definition_tags(
    definition: AppDefinition, digest: str, created: datetime
) -> dict[str, str]:
    volumes = sorted({volume.name for volume in definition.volumes if not volume.is_excluded})
    tags = {"content": digest, _CREATED: created.isoformat()}
    return tags | ({"volumes": " ".join(volumes)} if volumes else {})


def app_created_at(definition: Snapshot) -> datetime:
    """Return when the definition's app was created.

    COMPAT(stored 0.7): Its definitions lack the tag, and show only that the app existed then.
    """
    created = definition.tags.get(_CREATED)
    return datetime.fromisoformat(created) if created else definition.time


def is_current(definition: Snapshot, digest: str, created: datetime) -> bool:
    """Whether a stored definition has this content, and is not that of an earlier app."""
    existed_at = max(app_created_at(definition), definition.time)
    return definition.tags.get("content") == digest and created <= existed_at


def of_app(definitions: Iterable[Snapshot], app: str) -> list[Snapshot]:
    return [snapshot for snapshot in definitions if snapshot.tags.get("app") == app]


def volume_names(definitions: Iterable[Snapshot]) -> set[str]:
    """Return the repositories of the volumes that any of these definitions has."""
    return {name for one in definitions for name in one.tags.get("volumes", "").split()}


def valid_at(definitions: Sequence[Snapshot], time: datetime | None) -> Snapshot | None:
    """Return one app's definition of a time, or its newest; the oldest comes first."""
    return next((s for s in reversed(definitions) if time is None or s.time <= time), None)


def expired_definitions(
    definitions: Sequence[Snapshot],
    backups: Collection[datetime],
    retention: Retention,
    now: datetime,
) -> list[Snapshot]:
    """Return one app's definitions to delete, given the times of its volumes' backups.

    Those without volumes have the retention of a volume. The newest always stays.
    """
    thinned = {snapshot.id for snapshot in expired(definitions, retention, now)}
    return [
        definition
        for definition, following in pairwise(definitions)
        if not any(definition.time <= time < following.time for time in backups)
        if definition.id in thinned or volume_names([definition])
    ]
