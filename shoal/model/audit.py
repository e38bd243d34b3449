"""Who did what: callers, and the entries of the audit log and of the time line. Pure."""

from datetime import datetime
from enum import StrEnum

from typing_extensions import override

from shoal.model.json_names import SwarmJSON, always

AUDIT_PATH = "/shoal/v1/audit"
TIMELINE_PATH = "/shoal/v1/timeline"
HOST_AUDIT_PATH = "/shoal/v1/host/audit"


class CallerKind(StrEnum):
    """How a caller was recognised."""

    USER = "user"
    """A user of the host, at `docker.sock`."""
    CONTAINER = "container"
    """A container that has `docker.sock` mounted."""
    PERSON = "person"
    """Somebody who logged in, or showed a client certificate."""
    SHOAL = "shoal"
    """The cluster itself."""


class Caller(SwarmJSON, frozen=True, kw_only=True):
    """Who sent a request.

    Attributes:
        via: `socket`, `tcp` or `dashboard`.
        origin: the host's name for a caller at the socket, else the client's address.
        role: a person's role; callers at the socket have none, and may do everything.
    """

    kind: CallerKind
    name: str
    via: str = ""
    origin: str = ""
    role: str = ""

    @override
    def __str__(self) -> str:
        match self.kind:
            case CallerKind.USER:
                return f"{self.name}@{self.origin}"
            case CallerKind.CONTAINER:
                return f"container {self.name}@{self.origin}"
            case CallerKind.PERSON:
                return f"{self.name} ({', '.join(filter(None, (self.via, self.origin)))})"
            case CallerKind.SHOAL:
                return self.name


SHOAL = Caller(kind=CallerKind.SHOAL, name="shoal")


class Entry(SwarmJSON, frozen=True, kw_only=True):
    """Something that was done to an object, or happened to it.

    Attributes:
        kind: the object's: `service`, `node`, `container` and so on.
        action: a verb, such as `create`, `update`, `remove`, `exec` or `fail`.
        detail: what changed or why, in words; never a value that may be secret.
        host: where it happened, if that is one host.
        error: why a host did not carry the request out.
    """

    time: datetime
    caller: Caller
    kind: str
    action: str
    name: str = always("")
    detail: str = ""
    host: str = ""
    error: str = ""


class Entries(SwarmJSON, frozen=True, kw_only=True):
    """Entries, the newest first. `warnings` name the hosts whose entries are missing."""

    entries: tuple[Entry, ...]
    warnings: tuple[str, ...] = ()
