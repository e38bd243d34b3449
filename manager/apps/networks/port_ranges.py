"""Chooses a free host port per replica for `8083-9000:443`, as Docker does. Pure.

A service keeps its port.

COMPAT(stored 0.5): Releases before 0.6 published the whole range, which a service keeps too.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from manager.apps.compose.app_spec import AppService, AppSpec, Port, PortRange
from manager.apps.compose.port_numbers import UsedPorts, number_of, with_number
from manager.apps.compose.ports import MAX_PORTS
from manager.apps.networks.spec_ports import ports_in, with_ports
from manager.state.view import View
from shoal.model.defaults import Mode, is_host_port, mode_of, replicas_of
from shoal.model.formats.wording import first_names
from shoal.model.ingress.domain_label import INGRESS_PORTS
from shoal.model.spec.service import PortConfig, ServiceSpec

_NAMED = 5


def with_chosen_ports(view: View, app: AppSpec) -> AppSpec:
    """Replace the provisional port of each range. The plan refuses one that is in use."""
    ranged = {key: service for key, service in app.services.items() if service.port_ranges}
    if not ranged:
        return app
    claimed = UsedPorts(port for service in app.services.values() for port in _fixed(service))
    used = _used_ports(view, app)
    limit = MAX_PORTS // sum(len(ports_in(service.spec)) for service in app.services.values())
    services, notices = dict(app.services), list(app.notices)
    for key, service in ranged.items():
        present = view.service_named(service.spec.name)
        stored = ports_in(present.spec) if present is not None else []
        chosen: dict[Port, Sequence[Port]] = {}
        for span, had in _stored_numbers(service.port_ranges, stored):
            count = _wanted_count(service.spec, span, limit)
            numbers = _numbers(span, count, had, claimed, used)
            chosen[span.port] = [with_number(span.port, number) for number in numbers]
            claimed.add(chosen[span.port])
            used.add(chosen[span.port])
            notices.append(f"service {key}: {_notice(span, count, numbers)}")
        provisional = ports_in(service.spec)
        ports = list(dict.fromkeys(new for p in provisional for new in chosen.get(p, [p])))
        if set(ports) == set(stored):
            ports = stored  # another order would be a change
        services[key] = replace(service, spec=with_ports(service.spec, ports))
    return replace(app, services=services, notices=tuple(notices))


def _fixed(service: AppService) -> list[Port]:
    provisional = {span.port for span in service.port_ranges}
    return [port for port in ports_in(service.spec) if port not in provisional]


def _used_ports(view: View, app: AppSpec) -> UsedPorts:
    used = UsedPorts(port for service in app.services.values() for port in _fixed(service))
    for service in view.services():
        used.add((*service.endpoint.ports, *ports_in(service.spec)))
    for protocol, number in INGRESS_PORTS:
        used.add_number(protocol, number)
    return used


class _Stored(NamedTuple):
    """A service's host ports: those for a range's target, and those that no range has."""

    own: Sequence[int]
    spare: Sequence[int]


def _stored_numbers(
    spans: Sequence[PortRange], stored: Sequence[Port]
) -> Iterator[tuple[PortRange, _Stored]]:
    own: dict[Port, list[int]] = {with_number(span.port, 0): [] for span in spans}
    spare = defaultdict[str, list[int]](list)
    for port in stored:
        own.get(with_number(port, 0), spare[port.protocol]).append(number_of(port))
    for span in spans:
        yield span, _Stored(own[with_number(span.port, 0)], spare[span.port.protocol])


def _wanted_count(spec: ServiceSpec, span: PortRange, limit: int) -> int:
    """Docker gives each replica a port. Only the routing mesh can serve them all."""
    is_meshed = isinstance(span.port, PortConfig) and not is_host_port(span.port)
    replicas = replicas_of(spec) if is_meshed and mode_of(spec) is Mode.REPLICATED else 1
    return max(1, min(replicas, limit))


def _numbers(
    span: PortRange, count: int, stored: _Stored, claimed: UsedPorts, used: UsedPorts
) -> Sequence[int]:
    """`claimed` are the project's other ports; `used` are those and the cluster's."""
    protocol, candidates = span.port.protocol, span.numbers
    had = sorted({number for number in stored.own if number in candidates} - span.of_ingress)
    if len(had) == len(candidates) - len(span.of_ingress):
        return had
    had = had or [number for number in stored.spare if number in candidates]
    numbers = [number for number in had if not claimed.has(protocol, number)][:count]
    while len(numbers) < count and (free := used.first_free(protocol, candidates)):
        used.add_number(protocol, free)
        numbers.append(free)
    return sorted(numbers) or [number_of(span.port)]


def _notice(span: PortRange, count: int, numbers: Sequence[int]) -> str:
    text = f"{span.first}-{span.last}"
    if len(numbers) > count:
        return (
            f"it keeps all of the ports {text}, where Docker publishes one for each replica. To"
            " close the others, replace the range with the ports that your clients use"
        )
    names = first_names([f"{number}/{span.port.protocol}" for number in numbers], _NAMED)
    balanced = "; each of them reaches all replicas" if len(numbers) > 1 else ""
    return f"of the ports {text}, it gets {names}{balanced}"
