"""Validate a local network: bridge, macvlan, ipvlan. Pure; called by the agent."""

import re
from collections.abc import Callable, Mapping
from ipaddress import ip_address

from shoal.model.errors import InvalidArgument, NotFound, Unimplemented
from shoal.model.spec.network import (
    ENABLE_IPV4,
    ENABLE_IPV6,
    FALSE,
    MTU,
    TRUE,
    NetworkSpec,
    ignored_subnets,
)
from shoal.model.validate.container_settings import check_label_names, is_docker_network_option
from shoal.model.validate.limits import check_limits
from shoal.model.validate.macvlan_ipvlan import (
    DRIVER_OPTIONS,
    MAX_INTERFACE_NAME,
    PARENT,
    check_parent_and_options,
    parent_of,
    unknown_option,
)
from shoal.model.validate.network import check_ipam, check_mtu, check_name
from shoal.model.validate.spec_errors import ENGINE_WORDING, plain_sentence

BRIDGE_OPTION = "com.docker.network.bridge."
ICC = f"{BRIDGE_OPTION}enable_icc"
MASQUERADE = f"{BRIDGE_OPTION}enable_ip_masquerade"
BRIDGE_NAME = f"{BRIDGE_OPTION}name"
HOST_BINDING = f"{BRIDGE_OPTION}host_binding_ipv4"
GATEWAY_MODES = (f"{BRIDGE_OPTION}gateway_mode_ipv4", f"{BRIDGE_OPTION}gateway_mode_ipv6")
SOURCE_ADDRESS_OPTIONS = ("com.docker.network.host_ipv4", "com.docker.network.host_ipv6")
_ADDRESS_OPTIONS = {HOST_BINDING: 4, SOURCE_ADDRESS_OPTIONS[0]: 4, SOURCE_ADDRESS_OPTIONS[1]: 6}
INTERFACE_PREFIX = "com.docker.network.container_iface_prefix"
_GATEWAY_MODES = ("nat", "nat-unprotected", "routed", "isolated")
_DEFAULT_BRIDGE = f"{BRIDGE_OPTION}default_bridge"
_UNSUPPORTED = {
    f"{BRIDGE_OPTION}inhibit_ipv4": "the host always has the gateway's address",
    f"{BRIDGE_OPTION}trusted_host_interfaces": "publish the ports to make them reachable",
}
_PREFIX_OF_INTERFACES = re.compile(r"[A-Za-z][A-Za-z0-9_.-]{0,11}")
_INTERFACE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,14}")


def check_local_network(spec: NetworkSpec) -> None:
    """Refuse a network that the host could not create.

    Raises:
        InvalidArgument, Unimplemented, NotFound, PermissionDenied: names the field.
    """
    try:
        _check(spec)
    except InvalidArgument as error:
        raise InvalidArgument(plain_sentence(error), field=error.field) from None
    except Unimplemented as error:
        raise Unimplemented(plain_sentence(error)) from None


def bool_option(options: Mapping[str, str], name: str, *, default: bool) -> bool:
    """Return a boolean option of a network."""
    return options[name] in TRUE if name in options else default


def _check(spec: NetworkSpec) -> None:
    check_limits(spec)
    if not spec.name.strip() or not spec.name.isprintable():
        raise InvalidArgument(
            f"invalid name: {spec.name!r}: Name must be printable", field="Name"
        )
    check_name(re.sub(r"[^\w.-]", "x", spec.name, flags=re.ASCII))  # any character, as Docker
    if spec.scope not in ("", "local"):
        raise InvalidArgument(f"Scope: {spec.scope!r} is not local or swarm", field="Scope")
    if spec.enable_ipv4 is False or spec.options.get(ENABLE_IPV4) in FALSE:
        raise Unimplemented("EnableIPv4: networks without IPv4 are not supported")
    check_label_names(spec.labels, "Labels", ENGINE_WORDING)
    check_options = _DRIVERS.get(spec.driver)
    if check_options is None:
        raise NotFound(
            f'plugin "{spec.driver}" not found: networks are bridge, macvlan, ipvlan or overlay'
        )
    check_ipam(spec.ipam, ipv6=spec.enable_ipv6, several=bool(parent_of(spec)))
    check_options(spec)


