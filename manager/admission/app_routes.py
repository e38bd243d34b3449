"""Finds the ingress routes with which a service would reach outside its app. Pure.

A name in a routing label may also be defined by another app later. So the names that a limited
user writes are recorded, and the routing table resolves them only inside the app.
"""

from collections.abc import Iterator

from manager.access.ownership import owner_of
from manager.ingress.domain_ownership import routed_services
from manager.ingress.route_conflicts import (
    Effect,
    auth_hosts,
    borrowed_names,
    defined_names,
    route_conflicts,
)
from manager.state.keyed_changes import edit
from manager.state.view import View
from shoal.model.access.records import PrivateRouteNames
from shoal.model.apps.names import service_name
from shoal.model.changes import Change
from shoal.model.ingress.routes import NO_ROUTES, Routes, routes_of
from shoal.model.objects import Service

_CHECKED_BY_LABELS = (Effect.ANY_DOMAIN, Effect.EXPOSURE)
"""New routes without a domain and new borrowed names are refused themselves. Any other effect
on another app is refused as a conflict."""


def crossings(
    view: View, after: View, before: Service | None, service: Service
) -> Iterator[str]:
    """Yield the new parts of a service's routes that it may not have."""
    old, new = routes_of(before.spec) if before else NO_ROUTES, routes_of(service.spec)
    if old == new:
        return
    app, rules = owner_of(service), [router.rule for router in old.routers]
    for router in new.routers:
        if router.rule not in rules and any(not host for host, _ in router.rule.targets):
            yield "a route without a domain"
    if _urls(new) - _urls(old):
        yield "a backend with a URL"
    for host in auth_hosts(new) - auth_hosts(old):
        found = after.service_named(service_name(app, host)) or after.service_named(host)
        if owner_of(found) != app if found else not {".", ":"}.isdisjoint(host):
            yield "a forwardauth address that is not a service of the app"
    yield from _links(view, after, before, service)


def _links(view: View, after: View, before: Service | None, service: Service) -> Iterator[str]:
    """Yield the new uses of, and effects on, the routes of other apps."""
    old, new = routes_of(before.spec) if before else NO_ROUTES, routes_of(service.spec)
    app, routed = owner_of(service), routed_services(after)
    borrowed = borrowed_names([(service, new)]) - _shared_names(view, before)
    for name in sorted(borrowed):
        owners = {owner_of(other) for other, routes in routed if name in defined_names(routes)}
        if owners and app not in owners:
            yield f"the middleware or backend {name}, which the app does not define"
    for conflict in route_conflicts(view, before, service):
        if owner_of(conflict.service) == app or conflict.effect in _CHECKED_BY_LABELS:
            continue
        if conflict.effect is not Effect.DOMAIN:
            yield f"{conflict.phrase} a service outside the app"
        elif not set(new.hosts) <= set(old.hosts):
            yield "a domain that is in use outside the app"


def recording(view: View, before: Service | None, service: Service) -> Iterator[Change]:
    """Yield the change that keeps a limited user's names inside the app."""
    if before is not None and routes_of(before.spec) == routes_of(service.spec):
        return
    names = tuple(sorted(_names(service) - _shared_names(view, before)))
    if names or view.keyed(PrivateRouteNames, service.id) is not None:
        yield from edit(view, PrivateRouteNames, service.id, None, names=names)


def _shared_names(view: View, service: Service | None) -> set[str]:
    """Return the names by which an admin has linked a service's routes to other apps."""
    if service is None:
        return set()
    routed, app = routed_services(view), owner_of(service)
    others = [entry for entry in routed if owner_of(entry[0]) != app]
    inside = {
        name
        for other, routes in routed
        if owner_of(other) == app
        for name in defined_names(routes)
    }
    routes = routes_of(service.spec)
    shared = (borrowed_names([(service, routes)]) - inside) | auth_hosts(routes)
    shared |= defined_names(routes) & borrowed_names(others)
    private = view.keyed(PrivateRouteNames, service.id)
    return shared - set(private.names if private else ())


def _names(service: Service) -> set[str]:
    routes = routes_of(service.spec)
    return defined_names(routes) | borrowed_names([(service, routes)]) | auth_hosts(routes)


def _urls(routes: Routes) -> set[str]:
    """Return the URLs that Traefik would call instead of the service's tasks."""
    found = set()
    for options in filter(None, routes.backends.values()):
        found.add(options.get("server", {}).get("url", ""))
        path = options.get("healthCheck", {}).get("path", "")
        found.add(path if "//" in path else "")
    return found - {""}
