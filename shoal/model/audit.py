"""Who did what: callers, and the entries of the audit log and of the time line. Pure."""

from collections.abc import Iterable
from datetime import datetime
from enum import StrEnum
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace
from typing_extensions import override

from shoal.model.formats.json_names import SwarmJSON, always

AUDIT_PATH = "/shoal/v1/audit"
TIMELINE_PATH = "/shoal/v1/timeline"
HOST_AUDIT_PATH = "/shoal/v1/host/audit"

KEPT_ENTRIES = 10_000
_MAX_TEXT_BYTES = 300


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

    @property
    def is_limited(self) -> bool:
        return self.role not in ("", "admin")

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

    time: Annotated[datetime, Meta(tz=True)]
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


def bounded(entry: Entry) -> Entry:
    """Return the entry with texts of limited length, so that a log has a limited size."""
    return replace(
        entry, action=_cut(entry.action), name=_cut(entry.name), detail=_cut(entry.detail)
    )


def _cut(text: str) -> str:
    encoded = text[: _MAX_TEXT_BYTES + 1].encode(errors="replace")
    ending = "..." if len(encoded) > _MAX_TEXT_BYTES else ""
    return encoded[:_MAX_TEXT_BYTES].decode(errors="ignore") + ending


class Selection(Struct, frozen=True, kw_only=True):
    """The entries that a reader wants: from `since` on, and before `until`.

    Attributes:
        kinds: empty for all.
        caller: a part of the caller's description, in any letter case.
        search: words that must all be somewhere in the entry, in any letter case.
    """

    limit: int = 100
    since: datetime | None = None
    until: datetime | None = None
    kinds: frozenset[str] = frozenset()
    caller: str = ""
    search: str = ""

    def matches(self, entry: Entry) -> bool:
        if (
            (self.since is not None and entry.time < self.since)
            or (self.until is not None and entry.time >= self.until)
            or (self.kinds and entry.kind not in self.kinds)
            or (self.caller and self.caller.casefold() not in str(entry.caller).casefold())
        ):
            return False
        parts = (entry.caller.name, entry.kind, entry.action, entry.name, entry.detail)
        text = " ".join((*parts, entry.host, entry.error)).casefold()
        return all(word in text for word in self.search.casefold().split())

    def newest(self, entries: Iterable[Entry]) -> list[Entry]:
        """Return the newest entries up to the limit, the newest first."""
        return sorted(entries, key=lambda entry: entry.time, reverse=True)[: self.limit]
