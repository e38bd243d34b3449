"""Finds the services whose routes a change of another service would affect. Pure.

Any client can set the app label, so it cannot protect a privileged service's routes.
`manager.admission` refuses a deployer's change that affects such a service.
"""

from collections.abc import Iterator, Sequence
from enum import Enum
from typing import NamedTuple
from urllib.parse import urlsplit

from manager.ingress.domain_ownership import Routed, routed_services
from manager.ingress.middlewares_and_services import Definitions, uses_of
from manager.state.view import View
from shoal.model.apps.names import service_name
from shoal.model.apps.versions import app_of
from shoal.model.ingress.domain_label import wildcard_of
from shoal.model.ingress.routes import NO_ROUTES, Routes, routes_of
from shoal.model.ingress.rules import Rule
from shoal.model.objects import Service


class Effect(Enum):
    """What a change would take from a service. The value precedes its name in a refusal."""

    DOMAIN = "requests for the domain {domain} of"
    ANY_DOMAIN = "requests for any domain, like a route of"
    AUTH_NAME = "the name of the forwardauth service of"
    DEFINITION = "a change to a middleware or backend of"
    EXPOSURE = "a route to"


class Conflict(NamedTuple):
    """An effect on another service; `domain` is set for `Effect.DOMAIN`."""

    service: Service
    effect: Effect
    domain: str = ""

    @property
    def phrase(self) -> str:
        return self.effect.value.format(domain=self.domain)


def route_conflicts(
    view: View, before: Service | None, after: Service | None
) -> Iterator[Conflict]:
    """Yield the effects of creating, updating or removing a service."""
    old, new = (routes_of(side.spec) if side else NO_ROUTES for side in (before, after))
    is_update = before is not None and after is not None
    same_app = bool(before and after and _app(before) == _app(after))
    if old == new and (same_app or (is_update and new == NO_ROUTES)):
        return
    routed = routed_services(view)
    others = [entry for entry in routed if before is None or entry[0].id != before.id]
    changed = others
    if after is not None:
        changed = sorted([*others, (after, new)], key=lambda entry: entry[0].created_at)
        kept = [router.without_peers for router in old.routers] if same_app else []
        for rule in (r.rule for r in new.routers if r.without_peers not in kept):
            yield from _overlaps(rule, _app(after), others)
        if before is None:
            yield from _shadowed_auth_services(after, others)
    if borrowed_names([*routed, *changed]):
        yield from _changed_middlewares(
            view, routed, changed, defined_names(old) | defined_names(new)
        )
        if after is not None:
            had = _exposed_services(view, routed, (before, old)) if before else []
            for service in _exposed_services(view, changed, (after, new)):
                if service.id != after.id and service not in had:
                    yield Conflict(service, Effect.EXPOSURE)


def _app(service: Service) -> str:
    return app_of(service.spec.labels)


def _overlaps(rule: Rule, app: str, others: Sequence[Routed]) -> Iterator[Conflict]:
    """Yield the services that could lose requests to this routing rule."""
    for service, routes in others:
        same_app = _app(service) == app
        for host in routes.hosts:
            covered = (own for own in rule.hosts if host in (own, wildcard_of(own)))
            is_matched = same_app and (_has_any_host(rule) or wildcard_of(host) in rule.hosts)
            if any(covered) or is_matched:
                yield Conflict(service, Effect.DOMAIN, host)
        if _has_any_host(rule) and any(_has_any_host(other.rule) for other in routes.routers):
            yield Conflict(service, Effect.ANY_DOMAIN)


def _has_any_host(rule: Rule) -> bool:
    return any(not host for host, _ in rule.targets)


def _shadowed_auth_services(new: Service, others: Sequence[Routed]) -> Iterator[Conflict]:
    """Yield services whose `forwardauth` address would resolve to the new service."""
    for service, routes in others:
        for host in auth_hosts(routes):
            if new.spec.name in (host, service_name(_app(service), host)):
                yield Conflict(service, Effect.AUTH_NAME)


def auth_hosts(routes: Routes) -> set[str]:
    """Return the hosts in the `forwardauth` addresses of a service's middlewares."""
    middlewares = filter(None, routes.middlewares.values())
    return {_hostname(o.get("forwardAuth", {}).get("address", "")) for o in middlewares} - {""}


def _hostname(address: str) -> str:
    try:
        return urlsplit(address).hostname or ""
    except ValueError:  # the routing table reports it, and closes the route
        return ""


def defined_names(routes: Routes) -> set[str]:
    return {*routes.middlewares, *routes.backends}


def borrowed_names(routed: Sequence[Routed]) -> set[str]:
    """Return the middlewares and backends that services use without defining them."""
    names: set[str] = set()
    for _, routes in routed:
        middlewares = {name for router in routes.routers for name in router.middlewares}
        backends = {router.backend for router in routes.routers}
        for options in filter(None, routes.middlewares.values()):
            middlewares.update(map(_plain, options.get("chain", {}).get("middlewares", ())))
            backends.add(_plain(options.get("errors", {}).get("service", "")))
        names |= (middlewares - routes.middlewares.keys()) | (backends - routes.backends.keys())
    return names - {""}


def _plain(reference: str) -> str:
    return reference.lower().partition("@")[0]


def _changed_middlewares(
    view: View, before: Sequence[Routed], after: Sequence[Routed], names: set[str]
) -> Iterator[Conflict]:
    """Yield the services for which one of `names` would resolve differently."""
    if names.isdisjoint(borrowed_names(before)):
        return
    old, new = Definitions(view, before), Definitions(view, after)
    unchanged = {id(service) for service, _ in after}
    for entry in before:
        if id(entry[0]) in unchanged and _resolved(old, entry) != _resolved(new, entry):
            yield Conflict(entry[0], Effect.DEFINITION)


def _resolved(definitions: Definitions, entry: Routed) -> list[object]:
    """Return each router's middlewares and backend; None for a broken router."""
    service, routes = entry
    found: list[object] = []
    for router in routes.routers:
        try:
            chain = definitions.chain(uses_of(router, service))
            backend = definitions.backend(router.backend, service)
        except ValueError:
            found.append(None)
        else:
            found.append(([(name, definitions.middlewares[name]) for name in chain], backend))
    return found


def _exposed_services(view: View, routed: Sequence[Routed], entry: Routed) -> list[Service]:
    """Return the services that a service's labels expose, including as error pages."""
    (user, routes), definitions = entry, Definitions(view, routed)
    names = {router.backend for router in routes.routers}
    for options in filter(None, routes.middlewares.values()):
        names.add(_plain(options.get("errors", {}).get("service", "")))
    return [owner for name in sorted(names) if (owner := definitions.owner(name, user))]
