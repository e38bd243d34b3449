"""Fixed addresses and interface settings of a service on a network. Pure.

Service specs have no fields for them, so they are driver options of the network attachment,
named like Compose's keys: `shoal.ipv4_address=172.20.0.53`.

COMPAT(stored 0.2): Versions before 0.3 stored these options unchecked, so readers skip invalid
values.
"""

import hashlib
import re
from collections.abc import Mapping
from functools import lru_cache
from ipaddress import ip_address

from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import TaskSpec

PREFIX = "shoal."
IPV4_ADDRESS = "shoal.ipv4_address"
IPV6_ADDRESS = "shoal.ipv6_address"
MAC_ADDRESS = "shoal.mac_address"
INTERFACE_NAME = "shoal.interface_name"
LINK_LOCAL_IPS = "shoal.link_local_ips"
OPTIONS = (IPV4_ADDRESS, IPV6_ADDRESS, MAC_ADDRESS, INTERFACE_NAME, LINK_LOCAL_IPS)
DEFAULT_ROUTE = "shoal.default_route"
"""`true`: the default route goes through this macvlan or ipvlan network, not the node."""
_MAC = re.compile(r"[0-9a-f][02468ace](?::[0-9a-f]{2}){5}")
_INTERFACE = re.compile(r"\w[\w.-]{0,14}", re.ASCII)


@lru_cache(maxsize=4096)
def parse_option(name: str, text: str) -> str:
    """Normalize an option's value. Raises `ValueError` with a hint."""
    if name == DEFAULT_ROUTE:
        if text.lower() not in ("true", "false"):
            raise ValueError(f"expected true or false, not {text!r}")
        return text.lower()
    if name == MAC_ADDRESS:
        mac = text.lower().replace("-", ":")
        if not _MAC.fullmatch(mac) or mac == "00:00:00:00:00:00":
            raise ValueError(
                f"expected a unicast MAC address such as 02:42:ac:14:00:35, not {text!r}"
            )
        return mac
    if name == INTERFACE_NAME:
        if not _INTERFACE.fullmatch(text) or text in ("lo", "all", "default"):
            raise ValueError(
                f"expected up to 15 letters and digits, such as lan0, not {text!r}"
            )
        return text
    if name == LINK_LOCAL_IPS:
        addresses = [_parse_address(word, "a link-local") for word in text.split()]
        if not all(ip_address(address).is_link_local for address in addresses):
            raise ValueError(f"expected addresses in 169.254.0.0/16 or fe80::/10, not {text!r}")
        return " ".join(dict.fromkeys(addresses))
    version = 4 if name == IPV4_ADDRESS else 6
    address = _parse_address(text, f"an IPv{version}")
    if ip_address(address).version != version:
        raise ValueError(f"expected an IPv{version} address, not {text!r}")
    return address


def _parse_address(text: str, kind: str) -> str:
    try:
        return str(ip_address(text.strip().replace("%", " ")))  # a zone is refused
    except ValueError:
        raise ValueError(
            f"expected {kind} address without a prefix length, not {text!r}"
        ) from None


def option_of(options: Mapping[str, str], name: str) -> str:
    """Return the value of one of these options; empty if absent or invalid."""
    try:
        return parse_option(name, options[name]) if name in options else ""
    except ValueError:
        return ""


def options_on(template: TaskSpec, network: str) -> Mapping[str, str]:
    """Return the driver options of the attachment to a network."""
    return next(
        (
            attachment.driver_opts
            for attachment in template.networks
            if attachment.target == network
        ),
        {},
    )


def fixed_addresses(template: TaskSpec, network: str) -> tuple[str, ...]:
    """Return the fixed IP addresses on a network, IPv4 first."""
    if not (options := options_on(template, network)):
        return ()
    return tuple(filter(None, (option_of(options, n) for n in (IPV4_ADDRESS, IPV6_ADDRESS))))


def fixed_mac(template: TaskSpec, network: str) -> str:
    """Return the MAC address on a network; empty if derived from the IPv4 address.

    A fixed IPv6 address needs a stable MAC too, or neighbours keep sending to the old task.
    """
    options = options_on(template, network)
    mac, ipv6 = option_of(options, MAC_ADDRESS), option_of(options, IPV6_ADDRESS)
    if mac or not ipv6 or option_of(options, IPV4_ADDRESS):
        return mac
    return "06:" + hashlib.sha256(ipv6.encode()).digest()[:5].hex(":")


def has_fixed_address(spec: ServiceSpec) -> bool:
    """Whether the service has an IP or MAC address that only one task can have at a time."""
    return any(
        option_of(attachment.driver_opts, name)
        for attachment in spec.task_template.networks
        if attachment.driver_opts
        for name in (IPV4_ADDRESS, IPV6_ADDRESS, MAC_ADDRESS)
    )


def has_endpoint_options(spec: ServiceSpec) -> bool:
    """Whether the service uses any of `OPTIONS`."""
    return any(
        n in attachment.driver_opts
        for attachment in spec.task_template.networks
        for n in OPTIONS
    )
