"""A cluster that `shoal cluster create --from` has made from a backup, on other hosts.

    POST /shoal/v1/recreate                      a line of Origin, then a snapshot -> Contents
    GET  /shoal/v1/recreation                    RecreationStatus, or null in another cluster
    POST /shoal/v1/recreation                    Origin; once the hosts have joined
    POST /shoal/v1/recreation/restore            LostDataRequest -> LostDataRestore
    POST /shoal/v1/recreation/start              StartRequest
    GET  /shoal/v1/recreation/later-apps         LaterApps
    POST /shoal/v1/recreation/definition         LostDataRequest -> LaterDefinition

The first route is a host's.
"""

from collections.abc import Mapping
from datetime import datetime

from msgspec import Struct, field

from shoal.model.api.volume_backups import BackupSource, RestoreStatus
from shoal.model.formats.json_names import FullJSON
from shoal.model.objects import KeyedObject

RECREATED = "cluster"


class NodeCopy(Struct, frozen=True, kw_only=True, gc=False):
    """The volume that a global service had on the old node `hostname`.

    Attributes:
        snapshot: the one that was chosen for it, if any yet.
        restored_on: the ID of the new node that has got it.
    """

    app: str
    volume: str
    hostname: str
    snapshot: str = ""
    restored_on: str = ""

    @property
    def description(self) -> str:
        return f"{self.volume} of node {self.hostname}"


class Recreation(KeyedObject, frozen=True, kw_only=True, gc=False):
    """What the new cluster remembers of the old one, keyed by `RECREATED`.

    Attributes:
        mark: tells this cluster from others with its ID.
        at: volumes are restored from their newest backups up to this time.
        homes: the hostnames of the old nodes that had volumes, sorted.
        labels: those of the old nodes by hostname, until a new node with that name has them.
        held: the spec versions of the services that are stopped until their app has its data.
        without_data: the services that stay stopped: those whose volumes are named after nodes,
            and those of review apps that must be built again.
        replicated: the volumes that had two copies.
        excluded: the volumes that begin empty, because a label keeps them out of the backups.
    """

    table = "recreation"
    mark: str
    backup_taken_at: datetime
    at: datetime | None = None
    homes: tuple[str, ...] = ()
    labels: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    held: Mapping[str, int] = field(default_factory=dict)
    without_data: tuple[str, ...] = ()
    replicated: tuple[str, ...] = ()
    excluded: tuple[str, ...] = ()


class RecreationProgress(KeyedObject, frozen=True, kw_only=True, gc=False):
    """How far global services and later definitions are restored; keyed by `RECREATED`.

    Attributes:
        copies: the volumes of global services that the backups may have.
        unsaved: describes the volumes of global services that have no backup, and begin empty.
        replacing: the apps that are getting a newer definition, each with the names of the
            services that a user had stopped.
        replaced: the apps that have got it, or that a user has chosen to run without it.
    """

    table = "recovery-progress"
    copies: tuple[NodeCopy, ...] = ()
    unsaved: tuple[str, ...] = ()
    replacing: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    replaced: tuple[str, ...] = ()


class Origin(FullJSON, frozen=True, kw_only=True):
    """Where the images and volumes are; without a `source`, at the schedule's place.

    Attributes:
        passphrase: without a `source`, the one that has replaced the schedule's, if any.
    """

    source: BackupSource | None = None
    passphrase: str = ""
    at: datetime | None = None


class LostDataRequest(FullJSON, frozen=True, kw_only=True):
    """Names the app whose lost volumes, or whose newer definition, to restore."""

    app: str = ""


class LostDataRestore(FullJSON, frozen=True, kw_only=True):
    """The restore that runs now, if any, and sentences about the volumes that it leaves out."""

    restore: RestoreStatus | None = None
    restored: tuple[str, ...] = ()
    left_out: tuple[str, ...] = ()
    cautions: tuple[str, ...] = ()


class StartRequest(FullJSON, frozen=True, kw_only=True):
    """Start the held services, except those of the apps that still get images or data.

    With `in_order`, a service waits for its dependencies. Repeat the request while the status
    has a service that `is_held`.
    """

    except_apps: tuple[str, ...] = ()
    in_order: bool = False


class LaterApps(FullJSON, frozen=True, kw_only=True):
    """The apps that were first deployed after the cluster's backup, and those `changed`."""

    apps: tuple[str, ...] = ()
    changed: tuple[str, ...] = ()


class LaterDefinition(FullJSON, frozen=True, kw_only=True):
    """`defined_at` is the time of the definition that the app has got now, if any."""

    defined_at: datetime | None = None
    obstacles: tuple[str, ...] = ()
    remarks: tuple[str, ...] = ()


class RecreatedService(FullJSON, frozen=True, kw_only=True):
    """A service that should run.

    Attributes:
        is_ready: its verdict is that it works; with `is_stuck`, that it has failed.
        is_held: it starts once its dependencies are ready.
        reason: what it waits for, or why it has failed.
    """

    name: str
    app: str = ""
    is_ready: bool = False
    is_stuck: bool = False
    is_held: bool = False
    reason: str = ""


class RecreationStatus(FullJSON, frozen=True, kw_only=True):
    """How far the new cluster is.

    Attributes:
        awaited_images: the apps whose images are still to be fetched from the backups.
        awaited_data: the apps that have a volume on an old node, or a running restore.
        to_replicate: restored volumes that had two copies, and can get their second one now.
        obstacles: sentences about what keeps apps from running with their data.
        remarks: sentences about what else the user has to do or know.
    """

    cluster_id: str
    backup_taken_at: datetime
    awaited_images: tuple[str, ...] = ()
    awaited_data: tuple[str, ...] = ()
    to_replicate: tuple[str, ...] = ()
    services: tuple[RecreatedService, ...] = ()
    obstacles: tuple[str, ...] = ()
    remarks: tuple[str, ...] = ()
