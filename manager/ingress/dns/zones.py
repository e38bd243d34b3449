"""Finds the zone of a name, and says whether Shoal may write to it. Pure."""

from collections.abc import Iterator

from manager.view import View, awaits_take_over
from shoal.model.ingress.dns_records import (
    ADDRESSES,
    DnsAddresses,
    DnsName,
    DnsZone,
    DnsZoneState,
)
from shoal.model.take_over import UNTIL_TAKE_OVER

RESUME_COMMAND = "shoal dns resume"


def state_of(view: View, zone: DnsZone) -> DnsZoneState:
    blank = DnsZoneState(id=DnsZoneState.id_for(zone.name))
    return view.keyed(DnsZoneState, zone.name) or blank


def stored_addresses(view: View) -> DnsAddresses:
    blank = DnsAddresses(id=DnsAddresses.id_for(ADDRESSES))
    return view.keyed(DnsAddresses, ADDRESSES) or blank


def why_paused(view: View, zone: DnsZone) -> str:
    """Return "paused until" and the command that ends the pause; "" if there is none."""
    if awaits_take_over(view):
        return UNTIL_TAKE_OVER
    return f"paused until `{RESUME_COMMAND}`" if zone.is_paused else ""


def managed_names(view: View) -> Iterator[tuple[DnsZone, DnsName]]:
    """Yield the names that admins have added and not removed."""
    for zone in view.all_keyed(DnsZone):
        yield from ((zone, name) for name in zone.names if not name.is_removed)
