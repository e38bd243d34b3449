"""Which app has which host name, and the refusal of services that would disturb others. Pure.

The services of one app may share a host name. So may all services that belong to no app.
"""

from collections.abc import Iterable, Iterator, Mapping

from manager.ingress.proxy_service import proxy_service
from manager.view import View
from shoal.model.apps.versions import app_of
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.ingress.routes import NO_ROUTES, Routes, certificate_names, routes_of
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec
from shoal.model.validate.spec_errors import invalid

Routed = tuple[Service, Routes]


def routed_services(view: View) -> list[Routed]:
    """Return the services with labels for the ingress, the oldest first."""
    found = ((service, routes_of(service.spec)) for service in view.services())
    return sorted(
        (each for each in found if each[1] != NO_ROUTES), key=lambda each: each[0].created_at
    )


def host_owners(routed: Iterable[Routed]) -> dict[str, ServiceSpec]:
    """Return the first service that has each host name."""
    owners: dict[str, ServiceSpec] = {}
    for service, routes in routed:
        for host in routes.hosts:
            owners.setdefault(host, service.spec)
    return owners


def taken_hosts(
    owners: Mapping[str, ServiceSpec], spec: ServiceSpec, hosts: Iterable[str]
) -> Iterator[str]:
    """Yield a sentence for each of these host names that another app has."""
    for host in hosts:
        owner = owners.get(host, spec)
        if app_of(owner.labels) != app_of(spec.labels):
            app = f" of app {app_of(owner.labels)}" if app_of(owner.labels) else ""
            yield (
                f"host name {host} belongs to service {owner.name}{app}: remove it there first,"
                " or choose another"
            )


def names_for_certificates(view: View) -> list[str]:
    """Return the host names and wildcards that need certificates; none while it is off."""
    services = view.services() if proxy_service(view) is not None else ()
    return sorted({name for service in services for name in certificate_names(service.spec)})


def check_routes(view: View, spec: ServiceSpec) -> None:
    """Refuse wrong labels, and host names of other apps.

    What the service has already is accepted, so that it can still be scaled. While the ingress
    is off, `traefik.*` labels are for the user's own Traefik and are not looked at.
    """
    read = routes_of if proxy_service(view) is not None else _routes_of_domain_label
    routes = read(spec)
    if routes == NO_ROUTES:
        return
    present = view.service_named(spec.name)
    before = read(present.spec) if present is not None else NO_ROUTES
    owners = host_owners(
        (service, read(service.spec)) for service in view.services() if service is not present
    )
    refusals = [
        *(problem for problem in routes.problems if problem not in before.problems),
        *taken_hosts(owners, spec, sorted({*routes.hosts} - {*before.hosts})),
    ]
    if refusals:
        raise invalid("", f"service {spec.name}: {'; '.join(refusals)}")


def _routes_of_domain_label(spec: ServiceSpec) -> Routes:
    if DOMAIN_LABEL not in spec.labels:
        return NO_ROUTES
    return routes_of(
        ServiceSpec(name=spec.name, labels={DOMAIN_LABEL: spec.labels[DOMAIN_LABEL]})
    )
