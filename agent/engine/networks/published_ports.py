"""Convert published ports between the Docker API's format and port bindings. Pure."""

import re
from collections.abc import Mapping
from typing import cast

from agent.network.desired_state import (
    ANY_ADDRESS,
    ANY_ADDRESS6,
    Endpoint,
    PortBinding,
    Protocol,
)
from shoal.model.container import ContainerConfig, HostConfig
from shoal.model.errors import InvalidArgument
from shoal.model.formats.numbers import parse_integer_in_range

_HOST_PORTS = re.compile(r"(\d{1,5})?(?:-(\d{1,5}))?", re.ASCII)
_MAX_EXPOSED = 3 * 65535  # TCP, UDP and SCTP


def port_bindings(
    config: ContainerConfig,
    host: HostConfig,
    address: str = ANY_ADDRESS,
    *,
    limits_ipv4_ports: bool = True,
) -> tuple[PortBinding, ...]:
    """Return all port bindings of a container.

    With `-P` each exposed port gets a free host port.

    `address` is the host IP for bindings that specify none. `limits_ipv4_ports` is as in
    `Record`.
    """
    found: list[PortBinding] = []
    for key, bindings in host.port_bindings.items():
        protocol, port = parse_port(key)
        for binding in bindings:
            first, last = _host_ports(binding.host_port)
            found.append(
                PortBinding(
                    protocol=protocol,
                    container_port=port,
                    host_port=first,
                    last_host_port=last,
                    host_ip=binding.host_ip or address,
                    only_ipv4=limits_ipv4_ports and binding.host_ip == ANY_ADDRESS,
                )
            )
    if host.publish_all_ports:
        bound = set(map(parse_port, host.port_bindings))
        for protocol, port in dict.fromkeys(map(parse_port, config.exposed_ports)):
            if (protocol, port) not in bound:
                found.append(
                    PortBinding(protocol=protocol, container_port=port, host_ip=address)
                )
    return tuple(found)


def parse_port(key: str) -> tuple[Protocol, int]:
    """Parse `80/tcp` or `80`."""
    port, _, protocol = key.lower().partition("/")
    number = parse_integer_in_range(port, 1, 65535)
    if number is None:
        raise InvalidArgument(f'invalid port specification: "{key}"')
    if (protocol or "tcp") not in ("tcp", "udp", "sctp"):
        raise InvalidArgument(f'invalid port specification: "{key}": unknown protocol')
    return cast("Protocol", protocol or "tcp"), number


def single_ports(exposed: Mapping[str, Mapping[str, str]]) -> Mapping[str, Mapping[str, str]]:
    """Normalize exposed ports to single ones; input may be `80-82`, `53/UDP` or `0`."""
    found: dict[str, Mapping[str, str]] = {}
    in_ranges = 0
    for key, value in exposed.items():
        span, slash, protocol = key.lower().partition("/")
        if "-" in span:
            first, last = (parse_port(end + slash + protocol)[1] for end in span.split("-", 1))
            in_ranges += last - first + 1
            if last < first or in_ranges > _MAX_EXPOSED:
                raise InvalidArgument(
                    f'invalid port specification: "{key}": a range must be ascending, and'
                    f" all ranges together may have at most {_MAX_EXPOSED} ports"
                )
            found |= {f"{port}/{protocol or 'tcp'}": {} for port in range(first, last + 1)}
        elif span != "0":
            found[key.lower()] = value
    return found


def ports_by_key(
    config: ContainerConfig, endpoint: Endpoint | None
) -> Mapping[str, list[dict[str, str]] | None]:
    """Return `NetworkSettings.Ports`; exposed ports that are not published are null."""
    shown: dict[str, list[dict[str, str]] | None] = {
        (key if "/" in key else f"{key}/tcp"): None for key in config.exposed_ports
    }
    for port in endpoint.ports if endpoint else ():
        key = f"{port.container_port}/{port.protocol}"
        entries = [{"HostIp": a, "HostPort": str(port.host_port)} for a in _addresses(port)]
        shown[key] = [*(shown.get(key) or []), *entries]
    return shown


def ports_json(config: ContainerConfig, endpoint: Endpoint | None) -> list[dict[str, object]]:
    """Return `Ports` of an entry in the container list."""
    rows: list[dict[str, object]] = []
    for key, bindings in ports_by_key(config, endpoint).items():
        protocol, port = parse_port(key)
        if bindings is None:
            rows.append({"PrivatePort": port, "Type": protocol})
        rows += [
            {
                "IP": binding["HostIp"],
                "PrivatePort": port,
                "PublicPort": int(binding["HostPort"]),
                "Type": protocol,
            }
            for binding in bindings or ()
        ]
    return rows


def _addresses(port: PortBinding) -> tuple[str, ...]:
    """Return the IPs to show; a wildcard binding is shown for IPv4 and IPv6."""
    return (ANY_ADDRESS, ANY_ADDRESS6) if len(port.families) > 1 else (port.host_ip,)


def _host_ports(text: str) -> tuple[int, int]:
    """Return the host port, or the range to choose one from; 0, 0 for any free port."""
    found = _HOST_PORTS.fullmatch(text)
    first, last = (int(group or 0) for group in found.groups()) if found else (-1, -1)
    if not 0 <= first <= 65535 or last > 65535 or 0 < last < first or (last and not first):
        raise InvalidArgument(
            f'invalid port specification: "{text}": a port, or a range such as 8000-8010',
            field="HostConfig.PortBindings",
        )
    return first, last if last != first else 0
