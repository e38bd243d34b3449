"""The stored records of `shoal dns`. Names are in lower-case ASCII, without the last dot."""

from collections.abc import Container, Mapping
from datetime import datetime

from msgspec import Struct

from shoal.model.ids import NodeID
from shoal.model.objects import EPOCH, KeyedObject

ADDRESSES = "ingress"
TTL_SECONDS = 60


def answering_name(domain: str, names: Container[str]) -> str | None:
    """Return the domain if it is among the names, or else the nearest wildcard above it.

    >>> answering_name("a.b.example.com", ["example.com", "*.example.com"])
    '*.example.com'
    """
    parents = domain.removeprefix("*.").split(".")
    wildcards = (".".join(["*", *parents[index:]]) for index in range(1, len(parents)))
    return next((name for name in (domain, *wildcards) if name in names), None)


class DnsName(Struct, frozen=True, kw_only=True):
    """A name that an admin has given to Shoal.

    Attributes:
        address_from: a URL that returns the name's IP address; empty for those of the nodes.
        takes_over: the next write may replace records that are not this cluster's.
        is_removed: the leader deletes its records, and then forgets it.
    """

    name: str
    address_from: str = ""
    takes_over: bool = False
    is_removed: bool = False


class DnsZone(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A zone with its credential, keyed by its name. `updated_at` is an admin's last change.

    Attributes:
        server: the name server for RFC 2136, or a URL that replaces the provider's own.
        sealed_credential: the token or TSIG key, encrypted and bound to the record's id.
        is_restored: a restore has paused it, not an admin.
    """

    table = "dns-zone"

    name: str
    provider: str
    server: str = ""
    sealed_credential: bytes = b""
    names: tuple[DnsName, ...] = ()
    is_paused: bool = False
    is_restored: bool = False


class DnsZoneState(KeyedObject, frozen=True, kw_only=True, gc=False):
    """What the leader last saw at the provider, keyed by the zone's name.

    Attributes:
        settings_at: `DnsZone.updated_at` at the last attempt.
        published: the IP addresses of each name that this cluster owns.
        cached_until: for each withdrawn IP address, when the last resolver forgets it.
        challenges: the published values of DNS-01 challenges.
        name_servers: the zone's name servers, as IP addresses or names.
        error: why the last attempt failed as a whole.
        errors: why single names failed; a challenge is listed by its value.
    """

    table = "dns-zone-state"

    settings_at: datetime = EPOCH
    published: Mapping[str, tuple[str, ...]] = {}
    ttl: int = TTL_SECONDS
    cached_until: Mapping[str, datetime] = {}
    challenges: tuple[str, ...] = ()
    name_servers: tuple[str, ...] = ()
    error: str = ""
    errors: Mapping[str, str] = {}
    failing_since: datetime | None = None


class NodeAddress(Struct, frozen=True, order=True):
    """One of a node's IP addresses for visitors."""

    node_id: NodeID
    address: str


class Lookup(Struct, frozen=True):
    """The IP address that a URL has returned twice, and why the last request failed."""

    address: str = ""
    error: str = ""


class DnsAddresses(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The IP addresses that the leader has chosen for all zones, keyed by `ADDRESSES`.

    Attributes:
        suspended: those that failed checks have removed, and that still fail.
        changed_at: the last change of `chosen`.
        note: why `chosen` is empty, or has the address of a node that does not serve.
        lookups: by the URL in `DnsName.address_from`.
    """

    table = "dns-addresses"

    chosen: tuple[NodeAddress, ...] = ()
    suspended: tuple[NodeAddress, ...] = ()
    changed_at: datetime = EPOCH
    note: str = ""
    lookups: Mapping[str, Lookup] = {}