def _check_bridge(spec: NetworkSpec) -> None:
    for name, value in spec.options.items():
        path = f"Options.{name}"
        if name in (ICC, MASQUERADE):
            _check_bool(path, value)
        elif name == MTU:
            check_mtu(spec)
        elif name in _ADDRESS_OPTIONS:
            _check_host_address(path, value, _ADDRESS_OPTIONS[name])
        elif name in GATEWAY_MODES:
            _check_gateway_mode(path, value)
        elif name == INTERFACE_PREFIX:
            _check_prefix(path, value)
        elif name == BRIDGE_NAME:
            _check_bridge_name(path, value)
        elif name in _UNSUPPORTED:
            raise Unimplemented(f"{path} is not supported: {_UNSUPPORTED[name]}")
        elif is_docker_network_option(name) and not _needs_no_check(name, value):
            known = (ICC, MASQUERADE, MTU, BRIDGE_NAME, INTERFACE_PREFIX, *GATEWAY_MODES)
            raise unknown_option(
                path, "bridge", (*known, *_ADDRESS_OPTIONS, ENABLE_IPV4, ENABLE_IPV6)
            )


def _needs_no_check(name: str, value: str) -> bool:
    """Accept IP version options, and the often-copied `default_bridge=false`."""
    return name in (ENABLE_IPV4, ENABLE_IPV6) or (name == _DEFAULT_BRIDGE and value in FALSE)


def local_warnings(spec: NetworkSpec) -> tuple[str, ...]:
    """Warn about options that have no effect; as in Docker, they are still stored."""
    driver = spec.driver or "bridge"
    known = (PARENT, *DRIVER_OPTIONS.get(driver, ()))
    return (
        *(
            f"Options.{name} has no effect on {driver} networks"
            for name in spec.options
            if not is_docker_network_option(name) and (driver == "bridge" or name not in known)
        ),
        *ignored_subnets(spec),
    )


def _check_bridge_name(path: str, value: str) -> None:
    if not _INTERFACE_NAME.fullmatch(value):  # nftables and iptables rules contain it unquoted
        raise InvalidArgument(
            f"{path}: {value!r} is not a valid bridge name: 1 to {MAX_INTERFACE_NAME}"
            " letters, digits, '_', '.' and '-'",
            field=path,
        )


def _check_host_address(path: str, value: str, family: int) -> None:
    try:
        fits = ip_address(value).version == family
    except ValueError:
        fits = False
    if not fits:
        raise InvalidArgument(f"{path}: {value!r} is not an IPv{family} address", field=path)


def _check_gateway_mode(path: str, value: str) -> None:
    if value not in _GATEWAY_MODES:
        raise InvalidArgument(
            f"{path}: {value!r} is not one of {', '.join(_GATEWAY_MODES)}", field=path
        )
    if value != "nat":
        raise Unimplemented(
            f"{path}: {value} is not supported, only nat: external traffic reaches"
            " containers through their published ports"
        )


def _check_prefix(path: str, value: str) -> None:
    """Refuse an invalid prefix for container interface names."""
    if not _PREFIX_OF_INTERFACES.fullmatch(value):
        raise InvalidArgument(
            f"{path}: {value!r}: the prefix must begin with a letter; a number is appended"
            " to it",
            field=path,
        )


def _check_bool(path: str, value: str) -> None:
    if value not in (*TRUE, *FALSE):
        raise InvalidArgument(f"{path}: {value!r} is neither true nor false", field=path)


def _check_macvlan_or_ipvlan(spec: NetworkSpec) -> None:
    check_parent_and_options(spec)
    check_mtu(spec)


_DRIVERS: Mapping[str, Callable[[NetworkSpec], None]] = {
    "": _check_bridge,
    "bridge": _check_bridge,
    "macvlan": _check_macvlan_or_ipvlan,
    "ipvlan": _check_macvlan_or_ipvlan,
}
