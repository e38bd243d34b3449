"""Backing up, restoring and moving volumes: routes, their bodies, and the stored hold."""

from collections.abc import Mapping
from datetime import datetime, timedelta

from msgspec import field

from shoal.model.api.apps import API_VERSION
from shoal.model.formats.json_names import FullJSON, SwarmJSON
from shoal.model.ids import NodeID
from shoal.model.objects import KeyedObject

VOLUME_PATH = f"/shoal/{API_VERSION}/volume"
"""With `?name=`; `&node=` leads to another host. So do `ARCHIVE_PATH` and `USE_PATH`."""
ARCHIVE_PATH = f"{VOLUME_PATH}/archive"
PLACES_PATH = f"{VOLUME_PATH}/places"
USE_PATH = f"{VOLUME_PATH}/use"
RESTORE_TARGET_PATH = f"{VOLUME_PATH}/restore-target"
HOLDS_PATH = f"{VOLUME_PATH}/holds"

HOLD_TIME = timedelta(seconds=30)


class VolumeUser(FullJSON, frozen=True, kw_only=True):
    """A running container that mounts a volume; `service` is empty unless it is a task."""

    id: str
    name: str
    service: str


class VolumeUse(FullJSON, frozen=True, kw_only=True):
    """A volume as its host sees it.

    `disk_used`: the bytes in use on its file system, a quick upper estimate of its size.
    """

    exists: bool = False
    has_files: bool = False
    labels: Mapping[str, str] = field(default_factory=dict)
    users: tuple[VolumeUser, ...] = ()
    disk_used: int | None = None


class VolumePlace(FullJSON, frozen=True, kw_only=True):
    """A host that has a volume. `waiting` says why tasks that belong there do not run yet.

    `is_starting`: they only get their images, or wait for their health checks.
    `anonymous`: the anonymous volumes that its services keep on this host.
    """

    node_id: str
    hostname: str
    is_claimed: bool
    waiting: tuple[str, ...]
    is_starting: bool = False
    is_outdated: bool = False
    is_down: bool = False
    anonymous: tuple[str, ...] = ()


class RestoreTarget(FullJSON, frozen=True, kw_only=True):
    """Where to restore a volume whose node is down or removed; empty if that is not the case.

    `obstacle` says why the volume's services cannot start there yet.
    """

    node_id: str = ""
    hostname: str = ""
    obstacle: str = ""


class HoldRequest(SwarmJSON, frozen=True, kw_only=True):
    """Volumes that are read on `source`, written on `target`, or moved between the two."""

    volumes: tuple[str, ...]
    source: str = ""
    target: str = ""


class HoldStatus(FullJSON, frozen=True, kw_only=True):
    """The answer to creating and renewing a hold.

    `stop_seconds`: how long the tasks that still use the volumes may take to stop.
    """

    id: str
    stopped: bool
    stop_seconds: float = 0


class VolumeHold(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Keeps tasks away from volumes while they are copied.

    It ends by itself `until`, so that services start again if its client dies. `stopped`: the
    leader has seen that no task uses the volumes any more.
    """

    table = "volume-hold"
    volumes: tuple[str, ...]
    source: NodeID | None = None
    target: NodeID | None = None
    until: datetime
    stopped: bool = False

    @property
    def name(self) -> str:
        return self.id.partition("/")[2]

    @property
    def nodes(self) -> tuple[NodeID, ...]:
        return tuple(node for node in (self.source, self.target) if node is not None)
