"""Requests and responses of replicated volumes.

    GET    /shoal/v1/replicated-volumes                  a list of ReplicatedVolumeStatus
    POST   /shoal/v1/replicated-volumes/replicate        ReplicateRequest -> VolumeChange
    POST   /shoal/v1/replicated-volumes/move             MoveRequest -> VolumeChange
    POST   /shoal/v1/replicated-volumes/promote          PromoteRequest -> VolumeChange
    DELETE /shoal/v1/replicated-volumes/NAME             deletes both copies -> VolumeChange

With `?check=1`, a request changes nothing and returns what it would do. Otherwise it is stored,
and the leader carries it out in the background: clients poll the list while a volume `is_busy`.
"""

from datetime import datetime
from enum import StrEnum

from shoal.model.formats.json_names import FullJSON


class CopyState(StrEnum):
    """What a copy holds. Only `primary` and `current` have every acknowledged write."""

    PRIMARY = "primary"
    CURRENT = "current"
    SYNCING = "syncing"
    """It is being filled or is catching up, and cannot be used until that ends."""
    STALE = "stale"


class VolumeState(StrEnum):
    """The state of a replicated volume as a whole."""

    OK = "ok"
    ONE_COPY = "one copy only"
    UNAVAILABLE = "unavailable"
    """No current copy is on a node that is up and can run its services."""
    UNCONFIRMED = "unconfirmed"
    """The cluster was restored, and it is not known yet which copy is current."""
    UNKNOWN = "unknown"
    """The manager has no quorum. The other fields are what it last knew."""
    CREATING = "creating"
    CONVERTING = "converting"
    CONVERTING_BACK = "converting back"
    MOVING = "moving"
    REMOVING = "removing"
    PLAIN = "not replicated"
    """Its conversion has failed. Only the list of replicated volumes has such entries."""


class CopyStatus(FullJSON, frozen=True, kw_only=True):
    """One copy of a volume.

    Attributes:
        node: the ID of its node.
        is_down: its node is down or removed; `state` is what the copy last held.
        stale_since: when it stopped being current; None if it is, or never was.
        percent: the progress of a `syncing` copy, if known.
        error: what its node reports, such as a full disk.
    """

    node: str
    hostname: str
    state: CopyState
    is_down: bool = False
    stale_since: datetime | None = None
    percent: int | None = None
    error: str = ""


class ReplicatedVolumeStatus(FullJSON, frozen=True, kw_only=True):
    """A replicated volume and its copies, the primary first.

    Attributes:
        services: the full names of the services that mount it.
        message: the reason for a state other than `ok`, and what to do about it.
        is_busy: it is being created, converted, moved or removed.
        failure: why the last request was given up, if it was.
        current_copies: how many copies have every acknowledged write and are up.
        size: the bytes of its file system, which each copy reserves; `used` of them hold data.
    """

    name: str
    app: str = ""
    services: tuple[str, ...] = ()
    state: VolumeState
    message: str = ""
    is_busy: bool = False
    failure: str = ""
    copies: tuple[CopyStatus, ...] = ()
    current_copies: int = 0
    size: int = 0
    used: int | None = None


class ReplicateRequest(FullJSON, frozen=True, kw_only=True):
    """Convert plain volumes to replicated ones, or with `off` convert them back.

    Attributes:
        node: the node whose volume is meant, if several have one of that name.
        size: the least size of each, such as `10g`; by default twice its data, or 2 GiB.
    """

    volumes: tuple[str, ...] = ()
    off: bool = False
    node: str = ""
    size: str = ""


class MoveRequest(FullJSON, frozen=True, kw_only=True):
    """Make the node `to` the primary of volumes; it gets a copy first if it has none."""

    volumes: tuple[str, ...] = ()
    to: str = ""


class PromoteRequest(FullJSON, frozen=True, kw_only=True):
    """Use the copies on `node`, even if they are stale or unconfirmed. This can lose data."""

    volumes: tuple[str, ...] = ()
    node: str = ""


class VolumeChange(FullJSON, frozen=True, kw_only=True):
    """What a request does.

    Attributes:
        volumes: the volumes that change, which may be more than were named; none if there is
            nothing to do.
        node: the name of the node on which their services run afterwards.
        effects: sentences that say what stops, is lost and is kept.
        confirmations: as `confirmed` in its query, they limit a promotion to these effects.
    """

    volumes: tuple[str, ...] = ()
    node: str = ""
    effects: tuple[str, ...] = ()
    confirmations: tuple[str, ...] = ()
