"""Databases and uploads that a node has found outside a container's named volumes. Pure."""

from datetime import datetime, timedelta
from enum import StrEnum

from shoal.model.formats.json_names import SwarmJSON

UPLOADS = "uploads"
REPORTED_FOR = timedelta(days=7)
"""How long the data of an ended container is reported."""


class FoundData(SwarmJSON, frozen=True, kw_only=True):
    """A database or a directory of uploads.

    Attributes:
        kind: `UPLOADS`, or the name of a database, such as `SQLite`.
        path: the file or directory in the container.
        directory: the directory that a volume would have to cover.
        has_image_files: a volume at `directory` would hide other files of the image.
        owner: `UID:GID`; empty for root.
        anonymous_volume: the mount path of the anonymous volume that holds it, if one does.
    """

    kind: str
    path: str
    directory: str
    has_image_files: bool = False
    owner: str = ""
    anonymous_volume: str = ""


class ContainerData(SwarmJSON, frozen=True, kw_only=True):
    """What a node has found in a task's container. The task may no longer be stored.

    Attributes:
        service: the ID of the task's service.
        container: its ID; empty once it is removed.
        ended_at: None while it runs.
        mounts: the paths at which it has mounts.
        snapshots: what Redis has saved in anonymous volumes without being configured to. It may
            be a cache, so it only counts against moving the task.
    """

    service: str
    container: str = ""
    started_at: datetime
    ended_at: datetime | None = None
    mounts: tuple[str, ...] = ()
    found: tuple[FoundData, ...] = ()
    snapshots: tuple[FoundData, ...] = ()

    def run_time(self, now: datetime) -> timedelta:
        return (self.ended_at or now) - self.started_at

    def is_reported(self, now: datetime) -> bool:
        return self.ended_at is None or now - self.ended_at < REPORTED_FOR


class LeftBecause(StrEnum):
    """Why a task has not got files of the container before it."""

    FAILED_START = "failed-start"
    """Its program started only without them."""
    FAILED_COPY = "failed-copy"
    MOVED = "moved"
    """A reboot, a drain, a failover or rebalancing has moved it to another node."""
    LATE_CHANGES = "late-changes"
    """The old container changed them after they were copied for a start-first restart."""


class LeftFiles(SwarmJSON, frozen=True, kw_only=True):
    """Files that only an ended container has, although its task has started again.

    Attributes:
        service: the ID of the task's service.
    """

    service: str
    container: str
    ended_at: datetime
    because: LeftBecause
    paths: tuple[str, ...]
