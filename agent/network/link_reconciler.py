"""Compares links, addresses, routes and neighbour entries with the plan, and corrects them.

The comparisons are plain functions from a plan and the kernel's state to requests.
`LinkReconciler` reads the state and sends the requests. It changes only links of this instance,
and may run at any time and again.
"""

import contextlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import batched

import structlog

from agent.network.link_plan import Bridge, KernelNames, LinkPlan, Vxlan, VxlanEntries
from agent.network.netlink import link_requests, route_requests
from agent.network.netlink import rtnetlink as rt
from agent.network.netlink.channel import BATCH_SIZE, Channel, Request
from agent.network.sysctls import enable_forwarding, set_up_gateway

_log = structlog.get_logger(__name__)
_MAX_LOGGED = 20


def link_changes(
    names: KernelNames,
    plan: LinkPlan,
    links: dict[str, rt.Link],
    *,
    keep_gateway_network: bool,
    keep_overlays: bool = False,
) -> list[Request]:
    """Return requests to create, change or delete bridges, VXLAN devices and VLANs.

    A device of the wrong kind, or with a wrong setting that cannot be changed, is created
    again.
    """
    wanted: list[Bridge | Vxlan] = [*plan.bridges, *plan.vxlans]
    known = {device.name for device in (*wanted, *plan.vlans)}
    requests = [
        link_requests.delete_link(name)
        for name in sorted(links, reverse=True)
        if name not in known
        and (
            (name in (names.vxlan, names.gateway_bridge) and not keep_gateway_network)
            or (names.is_overlay(name) and not keep_overlays)
            or names.is_user_bridge(name)
            or links[name].alias == names.table
        )
    ]
    for desired in wanted:
        requests += _device_changes(desired, links.get(desired.name))
    for vlan in plan.vlans:
        if vlan.name not in links and vlan.lower in links:
            requests.append(link_requests.new_vlan(vlan, links[vlan.lower]))
            requests.append(link_requests.set_alias_by_name(vlan.name, names.table))
    return requests


def vni_conflict(names: KernelNames, plan: LinkPlan, links: dict[str, rt.Link]) -> str:
    """Return an error if another program's VXLAN device uses a VNI that we need.

    The kernel allows each VNI once per UDP port. "" if there is no such device.
    """
    for wanted in plan.vxlans:
        for link in links.values():
            same = (link.vni, link.port) == (wanted.vni, wanted.port)
            if same and wanted.name not in links and not names.owns(link.name, link.alias):
                return (
                    f"another program's VXLAN device {link.name} uses VNI {link.vni} on UDP"
                    f" port {link.port}: remove it (ip link del {link.name}), or recreate"
                    " the network to give it another VNI"
                )
    return ""


def _device_changes(desired: Bridge | Vxlan, link: rt.Link | None) -> list[Request]:
    if link is None:
        return _create_device(desired)
    if not _same_device(link, desired):
        return [link_requests.delete_link(desired.name), *_create_device(desired)]
    requests = []
    if (link.up, link.mtu, link.mac) != (True, desired.mtu, desired.mac):
        requests.append(
            link_requests.set_link(link.name, link.index, mtu=desired.mtu, mac=desired.mac)
        )
    if isinstance(desired, Bridge) and link.filtered != desired.filtered:
        requests.append(
            link_requests.set_bridge_netfilter(link.name, filtered=desired.filtered)
        )
    return requests


def _create_device(desired: Bridge | Vxlan) -> list[Request]:
    new = (
        link_requests.new_bridge(desired)
        if isinstance(desired, Bridge)
        else link_requests.new_vxlan(desired)
    )
    marked = isinstance(desired, Bridge) and desired.alias
    return [
        new,
        *([link_requests.set_alias_by_name(desired.name, marked)] if marked else []),
        link_requests.disable_auto_address(desired.name),
        link_requests.set_up(desired.name),
    ]


def _same_device(link: rt.Link, desired: Bridge | Vxlan) -> bool:
    if isinstance(desired, Bridge):
        return link.kind == "bridge"
    found = (link.kind, link.vni, link.port, link.local, link.proxy)
    return found == ("vxlan", desired.vni, desired.port, desired.local, desired.proxy)


def _has_ipv6(bridge: Bridge) -> bool:
    return any(":" in address for address in bridge.addresses)


