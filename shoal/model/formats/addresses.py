"""Convert IP addresses between text and numbers, and derive MAC addresses from them. Pure."""

from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network

AnyNetwork = IPv4Network | IPv6Network


def without_prefix(address: str) -> str:
    """Return an address without its prefix length.

    >>> without_prefix("10.0.1.5/24"), without_prefix("fd00::5")
    ('10.0.1.5', 'fd00::5')
    """
    return address.partition("/")[0]


def with_link_local_prefix(address: str) -> str:
    """Return a link-local address with its prefix length."""
    return f"{address}/{64 if ':' in address else 16}"


def address_to_int(address: str) -> int:
    """Return an address, with or without a prefix length, as a number.

    Numbers of IPv4 and IPv6 addresses never collide, because no network may lie in `::/96`.
    """
    return int(ip_address(without_prefix(address)))


def family_of(address: str) -> int:
    """Return the IP version of an address or subnet: 4 or 6."""
    return 6 if ":" in address else 4


def int_to_address(number: int, family: int) -> str:
    """Convert a number to an IP address."""
    return str(IPv4Address(number) if family == 4 else IPv6Address(number))


@lru_cache(maxsize=1 << 14)
def network_of(text: str) -> AnyNetwork:
    """Parse a subnet such as `10.0.1.0/24`. Host bits must not be set."""
    return ip_network(text)


def is_ip_address(text: str) -> bool:
    """Whether a text is an IPv4 or IPv6 address; the latter may have a zone (`%eth0`)."""
    try:
        ip_address(text)
    except ValueError:
        return False
    return True


def is_subnet(text: str) -> bool:
    """Whether `network_of` accepts a text. For subnets that other programs report."""
    try:
        network_of(text)
    except ValueError:
        return False
    return True


def mac_of(address: str) -> str:
    """Return an endpoint's MAC as Docker does: `02:42:` and the last four bytes of its address.

    >>> mac_of("10.0.1.5/24")
    '02:42:0a:00:01:05'
    """
    tail = ip_address(without_prefix(address)).packed[-4:]
    return "02:42:" + ":".join(f"{byte:02x}" for byte in tail)


def mac_of_endpoint(addresses: tuple[str, ...]) -> str:
    """Return the MAC of an endpoint, derived from its IPv4 address if any."""
    if not addresses:
        return ""
    four = [address for address in addresses if family_of(address) == 4]
    return mac_of((four or list(addresses))[0])


def bracketed(host: str) -> str:
    """Return a host as it is written before a port: an IPv6 address is in brackets."""
    return f"[{host}]" if ":" in host else host


def host_and_port(host: str, port: int) -> str:
    return f"{bracketed(host)}:{port}"
