"""Tells a probe which redirects stay in its app, and which refusals are the ingress's. Pure."""

from collections.abc import Iterator
from functools import cached_property
from http import HTTPStatus
from typing import NamedTuple

from yarl import URL

from manager.ingress.domain_ownership import Routed, served_services
from manager.ingress.middlewares_and_services import Definitions, uses_of
from manager.ingress.protection import Part, Protection, Unclear
from manager.state.serving import gets_requests
from manager.state.view import View
from shoal.model.apps.versions import AppVersion, VersionState, app_of
from shoal.model.ingress.routes import HTTP, NO_SERVICE, Router, Routes, route_labels
from shoal.model.ingress.traefik_options import ALLOW_LISTS, Options
from shoal.model.objects import Service

_REFUSALS = {
    "basicAuth": (HTTPStatus.UNAUTHORIZED,),
    "digestAuth": (HTTPStatus.UNAUTHORIZED,),
    "forwardAuth": (HTTPStatus.UNAUTHORIZED,),
    "inFlightReq": (HTTPStatus.TOO_MANY_REQUESTS,),
    "rateLimit": (HTTPStatus.TOO_MANY_REQUESTS,),
}
_PHRASES = {status.value: status.phrase.encode() for status in HTTPStatus}

_Route = tuple[Service, Part]


class _Match(NamedTuple):
    """How closely a router's rule fits a URL."""

    has_exact_host: bool
    path_length: int

    def outranks(self, other: _Match) -> bool:
        return self > other and self.path_length >= other.path_length


class SiteMap:
    """The routes of a probed service's app. It reads them only when it is asked."""

    def __init__(self, view: View, service: Service) -> None:
        self._view = view
        self._service = service

    def serves(self, url: URL) -> bool:
        """Whether the app answers a URL now. A probe must not wake a sleeping service."""
        return not self._may_reach_another_app(url) and any(
            url.scheme in (HTTP, *part.router.schemes)
            and (part.router.redirects_to or self._is_running(service))
            for service, part in self._routes_to(url)
        )

    def is_refusal(self, url: URL, status: int, body: bytes) -> bool:
        """Whether a response is one with which the URL's route keeps a visitor out."""
        if not HTTPStatus.BAD_REQUEST <= status < HTTPStatus.INTERNAL_SERVER_ERROR:
            return False
        return any(self._refuses(part, status, body) for _, part in self._routes_to(url))

    def _may_reach_another_app(self, url: URL) -> bool:
        """Apps can share a domain. The own route must be the more specific one."""
        own = [
            match for _, part in self._routes_to(url) for match in _matches(url, part.router)
        ]
        return any(
            not any(match.outranks(other) for match in own)
            for service, routes in self._routed
            if not self._is_own(service)
            for router in routes.routers
            for other in _matches(url, router)
        )

    def _is_own(self, service: Service) -> bool:
        app = app_of(self._service.spec.labels)
        is_of_app = bool(app) and app == app_of(service.spec.labels)
        return is_of_app or service.id == self._service.id

    def _is_running(self, service: Service) -> bool:
        tasks = self._view.tasks_of_service(service.id)
        return any(gets_requests(self._view, task) for task in tasks)

    def _refuses(self, part: Part, status: int, body: bytes) -> bool:
        if part.router.backend == NO_SERVICE:
            return status == HTTPStatus.IM_A_TEAPOT
        try:
            chain = [options for _, options in self._http.expanded(part.middlewares)]
        except ValueError:  # the ingress has closed the route, and reports that
            return False
        # This one looks like the program's own. Only a change of the routes explains a new one.
        has_login = any("forwardAuth" in options for options in chain)
        if status == HTTPStatus.FORBIDDEN and has_login and self._has_new_routes():
            return True
        has_error_page = any("errors" in options for options in chain)
        is_traefiks = has_error_page or body == _PHRASES.get(status, b"")
        return any(status in _refusals(o, has_traefiks_body=is_traefiks) for o in chain)

    def _has_new_routes(self) -> bool:
        """Whether the app's routes differ from those of its last deployed version.

        Another service may define the login, and a deploy that has failed may have added it.
        """
        app = app_of(self._service.spec.labels)
        versions = self._view.all_keyed(AppVersion, app) if app else ()
        deployed = (version for version in versions if version.state is VersionState.DEPLOYED)
        last = max(deployed, key=lambda version: version.number, default=None)
        return last is None or any(
            (earlier := last.services.get(service.spec.name)) is None
            or route_labels(earlier) != route_labels(service.spec)
            for service, _ in self._routed
            if self._is_own(service)
        )

    def _routes_to(self, url: URL) -> list[_Route]:
        """Return the routes with the longest path that matches."""
        found = [
            (match.path_length, route)
            for route in self._routes
            for match in _matches(url, route[1].router)
        ]
        longest = max((length for length, _ in found), default=0)
        return [route for length, route in found if length == longest]

    @cached_property
    def _routed(self) -> list[Routed]:
        return served_services(self._view)

    @cached_property
    def _http(self) -> Definitions:
        return Definitions(self._view, self._routed)

    @cached_property
    def _routes(self) -> list[_Route]:
        protection = Protection(self._http, self._routed)
        return [
            (service, part)
            for service, routes in self._routed
            if self._is_own(service)
            for router in routes.routers
            for part in _parts(protection, service, routes, router)
        ]


def _parts(
    protection: Protection, service: Service, routes: Routes, router: Router
) -> list[Part]:
    """Return a router with its middlewares, including those that its domain inherits."""
    try:
        parts = protection.parts(service, routes, router)
    except Unclear:  # the ingress has closed the route, and reports that
        return []
    return [Part(router, uses_of(router, service))] if parts is None else parts


def _refusals(options: Options, *, has_traefiks_body: bool) -> Iterator[int]:
    """Yield a middleware's refusals. An allow list's differs from a program's by its body."""
    for kind, settings in options.items():
        yield from _REFUSALS.get(kind, ())
        if kind in ALLOW_LISTS and has_traefiks_body:
            yield settings.get("rejectStatusCode") or HTTPStatus.FORBIDDEN


def _matches(url: URL, router: Router) -> Iterator[_Match]:
    name = url.raw_host or ""
    for host, path in router.rule.targets:
        if host in (name, f"*.{name.partition('.')[2]}") and url.path.startswith(path):
            yield _Match(host == name, len(path))
