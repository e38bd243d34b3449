"""The IP addresses that this host has now, and on which network interfaces."""

import array
import fcntl
import re
import socket
import struct
import subprocess
from collections.abc import Mapping, Sequence
from ipaddress import ip_address

import msgspec

from shoal.common.cluster.join_wire import DEFAULT_MANAGER_PORT, split_address
from shoal.model.errors import InvalidArgument

CONTAINER_INTERFACES = ("docker", "br-", "veth", "virbr", "podman", "cni", "lxc")
_LAN_BRIDGE = re.compile(r"br-(?![0-9a-f]{12}$).*")
"""Such as `br-lan`, which unlike Docker's `br-ID` leads to other machines."""
FLOATING_SUFFIX = ":shoal"
"""Ends the kernel's label of the floating IP, which never counts as the host's own address."""
_SIOCGIFCONF = 0x8912
_IFCONF, _IFREQ_BYTES = struct.Struct("iP"), struct.calcsize("16sLLHBBB0L")


class Interface(msgspec.Struct, frozen=True):
    """A network interface that is up, with its addresses that other hosts can reach."""

    name: str
    addresses: tuple[str, ...]


def is_for_containers(link: str) -> bool:
    return link.startswith(CONTAINER_INTERFACES) and not _LAN_BRIDGE.fullmatch(link)


def labelled_addresses() -> list[tuple[str, str]]:
    """Return all IPv4 addresses, each after its label: by default the interface's name."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        needed, _ = _IFCONF.unpack(fcntl.ioctl(probe, _SIOCGIFCONF, _IFCONF.pack(0, 0)))
        buffer = array.array("B", bytes(needed + 8 * _IFREQ_BYTES))
        request = _IFCONF.pack(len(buffer), buffer.buffer_info()[0])
        length, _ = _IFCONF.unpack(fcntl.ioctl(probe, _SIOCGIFCONF, request))
    entries = (buffer[at : at + 24].tobytes() for at in range(0, length, _IFREQ_BYTES))
    return [
        (entry[:16].partition(b"\0")[0].decode(errors="replace"), socket.inet_ntoa(entry[20:]))
        for entry in entries
    ]


def is_floating_ip(address: str) -> bool:
    """Whether this host holds the address as the cluster's floating IP."""
    return any(
        ip == address and label.endswith(FLOATING_SUFFIX) for label, ip in labelled_addresses()
    )


def is_own_address(address: str) -> bool:
    """Whether an interface of this host has the address; no packet is sent."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
            probe.connect((address, 9))  # with ip_nonlocal_bind, any address can be bound
    except OSError:
        return False
    return not ip_address(address).is_multicast and not is_floating_ip(address)


def only_address(found: Sequence[Interface]) -> str:
    """Return the host's only IP address; InvalidArgument if it has none or several."""
    for interface in found:
        if len(interface.addresses) > 1:
            raise InvalidArgument(
                f"could not choose an IP address to advertise since this system has multiple "
                f"addresses on interface {interface.name} ({interface.addresses[0]} and "
                f"{interface.addresses[1]})",
                field="AdvertiseAddr",
            )
    if len(found) > 1:
        one, other = found[:2]
        raise InvalidArgument(
            f"could not choose an IP address to advertise since this system has multiple "
            f"addresses on different interfaces ({one.addresses[0]} on {one.name} and "
            f"{other.addresses[0]} on {other.name})",
            field="AdvertiseAddr",
        )
    if not found:
        raise InvalidArgument(
            "could not find the system's IP address",
            field="AdvertiseAddr",
        )
    return found[0].addresses[0]


def list_interfaces(instance: str) -> list[Interface]:
    """Return this host's interfaces that are up and can reach other hosts."""
    return parse_interfaces(_ip_address_show(), instance)


def addresses_by_interface() -> Mapping[str, tuple[str, ...]]:
    """Return the permanent global addresses of every interface that is up."""
    return _parse_addresses(_ip_address_show())


def machine_addresses(link_prefix: str) -> tuple[str, ...]:
    """Return this machine's addresses, without those of VPNs and containers' bridges."""
    return tuple(
        address
        for name, addresses in _parse_addresses(_ip_address_show(), tunnels=False).items()
        if not (name.startswith(link_prefix) or is_for_containers(name))
        for address in addresses
    )


def _ip_address_show() -> bytes:
    command = ["ip", "-json", "address", "show", "up", "scope", "global"]
    try:
        return subprocess.run(command, capture_output=True, check=True, timeout=60).stdout
    except subprocess.TimeoutExpired as error:
        raise TimeoutError(
            f"`ip address` did not finish within {error.timeout:.0f} s"
        ) from error


def _parse_addresses(listed: bytes, *, tunnels: bool = True) -> Mapping[str, tuple[str, ...]]:
    return {
        link["ifname"]: tuple(
            info["local"]
            for info in link["addr_info"]
            if "local" in info and not info.get("deprecated") and not info.get("temporary")
            if not info.get("label", "").endswith(FLOATING_SUFFIX)
        )
        for link in msgspec.json.decode(listed or b"[]")
        if link.get("ifname") and (tunnels or link.get("link_type") != "none")
    }


def parse_interfaces(listed: bytes, instance: str) -> list[Interface]:
    """Parse `ip -json` output, using IPv6 only on interfaces without IPv4.

    Container bridges and veth pairs, of Shoal or other engines, are skipped: they are local to
    this host.
    """
    return [
        Interface(name, tuple(a for a in addresses if ":" not in a) or addresses)
        for name, addresses in _parse_addresses(listed).items()
        if addresses and not name.startswith((instance, *CONTAINER_INTERFACES))
    ]


def address_towards(manager: str) -> str:
    """Return the address from which this host reaches a manager; no packet is sent."""
    host, port = split_address(manager, DEFAULT_MANAGER_PORT)
    try:
        family, _, _, _, socket_address = socket.getaddrinfo(
            host, port, type=socket.SOCK_DGRAM
        )[0]
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect(socket_address)
            return str(probe.getsockname()[0])
    except OSError as error:
        raise InvalidArgument(
            f"RemoteAddrs: there is no route from this host to {manager}: {error.strerror}",
            field="RemoteAddrs",
        ) from error


def address_of_interface(name: str, field: str) -> str:
    """Return the IPv4 address of an interface; errors name the request's `field`."""
    request = struct.pack("256s", name.encode()[:15])
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            answer = fcntl.ioctl(probe.fileno(), 0x8915, request)  # SIOCGIFADDR
    except OSError as error:
        raise InvalidArgument(
            f"{field}: {name} is neither an IP address nor an interface with one", field=field
        ) from error
    return socket.inet_ntoa(answer[20:24])
