"""Creates a container's network namespace and its interfaces, by raw netlink.

That takes about a millisecond. Nothing is mounted: once the last process has exited and our
descriptor is closed, the kernel removes the namespace with its links (deleting a veth pair
explicitly would take 19 ms).
"""

import contextlib
import errno
import os
import time
from collections.abc import Iterator, Mapping, Sequence

from agent.network.desired_state import GWBRIDGE, Interface
from agent.network.ipam import link_local_of
from agent.network.link_plan import BridgePort
from agent.network.netlink import link_requests, route_requests
from agent.network.netlink import rtnetlink as rt
from agent.network.netlink.channel import Channel, Request
from agent.network.sysctls import write_sysctl
from shoal.common.linux.netns import in_namespace, new_namespace
from shoal.model.errors import InvalidArgument

_LOOPBACK = 1
_RELEASE_CHECKS, _RELEASE_CHECK_SECONDS = 200, 0.01
_SYS = "/proc/sys"
_IPV4, _IPV6 = f"{_SYS}/net/ipv4/conf", f"{_SYS}/net/ipv6/conf"


class ContainerNamespaces:
    """Holds new network namespaces open until the container runtime joins them."""

    def __init__(self) -> None:
        self._held: dict[str, int] = {}

    def create(self, container: str) -> Channel:
        """Create a network namespace with loopback up; return its netlink channel."""
        with new_namespace() as descriptor:
            self._held[container] = descriptor
            container_channel = Channel()
        try:
            container_channel.apply([link_requests.set_link("lo", _LOOPBACK)])
        except BaseException:
            container_channel.close()
            raise
        return container_channel

    def descriptor(self, container: str) -> int:
        """Return the descriptor of a namespace that `create` made."""
        return self._held[container]

    def path(self, container: str) -> str:
        """Return a path by which another process can open the namespace until `release`."""
        return f"/proc/{os.getpid()}/fd/{self._held[container]}"

    def release(self, container: str) -> None:
        """Close the descriptor of a namespace; a missing one is no error."""
        descriptor = self._held.pop(container, None)
        if descriptor is not None:
            os.close(descriptor)

    def close(self) -> None:
        """Close all descriptors."""
        for container in list(self._held):
            self.release(container)


def add_interfaces(
    host_channel: Channel,
    container_channel: Channel,
    netns: int,
    interfaces: Sequence[Interface],
    ports: Mapping[str, BridgePort],
    bridges: Mapping[str, rt.Link],
    children: Mapping[str, link_requests.ChildDevice],
) -> None:
    """Create a container's interfaces with their addresses and routes.

    Args:
        host_channel: a netlink channel into the host's namespace.
        container_channel: a netlink channel into the container's namespace.
        netns: the container's namespace.
        interfaces: the interfaces to create.
        ports: bridge ports, by the name of the host's end.
        bridges: existing bridges, by name.
        children: macvlan and ipvlan devices to create, by network.
    """
    for each in interfaces:
        if not each.link:
            _add_child_device(
                host_channel, container_channel, netns, each, children[each.network]
            )
            continue
        port = ports[each.link]
        new = [
            link_requests.new_veth(each.link, bridges[port.bridge], each.name, each.mac, netns),
            # A bridge port needs no address. It gets none before the other end is up.
            link_requests.disable_auto_address(each.link),
            link_requests.set_port_flags(each.link, port.flags),
        ]
        try:
            host_channel.apply(new)
        except OSError as error:
            if error.errno != errno.EEXIST:
                raise
            # the kernel has not yet deleted the link of the address's previous owner
            host_channel.apply([link_requests.delete_link(each.link), *new])
    _switch_ipv6(netns, interfaces)
    for each in interfaces:
        if not each.link:
            _announce_addresses(netns, each)
        _answer_arp_for_local_routes(netns, each)
        if each.sysctls:
            _set_sysctls(netns, each)
    for interface in interfaces:
        _configure(container_channel, interface)
    _finish_activation(container_channel, [interface.name for interface in interfaces])
    _finish_activation(host_channel, [*ports, *(port.bridge for port in ports.values())])


def prefer_ipv4_loopback(container_channel: Channel, interfaces: Sequence[Interface]) -> None:
    """Make glibc resolve `localhost` to 127.0.0.1 first, if only the gateway network has IPv6.

    Under Docker such a container has no IPv6 address, so glibc leaves out ::1. Here it needs
    one for published ports. glibc sorts a deprecated address last (RFC 6724, rule 3), and that
    address still works.
    """
    if {interface.network for interface in interfaces if interface.ipv6} == {GWBRIDGE}:
        with contextlib.suppress(PermissionError):  # the host turns IPv6 off for loopback
            container_channel.apply(
                [route_requests.new_address(_LOOPBACK, "::1/128", deprecated=True)]
            )


def _finish_activation(channel: Channel, links: Sequence[str]) -> None:
    """Make the kernel handle the new carrier of links now.

    It does that in the background, and until then the links drop packets: on a busy host, a
    container's first connection would wait a second for a retry. Recent kernels do the pending
    work before they answer a query for a link.
    """
    for link in links:
        channel.get(*rt.link_named(link))


