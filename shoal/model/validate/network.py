"""Validate the spec of a cluster network. Pure.

`manager.cluster_objects.networks` checks it against other networks.
"""

import re
from ipaddress import IPv6Network, ip_address

from shoal.model.errors import NotFound, PermissionDenied
from shoal.model.formats.addresses import AnyNetwork, network_of
from shoal.model.formats.numbers import parse_integer_in_range
from shoal.model.spec.network import (
    ENABLE_IPV6,
    ENCRYPTED,
    IPAM,
    MTU,
    VXLAN_IDS,
    IPAMConfig,
    NetworkSpec,
    ignored_subnets,
    is_encrypted,
)
from shoal.model.validate.container_settings import check_label_names
from shoal.model.validate.limits import check_limits
from shoal.model.validate.macvlan_ipvlan import (
    DRIVER_OPTIONS,
    PARENT,
    check_parent_and_options,
    parent_of,
)
from shoal.model.validate.spec_errors import SWARM_WORDING, invalid, unimplemented

PREDEFINED = frozenset({"bridge", "host", "none", "default", "docker_gwbridge"})
GATEWAY_NETWORK_VNI = 4095
"""The VNI of the gateway network, which connects all hosts."""
LAST_VNI = (1 << 24) - 1
_MIN_MTU = {4: 68, 6: 1280}
MAX_MTU = 65535
MIN_PREFIX = {4: 8, 6: 32}
MAX_PREFIX = {4: 30, 6: 120}
MAX_PREFIX_OF_INGRESS = 20
NAME_LENGTH = 200
_NAME = re.compile(r"[a-zA-Z0-9](?:[\w.-]*[A-Za-z0-9])?", re.ASCII)
_UNSUPPORTED_DRIVERS = ("bridge", "host", "null")
_OPTIONS = (ENCRYPTED, MTU, VXLAN_IDS, ENABLE_IPV6)


def check_network(spec: NetworkSpec) -> None:
    """Refuse a network that the cluster could not create."""
    check_limits(spec)
    check_name(spec.name)
    _check_kind(spec)
    check_label_names(spec.labels, "Labels", SWARM_WORDING)
    if spec.enable_ipv4 is False:
        raise invalid("EnableIPv4", "IPv4 cannot be disabled in a Swarm scoped network")
    _check_options(spec)
    check_ipam(spec.ipam, ipv6=spec.enable_ipv6, several=not spec.ingress)
    if spec.ingress:
        _check_ingress(spec)


def check_name(name: str) -> None:
    """Refuse an invalid name, and the names of predefined networks."""
    if not name:
        raise invalid("Name", "name must be provided")
    if name in PREDEFINED:
        raise PermissionDenied(f"operation is not permitted on predefined {name} network")
    if len(name) > NAME_LENGTH:
        raise invalid("Name", f"must be {NAME_LENGTH} characters or fewer, not {len(name)}")
    if not _NAME.fullmatch(name):
        raise invalid(
            "Name",
            f"name must be valid as a DNS name component, not {name!r}: letters, digits, '-',"
            " '_' and '.', beginning and ending with a letter or digit",
        )


def _check_kind(spec: NetworkSpec) -> None:
    if spec.scope not in ("", "swarm"):
        raise invalid("Scope", f"{spec.scope!r} is not swarm, the scope of cluster networks")
    if spec.config_only or spec.config_from.network:
        raise unimplemented(
            "ConfigOnly" if spec.config_only else "ConfigFrom",
            "cluster networks cannot use a config-only network; set the options directly",
        )
    if spec.driver in DRIVER_OPTIONS:
        _check_macvlan_or_ipvlan(spec)
    elif spec.driver in _UNSUPPORTED_DRIVERS:
        raise unimplemented(
            "Driver",
            f"{spec.driver} networks with scope swarm are not supported; use overlay, or"
            " create the network on each host",
        )
    elif spec.driver not in ("", "overlay"):
        raise NotFound(
            f'plugin "{spec.driver}" not found: cluster networks are overlay, macvlan or ipvlan'
        )