def address_changes(
    plan: LinkPlan, links: dict[str, rt.Link], addresses: Iterable[rt.Address]
) -> list[Request]:
    """Return requests that leave each bridge only its gateway and link-local IPs."""
    requests: list[Request] = []
    found: dict[int, set[str]] = {}
    for entry in addresses:
        found.setdefault(entry.index, set()).add(entry.address)
    for bridge in plan.bridges:
        index = links[bridge.name].index
        wanted, present = set(bridge.addresses), found.get(index, set())
        gone = (
            address for address in sorted(present - wanted) if not address.startswith("fe80:")
        )
        requests += [route_requests.delete_address(index, address) for address in gone]
        requests += [
            route_requests.new_address(index, address) for address in sorted(wanted - present)
        ]
    return requests


def port_changes(plan: LinkPlan, links: dict[str, rt.Link]) -> list[Request]:
    """Bring links up and attach them to their bridge.

    A missing link of a container is skipped: it cannot be created again.
    """
    requests: list[Request] = []
    for port in plan.ports:
        link, bridge = links.get(port.name), links.get(port.bridge)
        if link is None or bridge is None:
            continue
        if link.master != bridge.index or not link.up:
            requests.append(link_requests.set_link(link.name, link.index, master=bridge.index))
        if link.master != bridge.index or link.flags != port.flags:
            requests.append(link_requests.set_port_flags(link.name, port.flags))
    return requests


def stray_links(names: KernelNames, plan: LinkPlan, links: dict[str, rt.Link]) -> list[Request]:
    """Delete links of containers that no longer exist."""
    return [
        link_requests.delete_link(n)
        for n in sorted(links)
        if names.is_veth(n) and n not in plan.links
    ]


def entry_changes(
    index: int,
    wanted: VxlanEntries,
    neighbours: Mapping[str, str],
    forwarding: Iterable[tuple[str, str]],
) -> list[Request]:
    """Return requests that set a VXLAN device's neighbour and forwarding entries.

    Args:
        index: of the device.
        wanted: the entries it should have.
        neighbours: current entries, IP address to MAC address.
        forwarding: current entries, MAC address and host; the host is "" for an entry of the
            bridge.
    """
    present, planned = set(forwarding), set(wanted.forwarding.items())
    if wanted.in_bridge_fdb:
        planned |= {(mac, "") for mac in wanted.forwarding}
    kept = {(mac, underlay == "") for mac, underlay in planned}
    gone = [entry for entry in present - planned if (entry[0], entry[1] == "") not in kept]
    added = wanted.neighbours.items() - neighbours.items()
    return [
        *(
            route_requests.delete_neighbour(index, address)
            for address in sorted(neighbours.keys() - wanted.neighbours.keys())
        ),
        *(route_requests.delete_forwarding(index, *entry) for entry in sorted(gone)),
        *(route_requests.new_neighbour(index, *entry) for entry in sorted(added)),
        *(route_requests.new_forwarding(index, *entry) for entry in sorted(planned - present)),
    ]


