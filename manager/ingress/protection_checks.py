"""Refuses a domain that cannot inherit its service's protection, and finds open ones. Pure."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from manager.ingress.domain_ownership import Routed, routed_services, served_services
from manager.ingress.middlewares_and_services import Definitions
from manager.ingress.protection import Protection, Unclear, how_to_write
from manager.state.mixed_versions import managers_before
from manager.state.view import View
from shoal.model.canary.records import is_candidate
from shoal.model.errors import FailedPrecondition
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


def managers_without_protection(view: View) -> list[str]:
    """Return the managers that would serve every domain without inherited protection."""
    # COMPAT(peer 0.7): Each manager builds the routes for the nodes that are connected to it.
    return managers_before(view, "0.8")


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
        if not is_updated or any(needs.values()) or managers_without_protection(view):
            return after
    elif not rolls_back:
        # A middleware that is still unknown may come with another service of the same deploy.
        if (unclear := next(filter(None, needs.values()), "")) and not protection.has_unknown:
            raise invalid("", f"service {after.spec.name}: {unclear}")
        _check_managers(view, before, after, needs)
    return replace(after, inherits_protection=True)


def _check_managers(view: View, before: Service | None, after: Service, needs: Needs) -> None:
    if not needs or not (older := managers_without_protection(view)):
        return
    had = (
        _needs(_protection_with(view, before), before, routes_of(before.spec)) if before else {}
    )
    if domain := next((domain for domain in needs if domain not in had), None):
        raise FailedPrecondition(
            f"service {after.spec.name}: domain {domain.name} would be served without the"
            " service's protection until all managers run Shoal 0.8: upgrade"
            f" {', '.join(older)}. Or: {how_to_write(domain)}"
        )


def open_domains(view: View) -> Iterator[OpenDomains]:
    """Yield the services with domains that lack protection, at least through some manager."""
    routed = served_services(view)
    protection, is_mixed = _protection(view, routed), bool(managers_without_protection(view))
    for service, routes in routed:
        is_open = is_mixed or not service.inherits_protection
        if is_open and (needs := _needs(protection, service, routes)):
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
