"""Chooses the nodes' IP addresses for DNS records, so that the choice changes rarely. Pure.

An address leaves at once when the cluster knows that its node does not serve. Everything that
overload or flapping can cause is slow: entering, and leaving after failed checks.
"""

from collections.abc import Collection, Mapping, Sequence
from datetime import datetime, timedelta
from enum import Enum, auto

from msgspec import Struct
from msgspec.structs import replace

from manager.ingress.traefik_service import ingress_nodes, is_chosen, proxy_service
from manager.state.serving import is_down
from manager.state.view import View, has_mesh, is_shutting_down, public_addresses_of
from shoal.model.formats.addresses import family_of
from shoal.model.ingress.dns_records import DnsAddresses, DnsZoneState, NodeAddress
from shoal.model.nodes.public_addresses import NodeAddresses, is_private
from shoal.model.objects import Node
from shoal.model.states import Availability

MAX_ADDRESSES = 4
READY_FOR = timedelta(seconds=60)
FAILING_FOR = timedelta(minutes=5)
BETWEEN_CHANGES = timedelta(seconds=60)
FIRST_CHECKS = timedelta(seconds=15)
"""The first choice waits this long for nodes whose Traefik is still starting."""
SILENT_FOR = timedelta(minutes=5)
"""A node that has been down for longer no longer counts among the silent ones."""

CHECKING = "the nodes' IP addresses are being checked"
_INGRESS_OFF = "the ingress is off: run `shoal ingress on`"
_NO_NODE = "no node serves visitors at a usable IP address: see `shoal ingress status`"
_MOST_SILENT = "most nodes are silent, so the leader may be cut off and changes nothing"


class Health(Enum):
    """What is known about an address of a node that is meant to serve."""

    GOOD = auto()
    UNCHECKED = auto()
    FAILING = auto()


class AddressHealth(Struct, frozen=True):
    """An address has had its health since `since`, as far as this leader has seen."""

    health: Health
    since: datetime


Standings = Mapping[NodeAddress, AddressHealth]


def observe(
    view: View,
    stored: DnsAddresses,
    checks: Mapping[NodeAddress, bool],
    before: Standings,
    now: datetime,
) -> Standings:
    """Return the standing of each address that may be published; any other must leave.

    `checks` has the results of requests to port 80. A mesh has its own, in `NodeAddresses`.
    """
    serving = {node.id for node in ingress_nodes(view)}
    found = {}
    for node in view.nodes() if proxy_service(view) is not None else ():
        if not _is_meant_to_serve(view, node):
            continue
        public, record = public_addresses_of(view, node), view.keyed(NodeAddresses, node.id)
        for address in public:
            entry = NodeAddress(node.id, address)
            verdict = checks.get(entry)
            if has_mesh(view):
                verdict = True if record is not None and record.is_checked else None
            if node.id not in serving or not node.is_connected:
                verdict = False
            found[entry] = {True: Health.GOOD, False: Health.FAILING, None: Health.UNCHECKED}[
                verdict
            ]
        for entry in (*stored.chosen, *stored.suspended):
            if entry.node_id == node.id and _only_fails_checks(entry.address, public, record):
                found[entry] = Health.FAILING
    return {
        entry: old
        if (old := before.get(entry)) and old.health is health
        else AddressHealth(health, now)
        for entry, health in found.items()
    }


def _is_meant_to_serve(view: View, node: Node) -> bool:
    is_leaving = node.spec.availability == Availability.DRAIN or is_shutting_down(view, node.id)
    return not is_down(node) and not is_leaving and is_chosen(view, node)


def _only_fails_checks(
    address: str, public: Sequence[str], record: NodeAddresses | None
) -> bool:
    """Whether a node of a mesh still has an address that is no longer listed as public."""
    if record is None or address in public or address not in record.known:
        return False
    successors = (other for other in public if family_of(other) == family_of(address))
    return not any(is_private(other) <= is_private(address) for other in successors)


