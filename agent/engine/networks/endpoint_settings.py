"""Which networks a standalone container joins, and with which endpoint settings. Pure.

Rules and messages are Docker's: `host`, `none` and another container's namespace cannot be
combined with other networks; addresses and aliases are for user-defined networks.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from ipaddress import IPv6Address, ip_address, ip_network

from msgspec.structs import replace

from agent.engine.networks.links import parse
from agent.engine.records import JoinedNetwork, NetworkKind, Record
from agent.network.desired_state import BRIDGE, Attachment
from shoal.model.container import (
    ContainerConfig,
    ContainerCreate,
    EndpointIPAMConfig,
    EndpointSettings,
    HostConfig,
    NetworkingConfig,
)
from shoal.model.errors import InvalidArgument, Unimplemented
from shoal.model.formats.addresses import with_link_local_prefix
from shoal.model.spec.network import NetworkSpec
from shoal.model.validate.container_settings import is_docker_network_option

NAMESPACE_IS_SHARED = (
    "container sharing network namespace with another container or host cannot be connected to"
    " any other network"
)
NONE_IS_PRIVATE = (
    "container cannot be connected to multiple networks with one of the networks in private"
    " (none) mode"
)
CANNOT_JOIN_HOST = (
    "cannot connect container to host network - container must be created in host network mode"
)
CANNOT_LEAVE_HOST = (
    "cannot disconnect container from host network - container was created in host network mode"
)
INTERFACE = "com.docker.network.endpoint.ifname"
_SYSCTLS = "com.docker.network.endpoint.sysctls"
_OPTIONS = (INTERFACE, _SYSCTLS)
_SYSCTL = re.compile(r"(net\.(?:ipv4|ipv6|mpls)\.\w+\.)(?:IFNAME|ifname)(\.\w+)=(.*)", re.ASCII)
_INTERFACE = re.compile(r"[^\s/:%]{1,15}")
_DEFAULT_MODES = ("", "default", "nat")
_NO_SETTINGS = EndpointSettings()


def network_kind_of(host: HostConfig, config: ContainerConfig) -> NetworkKind:
    """Return a standalone container's `NetworkKind`, from its network mode."""
    mode = host.network_mode
    if config.network_disabled or mode == "none":
        return "none"
    if mode == "host":
        return "host"
    return "container" if mode.startswith("container:") else "joined"


def requested_networks(
    kind: NetworkKind, host: HostConfig, config: ContainerConfig, networking: NetworkingConfig
) -> Mapping[str, EndpointSettings]:
    """Return endpoint settings by network name; the network mode's comes first.

    Raises:
        InvalidArgument: the networks cannot be combined.
    """
    mode = BRIDGE if host.network_mode in _DEFAULT_MODES else host.network_mode
    found = {
        (mode if name in _DEFAULT_MODES else name): settings
        for name, settings in networking.endpoints_config.items()
    }
    if kind != "joined":
        if found.keys() - {mode, mode.partition(":")[0]}:
            raise InvalidArgument(
                NONE_IS_PRIVATE if kind == "none" else NAMESPACE_IS_SHARED,
                field="NetworkingConfig.EndpointsConfig",
            )
        if kind != "container":
            check_settings(mode, _with_mac(found.get(mode, _NO_SETTINGS), config))
        return {}
    # The mode may name a network by its id and the settings by its name, as Watchtower does.
    main = mode if mode in found else next(iter(found), mode)
    first = _with_mac(found.pop(main, _NO_SETTINGS), config)
    if BRIDGE not in (mode, main) and not first.links:
        first = replace(first, links=host.links or ())
    return {main: first, **found}


def _with_mac(settings: EndpointSettings, config: ContainerConfig) -> EndpointSettings:
    """Add the MAC address that old clients send in the container config."""
    return replace(settings, mac_address=settings.mac_address or config.mac_address)


