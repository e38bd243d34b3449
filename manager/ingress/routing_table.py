"""The routing table: all services' routes and backend tasks, for Traefik. Pure.

An error in one service is listed in `problems` and does not affect other apps. A broken router
responds with 503, so that its requests do not fall through to a router without its middlewares.
"""

from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from manager.ingress.domain_ownership import (
    Routed,
    dashboard_domain,
    host_owners,
    reserved_hosts,
    served_services,
    taken_hosts,
)
from manager.ingress.handover import (
    Releases,
    app_name,
    app_routes,
    by_release,
    unready_takers,
    waiting_handovers,
)
from manager.ingress.maintenance import add_maintenance_pages
from manager.ingress.middlewares_and_services import (
    CLOSED,
    RETRY,
    TO_HTTPS,
    Definitions,
    Use,
    qualified,
    uses_of,
)
from manager.ingress.protection import Part, Protection, Unclear
from manager.ingress.version_routes import VersionRoutes
from manager.state.view import View
from shoal.model.apps.versions import app_of
from shoal.model.ids import ServiceID
from shoal.model.ingress.api import RouteProblem, RouteStatus
from shoal.model.ingress.delivery import Routing
from shoal.model.ingress.domain_label import wildcard_of
from shoal.model.ingress.handovers import AppRoutes
from shoal.model.ingress.routes import HTTP, HTTPS, NO_SERVICE, Router, Routes
from shoal.model.ingress.rules import host_rule
from shoal.model.ingress.traefik_options import Options
from shoal.model.objects import Service
from shoal.model.rollouts import AppRollout

_BELOW_ALL_LABELS = -(10**15)


class RoutingTable(msgspec.Struct, frozen=True, kw_only=True):
    """Traefik's routes; they must be rebuilt when tasks of a service in `used` change."""

    routing: Routing
    routes: tuple[RouteStatus, ...] = ()
    problems: tuple[RouteProblem, ...] = ()
    used: frozenset[ServiceID] = frozenset()


def routing_table(view: View) -> RoutingTable:
    return _TableWriter(view, served_services(view)).table()