def _check_macvlan_or_ipvlan(spec: NetworkSpec) -> None:
    """Check a network that uses a host interface instead of an overlay."""
    if not parent_of(spec):
        raise invalid(
            "Options.parent",
            f"a {spec.driver} network of the cluster needs an interface that every node has,"
            " such as -o parent=eth0",
        )
    check_parent_and_options(spec)
    if spec.options.get("ipvlan_mode", "l2") != "l2":
        raise unimplemented(
            "Options.ipvlan_mode",
            "cluster networks support only l2: the hosts have no routes to each other's"
            " containers",
        )
    if is_encrypted(spec) or spec.ingress:
        raise invalid("Driver", f"{spec.driver} networks are neither encrypted nor ingress")


def _check_options(spec: NetworkSpec) -> None:
    for name, value in spec.options.items():
        path = f"Options.{name}"
        if name == ENCRYPTED and value not in ("", "true", "1", "false", "0"):
            raise invalid(path, f"{value!r} is neither true nor false")
        if name == MTU:
            check_mtu(spec)
        if name == VXLAN_IDS:
            check_number(value, path, 1, LAST_VNI)
            if int(value) == GATEWAY_NETWORK_VNI:
                raise invalid(path, f"{value} is reserved for the hosts' own network")


def network_warnings(spec: NetworkSpec) -> tuple[str, ...]:
    """Return warnings for options that are accepted, as in Docker, but have no effect."""
    driver = spec.driver or "overlay"
    known = (PARENT, MTU, *DRIVER_OPTIONS[driver]) if driver in DRIVER_OPTIONS else _OPTIONS
    return (
        *(
            f"Options.{name} has no effect: {driver} networks know only {', '.join(known)}"
            for name in spec.options
            if name not in (*known, ENABLE_IPV6)
        ),
        *ignored_subnets(spec),
        *(
            f"IPAM.Options.{name} has no effect: Shoal's address management has no options"
            for name in spec.ipam.options
        ),
    )


def check_mtu(spec: NetworkSpec) -> None:
    """Refuse an MTU that no interface could have. 0 means automatic, as in Docker."""
    mtu = spec.options.get(MTU, "0")
    if mtu != "0":
        least = _MIN_MTU[6 if spec.enable_ipv6 else 4]
        check_number(mtu, f"Options.{MTU}", least, MAX_MTU)


def check_number(value: str, path: str, least: int, most: int) -> None:
    """Refuse an option that is not a number from `least` to `most`."""
    if parse_integer_in_range(value, least, most) is None:
        raise invalid(path, f"must be a number from {least} to {most}, not {value!r}")


def check_ipam(ipam: IPAM, *, ipv6: bool, several: bool = False) -> None:
    """Refuse invalid subnets and addresses.

    With `several`, there may be more than one subnet per IP version. IPv6 subnets of a network
    without IPv6 are ignored (`ignored_subnets`).
    """
    if ipam.driver not in ("", "default"):
        raise unimplemented(
            "IPAM.Driver",
            f"address management by {ipam.driver!r} is not supported: Shoal assigns addresses"
            " itself, from --subnet and --ip-range or from its default pools",
        )
    seen: list[AnyNetwork] = []
    for position, config in enumerate(ipam.config):
        path = f"IPAM.Config[{position}]"
        network = _check_config(config, path)
        if network is None or (network.version == 6 and not ipv6):
            continue
        for other in seen:
            if other.version == network.version and (not several or other.overlaps(network)):
                raise invalid(
                    f"{path}.Subnet",
                    f"{config.subnet} overlaps with {other} of the same network"
                    if several
                    else f"{config.subnet}: a network has one IPv{network.version} subnet",
                )
        seen.append(network)