def check_shared_network(request: ContainerCreate) -> None:
    """Reject options that conflict with using another container's network.

    Only the request's options count: ports exposed by the image are allowed.

    Raises:
        InvalidArgument: the message names the option.
    """
    host = request.host_config
    mode = host.network_mode
    if mode.partition(":")[0] != "container":
        return
    if mode in ("container", "container:"):
        raise InvalidArgument(
            "invalid network mode: invalid container format container:<name|id>",
            field="HostConfig.NetworkMode",
        )
    of_type = "the container type network mode"
    for value, what, with_what, field in (
        (request.hostname, "hostname", "the network mode", "Hostname"),
        (host.dns, "dns", "the network mode", "HostConfig.Dns"),
        (host.extra_hosts, "custom host-to-IP mapping", "the network mode",
         "HostConfig.ExtraHosts"),
        (request.mac_address, "mac-address", "the network mode", "MacAddress"),
        (host.port_bindings or host.publish_all_ports, "port publishing", of_type,
         "HostConfig.PortBindings"),
        (request.exposed_ports, "port exposing", of_type, "ExposedPorts"),
    ):  # fmt: skip
        if value:
            raise InvalidArgument(f"conflicting options: {what} and {with_what}", field=field)


def check_settings(name: str, settings: EndpointSettings) -> None:
    """Reject endpoint settings that are invalid or unsupported on this network."""
    field = f"EndpointsConfig.{name}"
    for link in settings.links:
        parse(link)
    _check_options(settings, f"{field}.DriverOpts")
    addresses = settings.ipam_config or EndpointIPAMConfig()
    for address in addresses.link_local_ips:
        if not _ip_version(address) or not ip_address(address).is_link_local:
            raise InvalidArgument(
                f"{field}.IPAMConfig.LinkLocalIPs: invalid link-local IP address: {address}",
                field=f"{field}.IPAMConfig.LinkLocalIPs",
            )
    for version, key, text in (
        (4, "IPv4Address", addresses.ipv4_address),
        (6, "IPv6Address", addresses.ipv6_address),
    ):
        if text and _ip_version(text) != version:
            raise InvalidArgument(
                f"invalid config for network {name}: invalid endpoint settings:\n"
                f"invalid IPv{version} address: {text}",
                field=f"{field}.IPAMConfig.{key}",
            )
    if name in (BRIDGE, "host", "none"):
        _check_predefined(name, settings, addresses)


def check_own_subnets(settings: EndpointSettings, network: NetworkSpec | None) -> None:
    """Raise InvalidArgument for a static IP address on a network with an automatic subnet."""
    chosen = network is None or any(config.subnet for config in network.ipam.config)
    if not chosen and requested_addresses(settings):
        raise InvalidArgument(
            "invalid endpoint settings:\nuser specified IP address is supported only when"
            " connecting to networks with user configured subnets",
            field="IPAMConfig",
        )


def _check_options(settings: EndpointSettings, field: str) -> None:
    for option in filter(is_docker_network_option, settings.driver_opts):
        if option not in _OPTIONS:
            raise Unimplemented(f"{field}: {option!r}: an endpoint has no such option")
    name = settings.driver_opts.get(INTERFACE, "eth0")
    if not _INTERFACE.fullmatch(name) or name in (".", ".."):
        raise InvalidArgument(f"{field}: {name!r} is not a valid interface name", field=field)
    sysctls(settings)


def sysctls(settings: EndpointSettings) -> tuple[str, ...]:
    """Return the sysctls of the interface, such as `net.ipv4.conf.IFNAME.forwarding=1`.

    Raises:
        InvalidArgument: an entry is not an interface sysctl.
    """
    requested = settings.driver_opts.get(_SYSCTLS, "")
    for each in filter(None, requested.split(",")):
        if not _SYSCTL.fullmatch(each):
            raise InvalidArgument(
                f"unrecognised network interface sysctl '{each}'; represent"
                " 'net.X.Y.ethN.Z=V' as 'net.X.Y.IFNAME.Z=V', 'X' must be 'ipv4', 'ipv6' or"
                " 'mpls'",
                field="DriverOpts",
            )
    return tuple(
        _SYSCTL.sub(r"\1IFNAME\2=\3", entry) for entry in requested.split(",") if entry
    )


