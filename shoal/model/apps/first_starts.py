"""The starts of an app that may import or migrate data: the next ones, and the begun ones."""

from collections.abc import Mapping
from datetime import datetime

from msgspec import Struct

from shoal.model.ids import NodeID, ServiceID, TaskID
from shoal.model.objects import KeyedObject


class FirstStart(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """What is new for a service whose tasks have not been ready since.

    Attributes:
        has_new_data: the service is new, has a new volume, or its data was restored or removed.
        images: the digests, or else the names, of images that no deploy has built. There are
            two while a rollout has yet to replace one that was not ready either.
        nodes: if any, it holds only on these. They were absent when the others got ready.
        finished: by `Migration.place`, the image with which a task has been ready there.
            Further tasks of that image have nothing left to migrate.
        built: like `images`, those that a deploy has built. Their tasks count only while their
            nodes see signs of a migration.
    """

    has_new_data: bool = False
    images: tuple[str, ...] = ()
    nodes: tuple[NodeID, ...] = ()
    finished: Mapping[str, str] = {}
    built: tuple[str, ...] = ()


class FirstStarts(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Keyed by the app; `services` by their full names. It exists only while it has some.

    It also has services without data, because only a node knows the volumes of an image.
    """

    table = "first-starts"

    services: Mapping[str, FirstStart] = {}


class Migration(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A task that may have begun an import or a migration, and has never been ready.

    Attributes:
        service: the full name; for a canary, that of the service which it copies.
        service_id: of the task, so that of a canary's own service.
        place: the task's slot or node, if the service has data of its own.
        began_at: when the task was created.
        data: the volumes and host paths that it may write to, also through other services.
        is_import: the service's own data was new to it.
        is_job: a service awaits the task, which counts as ready once it has completed.
        restore: the `AppRestore.run` that had last replaced the app's data at that time.
        is_unconfirmed: the node was lost before it could report the start.
        is_reported: nodes have listed a volume of `data`, so its absence means its removal.
        has_exited: the task has init scripts, and has ended by itself.
        is_interrupted: the task was stopped, killed or lost; or its scripts were then skipped.
        is_settled: the service has been ready or has exited since the interruption.
        is_accepted: a user has ended the warning. The entry stays until it is settled.
    """

    service: str
    service_id: ServiceID
    task: TaskID
    node: NodeID
    image: str
    place: str = ""
    began_at: datetime
    data: tuple[str, ...] = ()
    is_import: bool = False
    is_job: bool = False
    restore: str = ""
    is_unconfirmed: bool = False
    is_reported: bool = False
    has_exited: bool = False
    is_interrupted: bool = False
    is_settled: bool = False
    is_accepted: bool = False


class Migrations(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Keyed by the app; the oldest first. It lasts as long as the app's data."""

    table = "migrations"

    begun: tuple[Migration, ...] = ()
