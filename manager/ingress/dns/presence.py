"""Says whether DNS records that Shoal manages may still send visitors to a node. Pure."""

from datetime import datetime

from msgspec import Struct

from manager.ingress.dns.zones import state_of, stored_addresses
from manager.state.pauses import why_paused
from manager.state.view import View, public_addresses_of
from shoal.model.ids import NodeID
from shoal.model.ingress.dns_records import DnsZone
from shoal.model.objects import EPOCH


class DnsPresence(Struct, frozen=True, kw_only=True):
    """Why visitors may still come to a node.

    Attributes:
        reason: a sentence without a full stop, for progress and errors.
        cached_until: set once no record has the node's address; visitors end at that time.
        is_only_entry: the address stays, because no other can replace it. Waiting is useless.
        is_stuck: the address stays, because the zone is paused or its provider fails.
    """

    reason: str
    cached_until: datetime | None = None
    is_only_entry: bool = False
    is_stuck: bool = False


def dns_presence(view: View, node_id: NodeID, now: datetime) -> DnsPresence | None:
    """Return None once no managed record has the node's address, and no cache can have it.

    The leader withdraws the address of a node that is shutting down or drained. The result
    changes with `DnsZone`, `DnsZoneState` and `DnsAddresses`, and at `cached_until`.
    """
    node, stored = view.node(node_id), stored_addresses(view)
    chosen = {entry.address for entry in stored.chosen if entry.node_id == node_id}
    own = chosen.union(public_addresses_of(view, node) if node is not None else ())
    found, until = list[DnsPresence](), EPOCH
    for zone in view.all_keyed(DnsZone):
        state = state_of(view, zone)
        until = max([until, *(state.cached_until.get(address, EPOCH) for address in own)])
        for name in zone.names:
            if own.isdisjoint(state.published.get(name.name, ())):
                continue
            points = f"{name.name} points to it"
            if name.address_from or (chosen and stored.note):
                reason = f"{points}, and has no other IP address to point to"
                found.append(DnsPresence(reason=reason, is_only_entry=True))
            elif why := why_paused(view, zone) or state.error or state.errors.get(name.name):
                reason = f"{points}, and cannot be changed: {why}"
                found.append(DnsPresence(reason=reason, is_stuck=True))
            else:
                found.append(DnsPresence(reason=f"{points} until the provider has the change"))
    if until > now:
        reason = "resolvers may have its IP address in their caches"
        found.append(DnsPresence(reason=reason, cached_until=until))
    return min(found, key=_urgency, default=None)


def _urgency(presence: DnsPresence) -> tuple[bool, bool, bool]:
    return presence.is_only_entry, not presence.is_stuck, presence.cached_until is not None
