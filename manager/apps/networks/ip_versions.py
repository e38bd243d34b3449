"""Opens `0.0.0.0:8080:80` only on IPv4, and `[::]:8080:80` only on IPv6, as Docker does. Pure.

A port of the routing mesh is listed in the label `IP_VERSIONS`. A host-mode port becomes a port
on that address.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping
from functools import cache
from typing import Any

from msgspec.structs import replace

from manager.apps.compose.app_spec import AppService, AppSpec, Port, PortRange
from manager.apps.compose.port_numbers import with_number
from manager.apps.networks.spec_ports import ports_in, with_ports
from manager.state.ip_versions import WILDCARDS, ip_version_of, label_value
from manager.state.view import View
from shoal.model.defaults import endpoint_of, is_host_port, protocol_of
from shoal.model.run_options import AddressPort
from shoal.model.shoal_labels import IP_VERSIONS
from shoal.model.spec.service import PortConfig, ServiceSpec

EarlierDocument = Callable[[], Mapping[str, Any]]
"""Returns the Compose document that the app's running services were made from."""


def with_ip_versions(view: View, app: AppSpec, earlier: EarlierDocument) -> AppSpec:
    """Limit the ports. One that runs without a limit stays so until its entry changes."""
    services, notices, earlier = dict(app.services), list(app.notices), cache(earlier)
    for key, service in app.services.items():
        limits = _named_versions(service)
        present = view.service_named(service.spec.name)
        # COMPAT(stored 0.7): That release ignored the address, and clients may rely on it.
        if present is not None and (wider := limits.keys() & _on_both_versions(present.spec)):
            before = _written_addresses(earlier(), key)
            kept = {
                port
                for port in wider
                if before[str(port.target_port), protocol_of(port)] == {WILDCARDS[limits[port]]}
            }
            limits = {port: version for port, version in limits.items() if port not in kept}
            if kept:
                notices.append(
                    f"service {key}: its ports on 0.0.0.0 or [::] stay open on both IPv4 and"
                    " IPv6. To limit them, deploy once without that address, and then with it"
                )
        if limits:
            services[key] = replace(service, spec=_limited(service.spec, limits))
    return replace(app, services=services, notices=tuple(notices))


def _named_versions(service: AppService) -> dict[PortConfig, int]:
    """Return the ports whose entries all name the same IP version, with that version."""
    entries = defaultdict[Port, list[tuple[PortRange, int]]](list)
    for span, version in service.ip_versions:
        entries[with_number(span.port, 0)].append((span, version))
    found = {}
    for port in endpoint_of(service.spec).ports:
        own = entries[with_number(port, 0)]
        versions = {version for span, version in own if port.published_port in span.numbers}
        if len(versions) == 1 and 0 not in versions:
            found[port] = versions.pop()
    return found


def _on_both_versions(spec: ServiceSpec) -> set[PortConfig]:
    return {port for port in endpoint_of(spec).ports if not ip_version_of(spec, port)}


def _written_addresses(
    document: Mapping[str, Any], key: str
) -> defaultdict[tuple[str, str], set[str]]:
    """Return the wildcard addresses in a service's `ports`, by container port and protocol."""
    found = defaultdict[tuple[str, str], set[str]](set)
    for entry in document.get("services", {}).get(key, {}).get("ports") or ():
        address = str(entry.get("host_ip") or "").strip("[]")
        if address in ("", *WILDCARDS.values()):
            found[str(entry.get("target")), entry.get("protocol") or "tcp"].add(address)
    return found


def _limited(spec: ServiceSpec, limits: Mapping[PortConfig, int]) -> ServiceSpec:
    def bound(port: Port) -> Port:
        if not isinstance(port, PortConfig) or port not in limits or not is_host_port(port):
            return port
        address = WILDCARDS[limits[port]]
        return AddressPort(address, port.published_port, port.target_port, protocol_of(port))

    spec = with_ports(spec, [bound(port) for port in ports_in(spec)])
    meshed = {port: version for port, version in limits.items() if not is_host_port(port)}
    label = {IP_VERSIONS: label_value(meshed)} if meshed else {}
    return replace(spec, labels={**spec.labels, **label})