def _configure(container_channel: Channel, interface: Interface) -> None:
    """Bring an interface up, with its addresses and routes."""
    index = rt.parse_link(container_channel.get(*rt.link_named(interface.name))).index
    addresses = [*interface.inner_addresses, *interface.link_local]
    if interface.ipv6 and interface.network != GWBRIDGE:
        # The kernel's own link-local address would be unusable for a second (duplicate address
        # detection).
        addresses.append(link_local_of(interface.mac))
    up = link_requests.set_link(interface.name, index)
    add = [
        *_replaced_addresses(index, interface),
        *(route_requests.new_address(index, address) for address in addresses),
    ]
    requests = [
        # On a parent link addresses come first, so that the kernel announces them.
        *([up, *add] if interface.link else [*add, up]),
        *(route_requests.new_link_route(index, subnet) for subnet in interface.beside),
        *_default_routes(index, interface),
    ]
    # The kernel deletes a namespace in the background, without an event. Until then a macvlan
    # or ipvlan device of the container's last run has the same addresses.
    for _ in range(_RELEASE_CHECKS):
        try:
            container_channel.apply(requests)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            time.sleep(_RELEASE_CHECK_SECONDS)
        else:
            return
    container_channel.apply(requests)


def _default_routes(index: int, interface: Interface) -> Iterator[Request]:
    for gateway in interface.routers or (() if interface.only_replies else interface.gateways):
        yield route_requests.default_route(index, gateway)
    for gateway in interface.gateways if interface.routes_replies else ():
        source = interface.ipv6 if ":" in gateway else interface.ipv4
        yield from route_requests.reply_route(index, gateway, source)


def _replaced_addresses(index: int, interface: Interface) -> Iterator[Request]:
    """Keep the addresses that virtual IPs replace reachable, where programs overlook them.

    The kernel answers NDP only for addresses of the interface, so an IPv6 one stays there.
    """
    if interface.ipv4 in interface.replaced:
        yield route_requests.new_local_route(_LOOPBACK, interface.ipv4)
    if interface.ipv6 in interface.replaced:
        yield route_requests.new_address(index, f"{interface.ipv6}/128", deprecated=True)


def _answer_arp_for_local_routes(netns: int, interface: Interface) -> None:
    """Reset `arp_ignore`, which a new namespace inherits from the host."""
    if interface.ipv4 not in interface.replaced:
        return
    with in_namespace(netns):
        for name in ("all", interface.name):
            write_sysctl(f"{_IPV4}/{name}/arp_ignore", "0")


def _add_child_device(
    host_channel: Channel,
    container_channel: Channel,
    netns: int,
    interface: Interface,
    child: link_requests.ChildDevice,
) -> None:
    """Create a macvlan or ipvlan device in the namespace, then give it its name.

    It cannot be created with that name: many kernels reject a name that a host link has.
    """
    name = f"{interface.name}{os.fstat(netns).st_ino:x}"
    host_channel.apply([link_requests.new_child_device(name, child, interface.mac, netns)])
    index = rt.parse_link(container_channel.get(*rt.link_named(name))).index
    container_channel.apply([link_requests.rename_link(index, interface.name)])


def set_default_routes(container_channel: Channel, interface: Interface) -> None:
    """Add the default routes through an interface's gateways."""
    index = rt.parse_link(container_channel.get(*rt.link_named(interface.name))).index
    container_channel.apply(
        [route_requests.default_route(index, gateway) for gateway in interface.gateways]
    )


def _switch_ipv6(netns: int, interfaces: Sequence[Interface]) -> None:
    """Turn IPv6 off, or on without automatic addresses (link-local, or from routers).

    As in Docker, it stays on for loopback and for the container's own links, such as a VPN's.
    """
    with in_namespace(netns):
        for interface in interfaces:
            name = interface.name
            if not (interface.ipv6 or any(":" in a for a in interface.link_local)):
                with contextlib.suppress(FileNotFoundError):  # no IPv6 in the kernel or MTU
                    write_sysctl(f"{_IPV6}/{name}/disable_ipv6", "1")
                continue
            for setting, value in (("addr_gen_mode", "1"), ("accept_ra", "0")):
                write_sysctl(f"{_IPV6}/{name}/{setting}", value)
            write_sysctl(f"{_IPV6}/{name}/disable_ipv6", "0")


def _announce_addresses(netns: int, interface: Interface) -> None:
    """Send a gratuitous ARP when a macvlan or ipvlan interface comes up.

    Otherwise switches and neighbours keep sending to the host that had the address before.
    """
    with in_namespace(netns):
        write_sysctl(f"{_IPV4}/{interface.name}/arp_notify", "1")
        if interface.ipv6:
            write_sysctl(f"{_IPV6}/{interface.name}/ndisc_notify", "1")


def _set_sysctls(netns: int, interface: Interface) -> None:
    with in_namespace(netns):
        for sysctl in interface.sysctls:
            name, _, value = sysctl.partition("=")
            words = (interface.name if word == "IFNAME" else word for word in name.split("."))
            try:
                write_sysctl(os.path.join(_SYS, *words), value)
            except OSError as error:
                raise InvalidArgument(
                    f"failed to set sysctl {sysctl} of {interface.name}: {error.strerror}"
                ) from error


@contextlib.contextmanager
def open_namespace(path: str) -> Iterator[tuple[Channel, int]]:
    """Open a network namespace; yield its netlink channel and file descriptor."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        with in_namespace(descriptor):
            container_channel = Channel()
        with contextlib.closing(container_channel):
            yield container_channel, descriptor
    finally:
        os.close(descriptor)
