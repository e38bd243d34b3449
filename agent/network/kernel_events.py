"""Detects external changes to our links and rules, through netlink events.

Our own changes cause events too, so `reconciler` drains link events around its changes, and
compares the nftables generation number. Forwarding is the only sysctl with events; the periodic
repair catches the others. If the kernel dropped events, everything counts as changed.
"""

import socket
import struct
from collections.abc import Mapping

from agent.network.link_plan import KernelNames
from agent.network.netlink import rtnetlink as rt
from agent.network.netlink import rtnetlink_format as fmt
from agent.network.netlink.channel import (
    NETLINK_NETFILTER,
    NETLINK_ROUTE,
    NFTABLES_GROUP,
    Channel,
    Events,
    Message,
    attributes,
)

_NFTABLES = 10 << 8
_NEW_GENERATION, _GET_GENERATION = _NFTABLES | 15, _NFTABLES | 16
_FIREWALLS = ("filter", "firewalld")
"""Tables of other firewalls: iptables (which Docker uses) and firewalld."""
_LINK_ONLY = ("fe80:", "ff")
_NFGENMSG = struct.pack("=BBH", 0, 0, 0)


class KernelEvents:
    """Event sockets in the namespace of the thread that creates them."""

    def __init__(self, names: KernelNames) -> None:
        self._names = names
        self._route = Events(
            NETLINK_ROUTE,
            (
                fmt.GROUP_LINK,
                fmt.GROUP_NEIGH,
                fmt.GROUP_IPV4_ADDRESS,
                fmt.GROUP_IPV4_ROUTE,
                fmt.GROUP_IPV6_ADDRESS,
                fmt.GROUP_IPV6_ROUTE,
                fmt.GROUP_IPV4_NETCONF,
                fmt.GROUP_IPV6_NETCONF,
            ),
        )
        self._rules = Events(NETLINK_NETFILTER, (NFTABLES_GROUP,))
        self._generation = Channel(NETLINK_NETFILTER)
        self._firewalls_changed = True
        self._routes_changed = True
        self._known: Mapping[str, rt.Link] = {}
        self._known_devices: dict[int, rt.Link] = {}

    def filenos(self) -> tuple[int, int]:
        """Return the descriptors that become readable when there are events."""
        return self._route.fileno(), self._rules.fileno()

    def links_changed(self, known: Mapping[str, rt.Link]) -> bool:
        """Whether our links, addresses, routes or entries changed since the last call.

        `known` are the links as we left them. Events from the normal operation of containers
        and bridges do not count.
        """
        messages = self.drain_links(known)
        if not messages:
            return messages is None
        devices = self._devices(known)
        # A link goes down before it is deleted, as every container's does when it stops.
        deleted = {rt.link_index(event) for event in messages if _deletes_link(event)}
        return any(
            self._is_relevant(event, known, devices)
            for event in messages
            if event.kind != fmt.NEWLINK or rt.link_index(event) not in deleted
        )

    def drain_links(self, known: Mapping[str, rt.Link]) -> list[Message] | None:
        """Take the link events, and note others' changes of routes; None if some were lost."""
        messages = self._route.drain()
        if messages is None:
            self._routes_changed = True
        elif messages and not self._routes_changed:
            ours = {None, *self._devices(known)}
            self._routes_changed = any(
                routed_link(event) not in ours or self._may_change_mtu(event)
                for event in messages
            )
        return messages

    def _devices(self, known: Mapping[str, rt.Link]) -> dict[int, rt.Link]:
        """Return our links except veths, by index. Callers replace `known`, not edit it."""
        if known is not self._known:
            self._known_devices = {
                link.index: link
                for name, link in known.items()
                if not self._names.is_veth(name) and self._names.owns(name, link.alias)
            }
            self._known = known
        return self._known_devices

    def routes_changed(self) -> bool:
        """Whether others' routes, addresses or links changed; set by `drain_links`."""
        changed, self._routes_changed = self._routes_changed, False
        return changed

    def _may_change_mtu(self, message: Message) -> bool:
        """Whether an event is about a default route, or about a link that is not ours."""
        if message.kind in (fmt.NEWROUTE, fmt.DELROUTE):
            _, prefix_length, *_ = fmt.ROUTE.unpack_from(message.body)
            return not prefix_length
        if message.kind in (fmt.NEWLINK, fmt.DELLINK):
            if self._names.is_veth(rt.link_name(message)):
                return False
            link = rt.parse_link(message)
            return not self._names.owns(link.name, link.alias)
        return False

    def _is_relevant(
        self, message: Message, known: Mapping[str, rt.Link], devices: Mapping[int, rt.Link]
    ) -> bool:
        match message.kind:
            case fmt.NEWLINK | fmt.DELLINK:
                return self._is_link_changed(message, known, devices)
            case fmt.NEWADDR | fmt.DELADDR:
                return rt.link_index(message) in devices
            case fmt.NEWNEIGH | fmt.DELNEIGH:
                device = devices.get(rt.link_index(message))
                return device is not None and device.kind == "vxlan"
            case fmt.NEWROUTE | fmt.DELROUTE:
                return rt.route_index(message) in devices
            case fmt.NEWNETCONF:
                return rt.disables_forwarding(message)
            case _:
                return False

    def _is_link_changed(
        self, message: Message, known: Mapping[str, rt.Link], devices: Mapping[int, rt.Link]
    ) -> bool:
        link = rt.parse_link(message)
        if not self._names.owns(link.name, link.alias):
            return False
        if self._names.is_veth(link.name):  # it is deleted with its container
            gone = message.kind == fmt.DELLINK
            return not gone and not (link.up and link.master in devices)
        before = known.get(link.name)
        if before is None or (message.kind == fmt.DELLINK and link.index == before.index):
            return True
        return (link.up, link.mtu, link.mac) != (before.up, before.mtu, before.mac)

    def rules_changed(self) -> bool:
        """Whether our nftables table changed since the last call."""
        messages = self._rules.drain()
        if messages is None:
            self._firewalls_changed = True
            return True
        tables = {table_of(message) for message in messages}
        self._firewalls_changed |= not tables.isdisjoint(_FIREWALLS)
        return self._names.table in tables

    def firewalls_changed(self) -> bool:
        """Whether another firewall's table changed; detected by `rules_changed`."""
        changed, self._firewalls_changed = self._firewalls_changed, False
        return changed

    def generation(self) -> int:
        """Return the rules' generation number, which every transaction increases by one."""
        answer = self._generation.get(_GET_GENERATION, _NFGENMSG)
        value = attributes(answer.body, len(_NFGENMSG)).get(1, b"")
        return int.from_bytes(value, "big")

    def close(self) -> None:
        self._route.close()
        self._rules.close()
        self._generation.close()


def routed_link(message: Message) -> int | None:
    """Return the link of an added or deleted address or route; None for other events.

    Link-local addresses and routes do not count: each container's link has some.
    """
    match message.kind:
        case fmt.NEWADDR | fmt.DELADDR:
            index, subnet = rt.link_index(message), rt.parse_address(message).address
        case fmt.NEWROUTE | fmt.DELROUTE:
            index, subnet = rt.parse_destination(message)
        case _:
            return None
    return index if subnet and not subnet.startswith(_LINK_ONLY) else None


def _deletes_link(message: Message) -> bool:
    """Whether a link was deleted; with the family AF_BRIDGE it only left its bridge."""
    return message.kind == fmt.DELLINK and message.body[0] == socket.AF_UNSPEC


def table_of(message: Message) -> str:
    """Return the name of the nftables table that an event is about; "" if there is none."""
    if message.kind == _NEW_GENERATION:
        return ""
    # attribute 1 of every message about tables, chains, rules, sets is the table's name
    name = attributes(message.body, len(_NFGENMSG)).get(1, b"")
    return name.rstrip(b"\0").decode(errors="replace")