def _check_predefined(
    name: str, settings: EndpointSettings, addresses: EndpointIPAMConfig
) -> None:
    """Reject settings that only user-defined networks support."""
    for value, key, message in (
        (
            addresses.ipv4_address or addresses.ipv6_address,
            "IPAMConfig",
            "user specified IP address is supported on user defined networks only",
        ),
        (
            settings.aliases,
            "Aliases",
            "network-scoped alias is supported only for containers in user defined networks",
        ),
        (
            name == "host" and settings.mac_address,
            "MacAddress",
            "conflicting options: mac-address and the network mode",
        ),
        (
            settings.links,
            "Links",
            "links on this network must be set at container creation, in HostConfig.Links",
        ),
    ):
        if value:
            raise InvalidArgument(
                f"invalid config for network {name}: invalid endpoint settings:\n{message}",
                field=f"EndpointsConfig.{name}.{key}",
            )


def _ip_version(text: str) -> int:
    """Return 4 or 6, or 0 for an invalid or IPv4-mapped IPv6 address."""
    try:
        address = ip_address(text)
    except ValueError:
        return 0
    is_mapped = isinstance(address, IPv6Address) and address.ipv4_mapped is not None
    return 0 if is_mapped else address.version


def requested_addresses(settings: EndpointSettings) -> tuple[str, ...]:
    """Return the requested addresses, without prefix length."""
    requested = settings.ipam_config or EndpointIPAMConfig()
    return tuple(
        address for address in (requested.ipv4_address, requested.ipv6_address) if address
    )


def usable_addresses(
    settings: EndpointSettings, network: NetworkSpec | None
) -> tuple[str, ...]:
    """Return the requested addresses, except one in the IPv6 subnet of a network without IPv6.

    Docker accepts that one, and does not assign it.
    """
    unused = [
        ip_network(config.subnet)
        for config in (network.ipam.config if network and not network.enable_ipv6 else ())
        if ":" in config.subnet
    ]
    return tuple(
        address
        for address in requested_addresses(settings)
        if not any(ip_address(address) in subnet for subnet in unused)
    )


def link_local_addresses(settings: EndpointSettings) -> tuple[str, ...]:
    """Return the requested link-local addresses, with their prefix length."""
    requested = settings.ipam_config or EndpointIPAMConfig()
    return tuple(map(with_link_local_prefix, requested.link_local_ips))


def with_container_settings(attachment: Attachment, record: Record) -> Attachment:
    """Add the container's preferred IP addresses and IPv6 setting to an attachment."""
    own = dict(setting.split("=", 1) for setting in attachment.sysctls)
    disabled = (
        record.host_config.sysctls.get("net.ipv6.conf.all.disable_ipv6", "0"),
        own.get("net.ipv6.conf.IFNAME.disable_ipv6", "0"),
    )
    return replace(
        attachment,
        preferred=record.addresses_by_network.get(attachment.network, ()),
        ipv6=all(value.strip() == "0" for value in disabled),
    )


def by_priority(networks: Sequence[JoinedNetwork]) -> list[JoinedNetwork]:
    """Return the networks sorted by gateway priority, highest first."""
    return sorted(networks, key=lambda each: -each.settings.gw_priority)


def needs_gateway(networks: Iterable[JoinedNetwork], leading_outside: Iterable[str]) -> bool:
    """Whether the container needs the gateway network for external access.

    `leading_outside` are the ids of the local networks with external access. Only a container
    on a non-internal cluster network can need the gateway.
    """
    joined = list(networks)
    known = {*leading_outside}
    if any(network.network in known for network in joined):
        return False
    return any(network.in_cluster and not network.internal for network in joined)
