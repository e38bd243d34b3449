"""Tracks which app owns each domain, and rejects services that would conflict. Pure.

The services of one app may share a domain. So may all services that belong to no app. A
redirected domain leads to one URL only, and no service may use the dashboard's domain.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping

from manager.ingress.handover import (
    app_name,
    possible_specs,
    routes_in_effect,
)
from manager.ingress.traefik_service import proxy_service
from manager.state.serving import is_deployed_app
from manager.state.view import View
from shoal.model.access.records import SETTINGS_NAME, DashboardDomain
from shoal.model.apps.versions import app_of
from shoal.model.canary.records import is_candidate
from shoal.model.ingress.domain_label import DOMAIN_LABEL, REDIRECT_LABEL
from shoal.model.ingress.handovers import AppRoutes
from shoal.model.ingress.routes import NO_ROUTES, Routes, certificate_names, routes_of
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec
from shoal.model.validate.spec_errors import invalid

Routed = tuple[Service, Routes]


def routed_services(view: View) -> list[Routed]:
    """Return the services with labels for the ingress, the oldest first."""
    return _oldest_first((s, routes_of(s.spec)) for s in _without_candidates(view.services()))


def served_services(view: View) -> list[Routed]:
    """Return the routes that the ingress serves: those of the labels, after handovers."""
    moved: dict[str, Routes] = {}
    for app in map(app_name, view.all_keyed(AppRoutes)):
        moved |= routes_in_effect(view, _without_candidates(view.services_of_app(app)), app)
    services = _without_candidates(view.services())
    return _oldest_first((s, moved.get(s.spec.name) or routes_of(s.spec)) for s in services)


def _without_candidates(services: Iterable[Service]) -> Iterator[Service]:
    """A canary's candidate has no routes of its own, whatever its containers' labels say."""
    return (service for service in services if not is_candidate(service.spec.labels))


def _oldest_first(found: Iterable[Routed]) -> list[Routed]:
    return sorted(
        (entry for entry in found if entry[1] != NO_ROUTES), key=lambda each: each[0].created_at
    )


def host_owners(routed: Iterable[Routed]) -> dict[str, ServiceSpec]:
    """Return the first service that uses each domain."""
    owners: dict[str, ServiceSpec] = {}
    for service, routes in routed:
        for host in routes.hosts:
            owners.setdefault(host, service.spec)
    return owners


def taken_hosts(
    owners: Mapping[str, ServiceSpec], spec: ServiceSpec, hosts: Iterable[str]
) -> Iterator[str]:
    """Yield an error message for each of these domains that another app owns."""
    for host in hosts:
        owner = owners.get(host, spec)
        if app_of(owner.labels) != app_of(spec.labels):
            app = f" of app {app_of(owner.labels)}" if app_of(owner.labels) else ""
            yield (
                f"domain {host} belongs to service {owner.name}{app}: remove it there first,"
                " or choose another"
            )


def dashboard_domain(view: View) -> str:
    """Return the dashboard's own domain; empty if it has none."""
    record = view.keyed(DashboardDomain, SETTINGS_NAME)
    return record.domain if record is not None else ""


def reserved_hosts(view: View, hosts: Collection[str]) -> Iterator[str]:
    """Yield an error message if one of these domains is the dashboard's."""
    if (domain := dashboard_domain(view)) in hosts:
        yield f"domain {domain} belongs to the dashboard: choose another"


def names_for_certificates(view: View) -> list[str]:
    """Return the domains that need certificates; none while the ingress is off."""
    if proxy_service(view) is None:
        return []
    specs = (spec for service in view.services() for spec in possible_specs(view, service))
    names = {name for spec in specs for name in certificate_names(spec)}
    return sorted(filter(None, {*names, dashboard_domain(view)}))


def check_routes(view: View, spec: ServiceSpec) -> None:
    """Reject invalid routing labels, and domains that belong to other apps.

    A service's existing labels are accepted, so that it can still be scaled. While the ingress
    is off, `traefik.*` labels are for the user's own Traefik and are ignored.
    """
    read = routes_of if proxy_service(view) is not None else _routes_of_own_labels
    routes = read(spec)
    if routes == NO_ROUTES:
        return
    present = view.service_named(spec.name)
    before = read(present.spec) if present is not None else NO_ROUTES
    others = [(other, read(other.spec)) for other in view.services() if other is not present]
    owners = host_owners(others)
    refusals = [
        *(problem for problem in routes.problems if problem not in before.problems),
        *taken_hosts(owners, spec, sorted({*routes.hosts} - {*before.hosts})),
        *_shared_redirects(view, others, spec, before, routes),
        *reserved_hosts(view, {*routes.hosts} - {*before.hosts}),
    ]
    if refusals:
        raise invalid("", f"service {spec.name}: {'; '.join(refusals)}")


def _shared_redirects(
    view: View, others: Iterable[Routed], spec: ServiceSpec, before: Routes, routes: Routes
) -> Iterator[str]:
    """Yield an error message for each domain that a redirect would newly share in the app.

    A renamed service of `shoal deploy` may have the same redirect as its predecessor.
    """
    is_app = is_deployed_app(view, app_of(spec.labels))
    new_hosts = {*routes.hosts} - {*before.hosts}
    new_redirects = routes.redirects.keys() - before.redirects.keys()
    for service, theirs in others:
        if app_of(service.spec.labels) == app_of(spec.labels):
            shared = (new_redirects & {*theirs.hosts}) | (new_hosts & {*theirs.redirects})
            if is_app:
                shared -= {
                    host for host, _ in routes.redirects.items() & theirs.redirects.items()
                }
            for host in sorted(shared):
                yield (
                    f"domain {host} belongs to service {service.spec.name}, and a redirected"
                    " domain cannot be shared: remove it there first"
                )


def _routes_of_own_labels(spec: ServiceSpec) -> Routes:
    names = spec.labels.keys() & {DOMAIN_LABEL, REDIRECT_LABEL}
    return routes_of(ServiceSpec(name=spec.name, labels={n: spec.labels[n] for n in names}))
