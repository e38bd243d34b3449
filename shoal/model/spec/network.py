"""The spec of a network: the body of `POST /networks/create`."""

import re
from collections.abc import Mapping

import msgspec
from msgspec import field

from shoal.model.formats.json_names import SwarmJSON, always

ENCRYPTED = "encrypted"
MTU = "com.docker.network.driver.mtu"
VXLAN_IDS = "com.docker.network.driver.overlay.vxlanid_list"
ENABLE_IPV4 = "com.docker.network.enable_ipv4"
ENABLE_IPV6 = "com.docker.network.enable_ipv6"
TRUE = ("true", "1", "t", "T", "True", "TRUE")
FALSE = ("false", "0", "f", "F", "False", "FALSE")
_LABEL = r"[a-zA-Z0-9_](?:[-_a-zA-Z0-9]{0,61}[a-zA-Z0-9_])?"
_ALIAS = re.compile(rf"(?=.{{1,253}}$){_LABEL}(?:\.{_LABEL})*", re.ASCII)


HOST = "host"
HOST_NETWORK = "hostnetworkofeverynode000"
"""The fixed id of the predefined `host` network, which is not stored."""
BRIDGE = "bridge"
BRIDGE_NETWORK = "bridgenetworkofeverynode0"
"""The fixed id of the predefined `bridge` network; tasks have outbound access anyway."""
PREDEFINED_IDS = {HOST: HOST_NETWORK, BRIDGE: BRIDGE_NETWORK}


class IPAMConfig(SwarmJSON, frozen=True, kw_only=True):
    """One subnet. Tasks get addresses from `IPRange` if it is set."""

    subnet: str = ""
    ip_range: str = ""
    gateway: str = ""
    auxiliary_addresses: Mapping[str, str] = field(default_factory=dict)


class IPAM(SwarmJSON, frozen=True, kw_only=True):
    """The driver that manages addresses, and the subnets it uses."""

    driver: str = always("")
    options: Mapping[str, str] = field(default_factory=dict)
    config: tuple[IPAMConfig, ...] = ()


class NetworkReference(SwarmJSON, frozen=True, kw_only=True):
    """A reference to a network by name."""

    network: str = always("")


class NetworkSpec(SwarmJSON, frozen=True, kw_only=True):
    """The settings of a network. `EnableIPv4` is true by default; names are always unique."""

    name: str = always("")
    labels: Mapping[str, str] = always({})
    driver: str = ""
    scope: str = ""
    internal: bool = False
    attachable: bool = False
    ingress: bool = False
    enable_ipv4: bool | None = None
    enable_ipv6: bool = False
    ipam: IPAM = IPAM()
    options: Mapping[str, str] = field(default_factory=dict)
    config_only: bool = False
    config_from: NetworkReference = NetworkReference()
    check_duplicate: bool = False


def with_ipv6_option(spec: NetworkSpec) -> NetworkSpec:
    """Return the spec with `enable_ipv6` set if a driver option enables IPv6."""
    option = spec.options.get(ENABLE_IPV6, "")
    if spec.enable_ipv6 or option not in TRUE:
        return spec
    return msgspec.structs.replace(spec, enable_ipv6=True)


def ignored_subnets(spec: NetworkSpec) -> tuple[str, ...]:
    """Return a warning for each IPv6 subnet that a network without IPv6 ignores."""
    return tuple(
        f"IPAM.Config[{position}].Subnet {config.subnet} has no effect: the network has no IPv6"
        " (--ipv6)"
        for position, config in enumerate(spec.ipam.config)
        if ":" in config.subnet and not spec.enable_ipv6
    )


def is_alias(name: str) -> bool:
    """Whether a name is valid as a DNS alias on a network."""
    return _ALIAS.fullmatch(name) is not None


def is_encrypted(spec: NetworkSpec) -> bool:
    """Whether the option `encrypted` is set and not `false`."""
    return ENCRYPTED in spec.options and spec.options[ENCRYPTED] not in ("false", "0")


def mtu_of(spec: NetworkSpec) -> int:
    """Return the user-defined MTU; 0 means the largest that the underlay allows."""
    return int(spec.options.get(MTU, "0") or 0)
