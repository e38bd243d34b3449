"""The IP addresses that this host has now, and on which network interfaces."""

import fcntl
import socket
import struct
import subprocess
from collections.abc import Mapping, Sequence
from ipaddress import ip_address

import msgspec

from shoal.common.cluster.join_wire import DEFAULT_MANAGER_PORT, split_address
from shoal.model.errors import InvalidArgument

CONTAINER_INTERFACES = ("docker", "br-", "veth", "virbr", "podman", "cni", "lxc")


class Interface(msgspec.Struct, frozen=True):
    """A network interface that is up, with its addresses that other hosts can reach."""

    name: str
    addresses: tuple[str, ...]


def is_own_address(address: str) -> bool:
    """Whether an interface of this host has the address; no packet is sent."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
            probe.connect((address, 9))  # with ip_nonlocal_bind, any address can be bound
    except OSError:
        return False
    return not ip_address(address).is_multicast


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


def _ip_address_show() -> bytes:
    command = ["ip", "-json", "address", "show", "up", "scope", "global"]
    return subprocess.run(command, capture_output=True, check=True).stdout


def _parse_addresses(listed: bytes) -> Mapping[str, tuple[str, ...]]:
    return {
        link["ifname"]: tuple(
            info["local"]
            for info in link["addr_info"]
            if "local" in info and not info.get("deprecated") and not info.get("temporary")
        )
        for link in msgspec.json.decode(listed or b"[]")
        if link.get("ifname")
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