def choose(
    view: View, stored: DnsAddresses, standings: Standings, now: datetime
) -> DnsAddresses:
    """Return the new choice. Once it has had an address, it is never empty."""
    if _are_most_silent(view, now):
        return replace(stored, note=_MOST_SILENT)
    if proxy_service(view) is None:
        return replace(stored, note=_INGRESS_OFF)
    if not any(state.published for state in view.all_keyed(DnsZoneState)):
        stored = replace(stored, chosen=(), suspended=())  # no visitor depends on it yet
    doubtful = (s.since for s in standings.values() if s.health is not Health.GOOD)
    if not stored.chosen and any(since <= now < since + FIRST_CHECKS for since in doubtful):
        return replace(stored, note=CHECKING)
    kept = [entry for entry in stored.chosen if entry in standings]
    is_calm = not stored.changed_at <= now < stored.changed_at + BETWEEN_CHANGES
    may_change = is_calm or len(kept) < len(stored.chosen)
    # Private addresses are for a cluster whose nodes have no others.
    known = [ip for node in view.nodes() for ip in public_addresses_of(view, node)]
    has_public = not all(map(is_private, (*known, *(entry.address for entry in standings))))
    usable = {e: s for e, s in standings.items() if not (has_public and is_private(e.address))}
    chosen, suspended = list[NodeAddress](), list[NodeAddress]()
    for family in (4, 6):
        of_family = {e: s for e, s in usable.items() if family_of(e.address) == family}
        found = _choose_family(stored, of_family, now, may_change=may_change)
        chosen += found[0]
        suspended += found[1]
    held = _held(view, stored.chosen, chosen)
    entries = tuple(sorted((*chosen, *held)))
    return replace(
        stored,
        chosen=entries,
        suspended=tuple(sorted(suspended)),
        changed_at=stored.changed_at if entries == stored.chosen else now,
        note=_NO_NODE if held or not entries else "",
    )


def _choose_family(
    stored: DnsAddresses, standings: Standings, now: datetime, *, may_change: bool
) -> tuple[list[NodeAddress], list[NodeAddress]]:
    def lasting(health: Health, time: timedelta) -> list[NodeAddress]:
        found = (
            e for e, s in standings.items() if s.health is health and s.since + time <= now
        )
        return sorted(found, key=lambda entry: (standings[entry].since, entry))

    chosen = [entry for entry in stored.chosen if entry in standings]
    suspended = [entry for entry in stored.suspended if entry in standings]
    entering = lasting(Health.GOOD, READY_FOR) if may_change else []
    if not chosen and not entering and _may_not_wait(stored, standings):
        entering = lasting(Health.GOOD, timedelta())
    failing = lasting(Health.FAILING, FAILING_FOR) if may_change else []
    _enter(chosen, entering)
    suspended = [entry for entry in suspended if entry not in chosen]
    for entry in failing:
        if entry in chosen and len(suspended) + 1 <= len(chosen) - 1:
            chosen.remove(entry)
            suspended.append(entry)
            _enter(chosen, entering)
            suspended = [entry for entry in suspended if entry not in chosen]
    return (chosen, suspended) if chosen else (suspended[:MAX_ADDRESSES], [])


def _may_not_wait(stored: DnsAddresses, standings: Standings) -> bool:
    """Whether a family without addresses takes any that works. IPv6 can wait for its minute."""
    has_ipv4 = any(family_of(entry.address) == 4 for entry in stored.chosen)
    return not has_ipv4 or any(family_of(entry.address) == 4 for entry in standings)


def _enter(chosen: list[NodeAddress], entering: Sequence[NodeAddress]) -> None:
    for entry in entering:
        if entry not in chosen and len(chosen) < MAX_ADDRESSES:
            chosen.append(entry)


def _held(
    view: View, before: Sequence[NodeAddress], chosen: Collection[NodeAddress]
) -> list[NodeAddress]:
    """Return the addresses that stay although their nodes do not serve.

    Resolvers remember for a long time that a name has no address, and most visitors cannot do
    with IPv6 alone.
    """
    if not chosen:
        return list(before)
    if any(family_of(entry.address) == 4 for entry in chosen):
        return []
    return [
        entry
        for entry in before
        if family_of(entry.address) == 4
        and (node := view.node(entry.node_id)) is not None
        and entry.address in public_addresses_of(view, node)
    ]


def _are_most_silent(view: View, now: datetime) -> bool:
    counted = [
        node
        for node in view.nodes()
        if not node.left and not is_shutting_down(view, node.id)
        if not is_down(node) or (node.down_since and now < node.down_since + SILENT_FOR)
    ]
    return 2 * sum(is_down(node) or not node.is_connected for node in counted) > len(counted)
