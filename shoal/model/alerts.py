"""What the store keeps about alerts. Pure.

Kinds and severities are plain texts, so that a manager can read those of a later version.
"""

from collections.abc import Mapping
from datetime import datetime

from msgspec import Struct, field

from shoal.model.objects import EPOCH, KeyedObject

ALERTS_PATH = "/shoal/v1/alerts"
CHANNELS_PATH = ALERTS_PATH + "/channels"
SILENCES_PATH = ALERTS_PATH + "/silences"
SETTINGS_PATH = ALERTS_PATH + "/settings"
SETTINGS_NAME = "settings"


class AlertSettings(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Times in seconds, and the dashboard's address for links.

    Attributes:
        delay: how long a problem must last to be told, and be gone to be resolved.
        repeat: between reminders; 0 for none.
        heartbeat: between calls of a heartbeat address.
    """

    table = "alert-settings"

    delay: int = 15
    repeat: int = 4 * 3600
    heartbeat: int = 60
    link: str = ""


class AlertChannel(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Where alerts go. `sealed` has its whole spec, since an address may be a credential.

    Attributes:
        destination: the part of the address that anybody may see.
        error: why the leader's last message did not arrive.
    """

    table = "alert-channel"

    name: str
    kind: str
    severity: str
    destination: str
    sealed: bytes
    error: str = ""


class AlertSilence(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Holds back the alerts of a service, a host, a kind or a cause, or `all`."""

    table = "alert-silence"

    match: str
    until: datetime
    by: str = ""
    comment: str = ""


class Delivery(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """What a channel was last told of an alert: a severity, `resolved`, or nothing yet."""

    told: str = ""
    at: datetime = EPOCH
    failures: int = 0


class Alert(KeyedObject, frozen=True, kw_only=True, gc=False):
    """One problem, from its beginning to its end. `cause` is the problem's id."""

    table = "alert"

    cause: str
    kind: str
    severity: str
    title: str
    reason: str
    services: tuple[str, ...] = ()
    hosts: tuple[str, ...] = ()
    resolved_at: datetime | None = None
    deliveries: Mapping[str, Delivery] = field(default_factory=dict)

    @property
    def name(self) -> str:
        """The id that users see, and that all messages about it carry."""
        return self.id.partition("/")[2]
