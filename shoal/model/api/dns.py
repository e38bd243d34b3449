"""The bodies of `/shoal/v1/dns`.

    GET    /shoal/v1/dns                    DnsStatus
    POST   /shoal/v1/dns/zones              ZoneRequest -> DnsStatus; tests the credential
    DELETE /shoal/v1/dns/zones/ZONE         DnsStatus; the records stay
    POST   /shoal/v1/dns/names              NamesRequest -> AddedNames
    POST   /shoal/v1/dns/names/remove       RemovalRequest -> DnsStatus
    POST   /shoal/v1/dns/pause, /resume     PauseRequest -> DnsStatus

The leader writes the records afterwards: a name is `pending` until it has tried.
"""

from datetime import datetime
from enum import StrEnum

from shoal.model.formats.json_names import FullJSON


class Provider(StrEnum):
    """Who serves a zone."""

    CLOUDFLARE = "cloudflare"
    DESEC = "desec"
    DIGITALOCEAN = "digitalocean"
    HETZNER = "hetzner"
    RFC2136 = "rfc2136"


class NameState(StrEnum):
    """The state of a name's records; docs/reference/dns-and-floating-ip.md has each value."""

    PUBLISHED = "published"
    PENDING = "pending"
    WAITING = "waiting"
    FAILING = "failing"
    PAUSED = "paused"
    REMOVING = "removing"


class NameStatus(FullJSON, frozen=True, kw_only=True):
    """A name with the IP addresses that it should have, and those at the provider.

    Attributes:
        state: a `NameState`; later releases may add values.
        address_from: the URL, without its query.
        message: the last error, or why the name waits.
    """

    name: str
    state: str
    wanted: tuple[str, ...] = ()
    published: tuple[str, ...] = ()
    address_from: str = ""
    message: str = ""


class ZoneStatus(FullJSON, frozen=True, kw_only=True):
    """A connected zone.

    Attributes:
        paused: "paused until" and a command; empty if it is not paused.
        error: why the last call of the provider failed.
    """

    name: str
    provider: str
    server: str = ""
    ttl: int = 0
    paused: str = ""
    error: str = ""
    failing_since: datetime | None = None
    names: tuple[NameStatus, ...] = ()


class DnsStatus(FullJSON, frozen=True, kw_only=True):
    """The output of `shoal dns ls`. Without a quorum, `is_current` is false."""

    zones: tuple[ZoneStatus, ...] = ()
    is_current: bool = True


class ZoneRequest(FullJSON, frozen=True, kw_only=True):
    """Connects a zone, or replaces its credential.

    Attributes:
        server: `HOST[:PORT]` for RFC 2136; otherwise optional, the URL of the provider's API.
        credential: the API token, or the text of a TSIG key's file.
    """

    zone: str = ""
    provider: str = ""
    server: str = ""
    credential: str = ""


class NamesRequest(FullJSON, frozen=True, kw_only=True):
    """Gives names to Shoal, or changes where their addresses come from."""

    names: tuple[str, ...] = ()
    address_from: str = ""
    take_over: bool = False


class AddedNames(FullJSON, frozen=True, kw_only=True):
    """`replaced` has the records that `take_over` replaces, as lines of a zone file."""

    names: tuple[str, ...] = ()
    replaced: tuple[str, ...] = ()


class RemovalRequest(FullJSON, frozen=True, kw_only=True):
    """Takes names from Shoal, and deletes their records unless `keep_records` is set."""

    names: tuple[str, ...] = ()
    keep_records: bool = False


class PauseRequest(FullJSON, frozen=True, kw_only=True):
    """The zones to pause or resume; none means all."""

    zones: tuple[str, ...] = ()
