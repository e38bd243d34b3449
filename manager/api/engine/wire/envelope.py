"""The fields common to all Swarm API objects. Pure."""

from datetime import datetime

from shoal.model.objects import EPOCH, Cluster, Config, Network, Node, Secret, Service, Task

_ZERO_TIME = "0001-01-01T00:00:00Z"
Json = dict[str, object]


def envelope(stored: Cluster | Config | Network | Node | Secret | Service | Task) -> Json:
    """Return the object's id, version, creation and update time."""
    return {
        "ID": stored.id,
        "Version": {"Index": stored.version},
        "CreatedAt": instant(stored.created_at),
        "UpdatedAt": instant(stored.updated_at),
    }


def instant(at: datetime | None) -> datetime | str:
    """Return the time, or Go's zero time if there is none."""
    return at if at is not None and at != EPOCH else _ZERO_TIME
