"""The number of replicas that autoscaling has chosen. Pure."""

from datetime import datetime

import msgspec

from shoal.model.objects import KeyedObject

KEPT_CHANGES = 10


class ScaleChange(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """One change of the number; `reason` is a phrase with the measured load."""

    time: datetime
    before: int
    after: int
    reason: str


class ServiceScale(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The replicas of an autoscaled service, keyed by service ID; 0 means asleep.

    It is written only when `replicas` or `is_closed` changes. Read it with
    `manager.state.replicas`.

    Attributes:
        spec_version: of the service at the last change. Any later update wakes the service.
        is_closed: the service is about to sleep: its tasks run, but new requests are held.
        changes: the last `KEPT_CHANGES` changes, the oldest first.
    """

    table = "scale"

    replicas: int
    service_name: str = ""
    spec_version: int = 0
    is_closed: bool = False
    changes: tuple[ScaleChange, ...] = ()
