"""Refuses a domain that cannot inherit its service's protection, and finds open ones. Pure."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from manager.ingress.domain_ownership import Routed, routed_services, served_services
from manager.ingress.middlewares_and_services import Definitions
from manager.ingress.protection import Protection, Unclear
from manager.state.view import View
from shoal.model.canary.records import is_candidate
from shoal.model.ingress.domain_label import DomainRoute
from shoal.model.ingress.routes import Routes, routes_of
from shoal.model.objects import Service
from shoal.model.validate.spec_errors import invalid

Needs = dict[DomainRoute, str]
"""The domains that inherit protection, each with the reason if it is unclear which."""


class OpenDomains(NamedTuple):
    """Domains that are served without the protection of their service."""

    service: Service
    needs: Needs


def with_protection(
    view: View, before: Service | None, after: Service, *, rolls_back: bool = False
) -> Service:
    """Return the service to store; raise if one of its domains could not be protected.

    Unchanged routes and rollbacks are accepted, so that a service can always be repaired.
    """
    routes = routes_of(after.spec)
    if is_candidate(after.spec.labels) or not any(router.domain for router in routes.routers):
        return after
    protection = _protection_with(view, after)
    needs = _needs(protection, after, routes)
    if before is not None and routes_of(before.spec) == routes:
        # COMPAT(stored 0.7): An open domain may be meant to be public. Scaling leaves it so.
        is_updated = before.spec.task_template != after.spec.task_template
        if not is_updated or any(needs.values()):
            return after
    # A middleware that is still unknown may come with another service of the same deploy.
    elif not rolls_back and not protection.has_unknown and any(needs.values()):
        raise invalid("", f"service {after.spec.name}: {next(filter(None, needs.values()))}")
    return replace(after, inherits_protection=True)


def open_domains(view: View) -> Iterator[OpenDomains]:
    """Yield the services with domains that lack protection."""
    routed = served_services(view)
    protection = _protection(view, routed)
    for service, routes in routed:
        if not service.inherits_protection and (needs := _needs(protection, service, routes)):
            yield OpenDomains(service, needs)


def _protection(view: View, routed: Sequence[Routed]) -> Protection:
    return Protection(Definitions(view, routed), routed)


def _protection_with(view: View, service: Service) -> Protection:
    """Return the protection in a cluster that has this version of a service."""
    routed = [entry for entry in routed_services(view) if entry[0].id != service.id]
    routed.append((service, routes_of(service.spec)))
    return _protection(view, sorted(routed, key=lambda entry: entry[0].created_at))


def _needs(protection: Protection, service: Service, routes: Routes) -> Needs:
    needs: Needs = {}
    for router in routes.routers:
        if router.domain is None:
            continue
        try:
            if protection.parts(service, routes, router) is not None:
                needs.setdefault(router.domain, "")
        except Unclear as error:
            needs[router.domain] = str(error)
    return needs