class _TableWriter:
    def __init__(self, view: View, routed: Sequence[Routed]) -> None:
        self._view = view
        self._http = Definitions(view, routed)
        self._versions = VersionRoutes(view, self._http)
        self._protection = Protection(self._http, routed)
        self._routed = routed
        self._owners = host_owners(routed)
        self._first: dict[tuple[str, str, int], tuple[Service, Router, str]] = {}
        self._routes: dict[tuple[str, str, str], int] = {}

    def table(self) -> RoutingTable:
        http = self._http
        for service, routes in self._routed:
            for problem in routes.problems:
                http.report(service, problem)
            for router in routes.routers:
                for whole, middlewares in self._parts(service, routes, router):
                    for part, releases in by_release(self._view, service, whole):
                        self._add(service, part, middlewares, releases)
        self._versions.write()
        add_maintenance_pages(self._view, http)
        for app in map(app_name, self._view.all_keyed(AppRoutes)):
            self._note_handovers(app)
        sections = {
            "routers": http.routers,
            "services": http.services,
            "middlewares": http.middlewares,
        }
        held = {name: scheme for name, scheme in http.holding.items() if not http.servers(name)}
        wakes = {name: service for name, service in http.waking.items() if name in held}
        return RoutingTable(
            routing=Routing(
                http=sections,
                backends=frozenset(http.reachable),
                held=held,
                wakes=wakes,
                tasks=http.tasks,
            ),
            routes=tuple(
                RouteStatus(url=url, service=service, tasks=tasks, redirects_to=target)
                for (url, service, target), tasks in sorted(self._routes.items())
                if (HTTPS + url.removeprefix(HTTP), service, target) not in self._routes
            ),
            problems=tuple(dict.fromkeys(http.problems)),
            used=frozenset(http.used),
        )

    def _note_handovers(self, app: str) -> None:
        """Follow the takers' tasks, and report the handovers that a failed rollout has left."""
        view = self._view
        if (record := app_routes(view, app)) is None:
            return
        takers = (taker.service for handover in record.handovers for taker in handover.takers)
        self._http.used.update(s.id for s in filter(None, map(view.service_named, takers)))
        rollout = view.keyed(AppRollout, app)
        has_failed = rollout and rollout.result and not rollout.result.succeeded
        for handover in waiting_handovers(view, record) if has_failed else ():
            unready = ", ".join(unready_takers(view, handover))
            cause = f"{unready} is not ready" if unready else "the deploy has failed"
            names = dict.fromkeys(h.service for h in handover.holders if h.gives_up)
            for service in filter(None, map(view.service_named, names)):
                self._http.report(
                    service,
                    f"it keeps {handover.domain or 'its route'}, because {cause}: deploy a"
                    f" correction, or run the rollback that `shoal status {app}` names",
                )

    def _parts(self, service: Service, routes: Routes, router: Router) -> list[Part]:
        """Return the router, or those that replace it if its domain inherits protection."""
        whole = [Part(router, uses_of(router, service))]
        # COMPAT(stored 0.7): Its domains inherit nothing until the service is updated.
        if not service.inherits_protection:
            return whole
        try:
            parts = self._protection.parts(service, routes, router)
        except Unclear as error:
            self._http.report(service, str(error))
            return [Part(replace(router, backend=""), ())]
        return whole if parts is None else parts

    def _add(
        self, service: Service, router: Router, middlewares: Sequence[Use], releases: Releases
    ) -> None:
        hosts = router.rule.hosts
        for problem in (
            *taken_hosts(self._owners, service.spec, hosts),
            *reserved_hosts(self._view, hosts),
        ):
            self._http.report(service, problem)
        rule = self._rule(service, router)
        target = self._target(service, router, middlewares, releases)
        for scheme in router.schemes:
            requests = (scheme, rule, router.priority)
            if not self._claim(requests, service, router, target["service"]):
                continue
            options = {
                "entryPoints": [scheme],
                "rule": rule,
                "priority": router.priority,
                **target,
            }
            if scheme == HTTPS:
                options["tls"] = {}
            name = _router_name(scheme, router, service)
            self._http.routers[name] = options
            self._versions.note(name, router, target["service"])
        if HTTP not in router.schemes:
            self._http.routers[qualified(f"redirect-{router.name}", service)] = {
                "entryPoints": [HTTP],
                "rule": rule,
                "priority": _BELOW_ALL_LABELS,
                "middlewares": [TO_HTTPS],
                "service": NO_SERVICE,
            }
        for url in router.urls or (router.rule.text,):
            key = (url, service.spec.name, router.redirects_to)
            tasks = len(self._http.servers(target["service"]))
            self._routes[key] = max(tasks, self._routes.get(key, 0))

    def _rule(self, service: Service, router: Router) -> str:
        """Return the router's rule, restricted to exclude the domains of others."""
        rule, app = router.rule, app_of(service.spec.labels)
        own = [host for host in rule.hosts if app_of(self._owners[host].labels) == app]
        any_host = any(not host for host, _ in rule.targets)
        foreign = [
            host_rule(host).text
            for host in (self._owners if rule.matches_other_hosts else rule.hosts)
            if app_of(self._owners[host].labels) != app
            and (any_host or host in rule.hosts or wildcard_of(host) in own)
        ]
        reserved = dashboard_domain(self._view)
        if reserved and (rule.matches_other_hosts or reserved in rule.hosts):
            foreign.append(host_rule(reserved).text)
        return f"({rule.text}) && !({' || '.join(foreign)})" if foreign else rule.text

    def _target(
        self, service: Service, router: Router, middlewares: Sequence[Use], releases: Releases
    ) -> Options:
        if router.redirects_to:
            redirect = self._http.redirect(router.redirects_to, service)
            return {"middlewares": [redirect], "service": NO_SERVICE}
        if not router.backend:
            return {"service": CLOSED}
        try:
            target: Options = {
                "middlewares": [*self._http.chain(middlewares), RETRY],
                "service": self._http.backend(router.backend, service, releases),
            }
        except ValueError as error:
            self._http.report(service, f"router {router.name.strip(':')}: {error}")
            return {"service": CLOSED}
        return target | (
            {"observability": router.observability} if router.observability else {}
        )

    def _claim(
        self, requests: tuple[str, str, int], service: Service, router: Router, backend: str
    ) -> bool:
        """Claim a scheme, rule and priority for a router; False if already claimed.

        Services of one app with the same router share its requests, as in a blue-green
        deployment.
        """
        owner, first, shared = self._first.setdefault(requests, (service, router, backend))
        if owner is service and first is router:
            return True
        if (
            first.without_peers != router.without_peers
            or app_of(owner.spec.labels) != app_of(service.spec.labels)
            or shared == CLOSED
        ):
            self._http.report(
                service,
                f"{', '.join(router.urls) or router.rule.text} already routes to service"
                f" {owner.spec.name}: give one of them another path or a higher priority",
            )
        else:
            self._http.add_servers(shared, self._http.servers(backend))
            self._versions.note(_router_name(requests[0], first, owner), first, backend)
        return False


def _router_name(scheme: str, router: Router, service: Service) -> str:
    """Agents do not count the requests of a router whose name starts with `redirect-`."""
    start = f"redirect-{scheme}" if router.redirects_to else scheme
    return qualified(f"{start}-{router.name}", service)
