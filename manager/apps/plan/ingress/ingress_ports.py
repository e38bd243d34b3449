"""Checks a deploy against the ingress, which needs ports 80 and 443 of every node. Pure.

A service with a domain does not publish them (`manager.apps.compose.ports`). These checks run
before planning, because the ingress is enabled only after the services are written.
"""

from collections.abc import Iterator, Mapping

from manager.apps.render.target import Target
from manager.apps.services.spec_entries import port_number
from manager.ingress.domain_ownership import dashboard_domain, routed_services
from manager.ingress.port_conflicts import (
    EXAMPLE_DOMAIN,
    how_to_free,
    other_ports_text,
    ports_text,
    web_ports,
)
from manager.ingress.traefik_service import proxy_service
from manager.state.view import View
from shoal.model.apps.versions import app_of, short_name
from shoal.model.defaults import is_host_port
from shoal.model.errors import InvalidArgument
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.ingress.settings import SETTINGS, IngressSettings
from shoal.model.spec.service import PortConfig, ServiceSpec


def check_ingress_ports(view: View, target: Target, *, is_admin: bool) -> tuple[str, ...]:
    """Reject conflicts on ports 80 and 443 with a suggested fix. Return notices."""
    specs = {name: service.spec for name, service in target.app.services.items()}
    staying = [
        service.spec
        for service in view.services()
        if service.spec.name not in specs and service.spec.name not in target.removed
    ]
    if proxy_service(view) is not None:
        _refuse([_clash_with_ingress(view, spec) for spec in specs.values() if web_ports(spec)])
        return ()
    holders = [spec for spec in staying if web_ports(spec)]
    was_on = view.keyed(IngressSettings, SETTINGS) is not None
    if not target.restores:
        _refuse([] if was_on else list(_blocked_ingress(view, target, specs, holders)))
        _refuse([text for spec in specs.values() for text in _clashes_with_apps(spec, holders)])
    handed_over = [
        f"service {short_name(spec)}: it stops publishing {ports_text(ports)}, and its"
        " domain is unreachable until the ingress is on"
        for spec in specs.values()
        if (ports := _handed_over(view, spec))
    ]
    if not is_admin:
        _refuse(
            [f"{text}. Only an admin can turn it on: ask one to deploy" for text in handed_over]
        )
    return tuple(f"{text}: then run `shoal ingress on`" for text in handed_over if was_on)


def _refuse(refusals: list[str]) -> None:
    if refusals:
        raise InvalidArgument.listing(refusals)


def _clash_with_ingress(view: View, spec: ServiceSpec) -> str:
    ports = web_ports(spec)
    text = (
        f"service {short_name(spec)}: the ingress uses {ports_text(ports)} for the cluster's"
        f" domains. {_what_to_write(spec)}"
    )
    if dashboard_domain(view) or any(
        service.spec.name != spec.name for service, _ in routed_services(view)
    ):
        return text
    return f"{text}. Or run `shoal ingress off` as an admin: no other service has a domain"


def _what_to_write(spec: ServiceSpec) -> str:
    return (
        f"Add `x-shoal-domain: {EXAMPLE_DOMAIN}` with your domain to the service, or deploy"
        f" with `--domain {short_name(spec)}={EXAMPLE_DOMAIN}`: the ingress then forwards that"
        f" domain's requests to it. Or write `{other_ports_text(web_ports(spec))}`"
    )


def _blocked_ingress(
    view: View, target: Target, specs: Mapping[str, ServiceSpec], holders: list[ServiceSpec]
) -> Iterator[str]:
    """Yield an error for each service that prevents enabling the ingress."""
    with_domain = [
        spec
        for spec in specs.values()
        if DOMAIN_LABEL in spec.labels and not (target.amends and _has_domain(view, spec.name))
    ]
    for first in with_domain[:1]:
        name = short_name(first)
        for spec in filter(web_ports, specs.values()):
            yield (
                f"service {short_name(spec)}: the ingress needs {ports_text(web_ports(spec))}"
                f" for the domain of service {name}. {_what_to_write(spec)}"
            )
        for holder in holders:
            yield (
                f"service {name}: its domain needs the ingress on ports 80 and 443, but"
                f" {how_to_free(holder)}"
            )


def _has_domain(view: View, name: str) -> bool:
    present = view.service_named(name)
    return present is not None and DOMAIN_LABEL in present.spec.labels


def _clashes_with_apps(spec: ServiceSpec, holders: list[ServiceSpec]) -> Iterator[str]:
    """Yield conflicts with other apps on ports 80 and 443, unless both are host mode."""
    for holder in holders:
        shared = [
            own
            for own in web_ports(spec)
            for other in web_ports(holder)
            if port_number(own) == port_number(other)
            and not (is_host_port(own) and is_host_port(other))
        ]
        if shared and app_of(holder.labels) != app_of(spec.labels):
            yield (
                f"service {short_name(spec)}: service {holder.name} already publishes"
                f" {ports_text(shared)}. Write `{other_ports_text(shared)}`. Or give both"
                f" services a domain, {holder.name} first, with `shoal deploy --domain"
                f" SERVICE={EXAMPLE_DOMAIN}`: the ingress then serves both"
            )


def _handed_over(view: View, spec: ServiceSpec) -> list[PortConfig]:
    """Return the web ports that a service stops publishing as it gains a domain."""
    present = view.service_named(spec.name)
    if present is None or DOMAIN_LABEL not in spec.labels or web_ports(spec):
        return []
    return web_ports(present.spec)