class LinkReconciler:
    """Brings the links of one instance into the planned state.

    Attributes:
        changes_sent: counts the changes so far.
        failures: why the kernel refused something in the last `apply`, by device; "" is the key
            for other links.
    """

    def __init__(self, names: KernelNames, channel: Channel) -> None:
        self._names = names
        self._channel = channel
        self.changes_sent = 0
        self.failures: dict[str, str] = {}

    def links(self) -> dict[str, rt.Link]:
        """Return all links of this namespace by name."""
        found = map(rt.parse_link, self._channel.dump(*rt.LINKS))
        return {link.name: link for link in found}

    def addresses(self) -> list[rt.Address]:
        """Return the addresses of all links."""
        return [rt.parse_address(message) for message in self._channel.dump(*rt.ADDRESSES)]

    def apply(
        self, plan: LinkPlan, *, keep_gateway_network: bool, keep_overlays: bool = False
    ) -> dict[str, rt.Link]:
        """Bring the kernel to the planned state; return the links as they are then.

        A device that the kernel refuses is recorded in `failures`, and does not keep the others
        from being set up.

        Args:
            plan: the planned state.
            keep_gateway_network: keep its links even if the plan has none.
            keep_overlays: keep devices of overlay networks that are not in the plan.
        """
        links = self.links()
        changes = [
            *stray_links(self._names, plan, links),
            *link_changes(
                self._names,
                plan,
                links,
                keep_gateway_network=keep_gateway_network,
                keep_overlays=keep_overlays,
            ),
        ]
        logged, self.failures = self.failures, {}
        for batch in batched(changes, BATCH_SIZE, strict=False):
            with self._recording_failure(""):
                self._send(batch)
        if changes:
            links = self.links()
        if "" in self.failures:
            self._name_missing_devices(plan, links)
        # addresses first: they are the source of the routes
        self._set_up_bridges(plan, links)
        with self._recording_failure(""):
            self._send(port_changes(plan, links))
        for name, entries in plan.entries.items():
            if name in links:
                with self._recording_failure(name):
                    self._set_up_vxlan(links[name], entries, plan)
        for device, reason in self.failures.items() - logged.items():
            _log.error("network device not set up", device=device, reason=reason)
        return links

    def _name_missing_devices(self, plan: LinkPlan, links: dict[str, rt.Link]) -> None:
        """Create each missing device separately, because a batch reports only one error."""
        devices: list[Bridge | Vxlan] = [*plan.bridges, *plan.vxlans]
        for device in devices:
            if device.name in links:
                continue
            with self._recording_failure(device.name):
                self._send(_create_device(device))
            if isinstance(device, Vxlan):
                alone = LinkPlan(bridges=(), vxlans=(device,))
                if conflict := vni_conflict(self._names, alone, links):
                    self.failures[device.name] = conflict
        links |= self.links()

    def _set_up_bridges(self, plan: LinkPlan, links: dict[str, rt.Link]) -> None:
        addresses: dict[int, list[rt.Address]] = {}
        for address in self.addresses():
            addresses.setdefault(address.index, []).append(address)
        for bridge in (bridge for bridge in plan.bridges if bridge.name in links):
            with self._recording_failure(bridge.name):
                if bridge.addresses:
                    set_up_gateway(bridge.name, ipv6=_has_ipv6(bridge))
                present = addresses.get(links[bridge.name].index, ())
                self._send(address_changes(LinkPlan(bridges=(bridge,)), links, present))
        with self._recording_failure(""):
            uplinks = [name for name in links if not self._names.owns(name)]
            enable_forwarding(uplinks, ipv6=any(map(_has_ipv6, plan.bridges)))

    def _set_up_vxlan(self, link: rt.Link, entries: VxlanEntries, plan: LinkPlan) -> None:
        is_routed = link.name == self._names.vxlan
        if is_routed:
            gateway = (b for b in plan.bridges if b.name == self._names.gateway_bridge)
            set_up_gateway(link.name, ipv6=any(map(_has_ipv6, gateway)))
        self._send(self._entry_changes(link.index, entries))
        if is_routed:
            self._send(self._route_changes(link.index, plan))

    @contextlib.contextmanager
    def _recording_failure(self, device: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            reason = f"device {device} cannot be set up: {error}" if device else str(error)
            self.failures.setdefault(device, reason)

    def change_entries(self, index: int, old: VxlanEntries, new: VxlanEntries) -> None:
        """Update a VXLAN device's entries from `old` to `new`, without reading them."""
        there = set(old.forwarding.items())
        if old.in_bridge_fdb:
            there |= {(mac, "") for mac in old.forwarding}
        self._send(entry_changes(index, new, old.neighbours, there))

    def remove(self) -> None:
        """Delete every link of this instance."""
        links = self.links().items()
        owned = [name for name, link in links if self._names.owns(name, link.alias)]
        self._channel.apply([link_requests.delete_link(name) for name in owned])

    def _entry_changes(self, index: int, wanted: VxlanEntries) -> list[Request]:
        neighbours = {}
        for query in rt.neighbours_of(index):
            for message in self._channel.dump(*query):
                neighbour = rt.parse_neighbour(message)
                if neighbour is not None and neighbour.index == index:
                    neighbours[neighbour.address] = neighbour.mac
        found = map(rt.parse_forwarding, self._channel.dump(*rt.forwarding_of(index)))
        forwarding = [
            (entry.mac, entry.underlay)
            for entry in found
            if entry is not None and entry.index == index
        ]
        return entry_changes(index, wanted, neighbours, forwarding)

    def _route_changes(self, index: int, plan: LinkPlan) -> list[Request]:
        found = [
            rt.parse_route(message)
            for query in rt.routes_over(index)
            for message in self._channel.dump(*query)
        ]
        routes = {(r.subnet, r.via, r.source) for r in found if r and r.index == index}
        wanted = {(r.subnet, r.via, r.source) for r in plan.routes}
        kept = {subnet for subnet, _, _ in wanted}
        gone = sorted({r[0] for r in routes} - kept)
        return [
            *(route_requests.delete_route(index, subnet) for subnet in gone),
            *(route_requests.new_route(index, *r) for r in sorted(wanted - routes)),
        ]

    def _send(self, requests: Sequence[Request]) -> None:
        if requests:
            shown = [request.what for request in requests[:_MAX_LOGGED]]
            _log.debug("network changed", count=len(requests), changes=shown)
            self.changes_sent += len(requests)
            self._channel.apply(requests)
