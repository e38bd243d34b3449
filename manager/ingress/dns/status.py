"""What each zone should contain, and the status that `shoal dns ls` shows. Pure."""

from collections.abc import Iterable

from manager.ingress.dns.addresses import CHECKING
from manager.ingress.dns.settings import shown_url
from manager.ingress.dns.zone_edits import Wish, WishedName
from manager.ingress.dns.zones import state_of, stored_addresses, zone_answering
from manager.state.pauses import why_paused
from manager.state.view import View, floating_ip_of, public_addresses_of
from shoal.model.api.dns import DnsStatus, NameState, NameStatus, ZoneStatus
from shoal.model.formats.addresses import family_of
from shoal.model.ingress.certificates import CertificateOrder
from shoal.model.ingress.dns_records import DnsName, DnsZone, Lookup
from shoal.model.nodes.public_addresses import is_private


def wanted_addresses(view: View, name: DnsName) -> tuple[tuple[str, ...], str]:
    """Return a name's IP addresses, and why they are missing or may not serve visitors."""
    stored = stored_addresses(view)
    if name.address_from:
        lookup = stored.lookups.get(name.address_from, Lookup())
        return tuple(filter(None, [lookup.address])), lookup.error
    if (floating := floating_ip_of(view)) is not None:
        of_nodes = [entry.address for entry in stored.chosen]
        of_nodes += (ip for node in view.nodes() for ip in public_addresses_of(view, node))
        if not is_private(floating) or all(map(is_private, of_nodes)):
            return (floating,), ""
    addresses = _ordered({entry.address for entry in stored.chosen})
    return addresses, "" if stored.note == CHECKING else stored.note


def _ordered(addresses: Iterable[str]) -> tuple[str, ...]:
    return tuple(sorted(addresses, key=lambda address: (family_of(address), address)))


def wish_for(view: View, zone: DnsZone) -> Wish:
    cluster, published = view.cluster(), state_of(view, zone).published
    return Wish(
        zone=zone.name,
        cluster=cluster.id if cluster is not None else "",
        incarnation=cluster.incarnation if cluster is not None else 0,
        names=tuple(
            WishedName(
                name=name.name,
                addresses=wanted_addresses(view, name)[0],
                published=published.get(name.name, ()),
                takes_over=name.takes_over,
                is_removed=name.is_removed,
            )
            for name in zone.names
        ),
        challenges={
            order.dns_value: order.name
            for order in view.all_keyed(CertificateOrder)
            if order.dns_value and zone_answering(view, order.name) == zone
        },
    )


def dns_status(view: View) -> DnsStatus:
    return DnsStatus(zones=tuple(zone_status(view, zone) for zone in view.all_keyed(DnsZone)))


def zone_status(view: View, zone: DnsZone) -> ZoneStatus:
    state = state_of(view, zone)
    is_current = state.settings_at == zone.updated_at
    names = {name.name for name in zone.names}
    of_challenges = (error for key, error in state.errors.items() if key not in names)
    return ZoneStatus(
        name=zone.name,
        provider=zone.provider,
        server=zone.server,
        ttl=state.ttl,
        paused=why_paused(view, zone),
        error=state.error or next(of_challenges, "") if is_current else "",
        failing_since=state.failing_since if is_current else None,
        names=tuple(name_status(view, zone, name) for name in zone.names),
    )


def name_status(view: View, zone: DnsZone, name: DnsName) -> NameStatus:
    state = state_of(view, zone)
    wanted, message = ((), "") if name.is_removed else wanted_addresses(view, name)
    published = _ordered(state.published.get(name.name, ()))
    is_current = state.settings_at == zone.updated_at
    if paused := why_paused(view, zone):
        found, message = NameState.PAUSED, paused
    elif is_current and (error := state.error or state.errors.get(name.name)):
        found, message = NameState.FAILING, error
    elif name.is_removed:
        found = NameState.REMOVING
    elif is_current and message and not wanted:
        found = NameState.WAITING
    elif is_current and wanted and wanted == published:
        found = NameState.PUBLISHED
    else:
        found = NameState.PENDING
    return NameStatus(
        name=name.name,
        state=found,
        wanted=wanted,
        published=published,
        address_from=shown_url(name.address_from),
        message=message,
    )
