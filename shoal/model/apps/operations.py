"""The record of who is changing an app. Pure."""

from collections.abc import Mapping
from datetime import datetime
from enum import StrEnum

from msgspec import Struct

from shoal.model.access.audit import Caller
from shoal.model.objects import KeyedObject


class OperationKind(StrEnum):
    """A kind of command that changes an app. The value is its name in messages."""

    RELEASE = "deploy or rollback"
    AMENDMENT = "change"
    """A setting, an edit, a fix or an update: it starts no stopped service."""
    AUTOMATIC = "automatic deploy"
    START = "start"
    RESTART = "restart"
    STOP = "stop"
    REMOVAL = "removal"
    RESTORE = "restore"
    MOVE = "move"


class LifecycleOrder(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """What the leader needs to finish a start, restart or stop.

    Attributes:
        names: the services as the request names them; none for the whole app.
        followers: the full names of the services that restart with those.
        timeout: in seconds; 0 for the defaults.
        account: as in `AppRollout`.
    """

    names: tuple[str, ...] = ()
    followers: tuple[str, ...] = ()
    timeout: int = 0
    caller: Caller
    account: str = ""
    began_at: datetime


class Operation(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """An admitted command. Services have their full names.

    Attributes:
        uid: for a rollout, that of its record. The leader changes it when it continues another.
        services: those that it leaves running, or stopped.
        left: those that it has yet to write.
        lost: those that a later command has taken over, with the kind of that command.
        order: None for a rollout, which has a record of its own.
        beats: rises while a manager carries the order out.
    """

    uid: str
    kind: OperationKind
    services: tuple[str, ...] = ()
    left: tuple[str, ...] = ()
    lost: Mapping[str, OperationKind] = {}
    order: LifecycleOrder | None = None
    beats: int = 0


class AppOperations(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The commands that are changing an app, oldest first. Keyed by the app.

    Attributes:
        number: rises with each admission, so that two of them never miss each other.
        working_urls: those that worked before a stop or restart, until they work again.
        served_urls: those of them that responded with 2xx or 3xx.
    """

    table = "app-operations"

    number: int = 0
    running: tuple[Operation, ...] = ()
    working_urls: tuple[str, ...] = ()
    served_urls: tuple[str, ...] = ()

    @property
    def app(self) -> str:
        return self.id.partition("/")[2]
