"""Finds the zone of a name, and says whether Shoal may write to it. Pure."""

from collections.abc import Iterator

from manager.state.pauses import why_paused
from manager.state.view import View
from shoal.model.ingress.dns_records import (
    ADDRESSES,
    DnsAddresses,
    DnsName,
    DnsZone,
    DnsZoneState,
    answering_name,
)


def state_of(view: View, zone: DnsZone) -> DnsZoneState:
    blank = DnsZoneState(id=DnsZoneState.id_for(zone.name))
    return view.keyed(DnsZoneState, zone.name) or blank


def stored_addresses(view: View) -> DnsAddresses:
    blank = DnsAddresses(id=DnsAddresses.id_for(ADDRESSES))
    return view.keyed(DnsAddresses, ADDRESSES) or blank


def managed_names(view: View) -> Iterator[tuple[DnsZone, DnsName]]:
    """Yield the names that admins have added and not removed."""
    for zone in view.all_keyed(DnsZone):
        yield from ((zone, name) for name in zone.names if not name.is_removed)


def name_answering(view: View, domain: str) -> tuple[DnsZone, DnsName] | None:
    """Return the managed name that is the domain, or else the nearest wildcard above it."""
    names = {name.name: (zone, name) for zone, name in managed_names(view)}
    return names.get(answering_name(domain, names) or "")


def why_no_challenges(view: View, domain: str) -> str | None:
    """Return "" if Shoal can publish a challenge for the domain, and None if it has no zone."""
    if (found := name_answering(view, domain)) is None:
        return None
    zone, name = found
    if paused := why_paused(view, zone):
        return f"changes of {zone.name} are {paused}"
    is_published = name.name in state_of(view, zone).published
    return "" if is_published else f"{name.name} is not published: see `shoal dns ls`"


def zone_answering(view: View, domain: str) -> DnsZone | None:
    """Return the zone in which Shoal may publish a DNS-01 challenge for the domain.

    Deployers choose domains, so a connected zone is not enough: the name must be an admin's.
    """
    found = name_answering(view, domain)
    return found[0] if found is not None else None
