"""Callers, and the entries of the audit log and the activity log. Pure."""

from collections.abc import Callable, Iterable
from datetime import datetime
from enum import StrEnum
from typing import Annotated, override

from msgspec import Meta, Struct
from msgspec.structs import replace

from shoal.model.formats.json_names import SwarmJSON, always

KEPT_ENTRIES = 10_000
_MAX_TEXT_BYTES = 300
_OF = " of "


class CallerKind(StrEnum):
    """How a caller was identified."""

    USER = "user"
    """A Unix user of the host, connected to `docker.sock`."""
    CONTAINER = "container"
    """A container that has `docker.sock` mounted."""
    PERSON = "person"
    """A user who signed in or presented a client certificate."""
    SHOAL = "shoal"
    """The cluster itself."""


class Caller(SwarmJSON, frozen=True, kw_only=True):
    """The identity of the client that sent a request.

    Attributes:
        via: `socket`, `tcp` or `dashboard`.
        origin: the host's name for a caller at the socket, else the client's address.
        role: a signed-in user's role; callers at the socket have none, and full access. For a
            user limited to apps it names them, as in `deployer of blog,shop`.
    """

    kind: CallerKind
    name: str
    via: str = ""
    origin: str = ""
    role: str = ""

    @property
    def is_limited(self) -> bool:
        return self.role not in ("", "admin")

    @property
    def is_viewer(self) -> bool:
        return self.role.partition(_OF)[0] == "viewer"

    @property
    def apps(self) -> tuple[str, ...]:
        """The apps that the caller is limited to; empty for a caller without that limit."""
        names = self.role.partition(_OF)[2]
        return tuple(names.split(",")) if names else ()

    def limited_to(self, app: str) -> Caller:
        """Return the caller as a deployer of one app."""
        return replace(self, role=role_text("deployer", [app]))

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


def role_text(role: str, apps: Iterable[str]) -> str:
    """Return a `Caller.role`.

    >>> role_text("deployer", ["blog", "shop"]), role_text("viewer", [])
    ('deployer of blog,shop', 'viewer')
    """
    return _OF.join(filter(None, (role, ",".join(apps))))


class Entry(SwarmJSON, frozen=True, kw_only=True):
    """A log entry: an action on an object, or an event that affected it.

    Attributes:
        kind: the object's kind: `service`, `node`, `container` and so on.
        action: a verb, such as `create`, `update`, `remove`, `exec` or `fail`.
        detail: what changed or why; never a value that may be secret.
        host: the node on which it happened, if it was on one.
        error: why the node failed to carry out the request.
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
    """Truncate an entry's strings, so that the log's size is bounded."""
    return replace(
        entry,
        action=clipped(entry.action),
        name=clipped(entry.name),
        detail=clipped(entry.detail),
    )


def clipped(text: str) -> str:
    """Truncate a user's text for a record."""
    encoded = text[: _MAX_TEXT_BYTES + 1].encode(errors="replace")
    ending = "..." if len(encoded) > _MAX_TEXT_BYTES else ""
    return encoded[:_MAX_TEXT_BYTES].decode(errors="ignore") + ending


class Selection(Struct, frozen=True, kw_only=True):
    """A filter for log entries. `since` is inclusive and `until` exclusive.

    Attributes:
        kinds: empty for all.
        caller: a case-insensitive substring of the caller's description.
        search: words that must all occur in the entry, ignoring case.
        only: whether the reader may see an entry.
    """

    limit: int = 100
    since: datetime | None = None
    until: datetime | None = None
    kinds: frozenset[str] = frozenset()
    caller: str = ""
    search: str = ""
    only: Callable[[Entry], bool] | None = None

    def matches(self, entry: Entry) -> bool:
        if (
            (self.since is not None and entry.time < self.since)
            or (self.until is not None and entry.time >= self.until)
            or (self.only is not None and not self.only(entry))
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
