"""The stored records of the backups of apps' definitions, and of their restores."""

from collections.abc import Mapping
from datetime import datetime

from msgspec import Struct, field

from shoal.model.ids import NodeID
from shoal.model.objects import KeyedObject


class DefinitionBackup(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The backup state of an app's definition, keyed by the app's name.

    Attributes:
        round: the last `VolumeSchedule.round` that it has served.
        requested_at: when a user asked for a backup that is still to come.
        checked_at: when the last attempt read the app.
        saved_at: the last such time at which the backups had the definition.
        thinned_at: when its old definitions were last deleted.
    """

    table = "definition-backup"
    app: str
    round: int = 0
    requested_at: datetime | None = None
    checked_at: datetime | None = None
    saved_at: datetime | None = None
    thinned_at: datetime | None = None
    error: str = ""


class RestoredPaths(Struct, frozen=True, kw_only=True):
    """The anonymous volumes that a restore fills for a service; `names` is keyed by path."""

    node_id: NodeID
    hostname: str
    names: Mapping[str, str]


class OriginalApp(Struct, frozen=True, kw_only=True):
    """The app whose definition was restored. `cluster` is the beginning of its cluster's ID."""

    cluster: str
    created_at: datetime


class RestoredService(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Gives a restored service's app the backups of its original. Keyed by service ID."""

    table = "restored-service"
    original_app: OriginalApp | None = None


class ServiceArrival(Struct, frozen=True, kw_only=True):
    """The records of a restored service, which need its ID and so wait for its creation.

    Attributes:
        private_names, is_deployers_sidecar: its `PrivateRouteNames` and `DeployerSidecar`.
        original_app: for its `RestoredService`.
    """

    is_stopped: bool = False
    anonymous: RestoredPaths | None = None
    private_names: tuple[str, ...] = ()
    is_deployers_sidecar: bool = False
    original_app: OriginalApp | None = None


class AppArrival(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The services of a restored app that are still to be created, keyed by the app's name."""

    table = "app-arrival"
    services: Mapping[str, ServiceArrival] = field(default_factory=dict)


class ArrivingServers(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A restored app's uncreated services that must not become jobs, keyed by its name."""

    table = "arriving-servers"
    names: tuple[str, ...] = ()