def _check_config(config: IPAMConfig, path: str) -> AnyNetwork | None:
    if not config.subnet:
        if config.gateway or config.ip_range or config.auxiliary_addresses:
            raise invalid(
                f"{path}.Subnet",
                "must be given if a gateway, an IP range or auxiliary addresses are set",
            )
        return None
    network = parse_subnet(config.subnet, f"{path}.Subnet")
    if config.ip_range:
        inner = parse_subnet(config.ip_range, f"{path}.IPRange", least=0)
        if inner.version != network.version or not _is_inside(inner, network):
            raise invalid(f"{path}.IPRange", f"{config.ip_range} is not within {network}")
    held: dict[str, str] = {}
    if config.gateway:
        _check_address(config.gateway, network, f"{path}.Gateway")
        held[config.gateway] = "the gateway"
    for name, address in config.auxiliary_addresses.items():
        below = f"{path}.AuxiliaryAddresses.{name}"
        _check_address(address, network, below)
        if address in held:
            raise invalid(below, f"{address} is {held[address]} already")
        held[address] = name
    return network


def parse_subnet(text: str, path: str, least: int | None = None) -> AnyNetwork:
    """Parse a subnet. Refuse host bits, unusable sizes, and special-purpose ranges."""
    try:
        network = network_of(text)
    except ValueError as error:
        raise invalid(path, f"invalid subnet {text}{_corrected(text)}") from error
    shortest = MIN_PREFIX[network.version] if least is None else least
    longest = MAX_PREFIX[network.version] if least is None else network.max_prefixlen
    if not shortest <= network.prefixlen <= longest:
        raise invalid(path, f"{text}: the prefix must be from /{shortest} to /{longest}")
    if network.is_multicast or network.is_loopback or network.is_link_local:
        raise invalid(path, f"{text} is not for hosts of a network")
    if isinstance(network, IPv6Network) and network.overlaps(IPv6Network("::/96")):
        raise invalid(path, f"{text} is not for hosts of a network")
    return network


def _corrected(text: str) -> str:
    try:
        inside = ip_address(text.partition("/")[0])
        length = int(text.partition("/")[2])
        number = int(inside) >> (inside.max_prefixlen - length) << inside.max_prefixlen - length
        return f": it should be {type(inside)(number)}/{length}"
    except ValueError:
        return ": an address and a prefix length, like 10.1.0.0/24, are needed"


def _is_inside(inner: AnyNetwork, outer: AnyNetwork) -> bool:
    return outer.network_address <= inner.network_address and (  # type: ignore[operator]
        inner.broadcast_address <= outer.broadcast_address  # type: ignore[operator]
    )


def _check_address(text: str, network: AnyNetwork, path: str) -> None:
    try:
        address = ip_address(text)
    except ValueError as error:
        raise invalid(path, f"{text!r} is not an address") from error
    if address not in network:
        raise invalid(path, f"{text} is not within {network}")
    if address in (network.network_address, network.broadcast_address) and (
        network.version == 4 or address == network.network_address
    ):
        raise invalid(path, f"{text} is not an address of a host in {network}")


def _check_ingress(spec: NetworkSpec) -> None:
    if spec.attachable:
        raise invalid("Attachable", "ingress network cannot be attachable")
    if spec.internal:
        raise invalid("Internal", "the ingress network cannot be internal")
    if spec.enable_ipv6:
        raise unimplemented("EnableIPv6", "the ingress network supports only IPv4 subnets")
    if spec.options:
        name = next(iter(spec.options))
        raise unimplemented(f"Options.{name}", "the ingress network takes no options")
    for position, config in enumerate(spec.ipam.config):
        path = f"IPAM.Config[{position}]"
        if config.subnet and network_of(config.subnet).prefixlen > MAX_PREFIX_OF_INGRESS:
            raise invalid(
                f"{path}.Subnet",
                f"{config.subnet}: each node gets a /24 of it, so the prefix must be at most"
                f" /{MAX_PREFIX_OF_INGRESS}",
            )
        if config.gateway or config.ip_range or config.auxiliary_addresses:
            raise invalid(path, "the ingress network takes a subnet and nothing else")
