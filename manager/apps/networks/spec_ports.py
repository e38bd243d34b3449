"""Reads and replaces a spec's published ports of both kinds. Pure."""

from collections.abc import Sequence

from msgspec.structs import replace

from manager.apps.compose.app_spec import Port
from manager.apps.compose.run_labels import publish_value
from shoal.model.defaults import endpoint_of
from shoal.model.run_options import PREFIX, PUBLISH, AddressPort, address_ports
from shoal.model.spec.service import PortConfig, ServiceSpec

_LABEL = PREFIX + PUBLISH


def ports_in(spec: ServiceSpec) -> list[Port]:
    return [*endpoint_of(spec).ports, *address_ports(spec.labels)]


def with_ports(spec: ServiceSpec, ports: Sequence[Port]) -> ServiceSpec:
    public = [port for port in ports if isinstance(port, PortConfig)]
    public.sort(key=lambda port: port.published_port)
    labels = {name: value for name, value in spec.labels.items() if name != _LABEL}
    if bound := [port for port in ports if isinstance(port, AddressPort)]:
        labels[_LABEL] = publish_value(bound)
    endpoint = replace(endpoint_of(spec), ports=tuple(public))
    return replace(spec, labels=labels, endpoint_spec=endpoint)
