"""Gives the domains of `shoal.ingress.host` the protection of a service's own routers. Pure.

A *source* is a router with a rule in Traefik labels that leads to the same port of the same
tasks as the domain. Without their domains, the sources divide requests into *areas*, such as
`/admin`. The domain's router is split into one router for each area. These exclude each other,
and keep its priority, so the order among the routers of other services stays the same.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from manager.ingress.domain_ownership import Routed
from manager.ingress.middlewares_and_services import Definitions, Use
from shoal.model.apps.versions import app_of
from shoal.model.formats.wording import first_names
from shoal.model.ids import ServiceID
from shoal.model.ingress.domain_label import DomainRoute
from shoal.model.ingress.handovers import RouteTarget
from shoal.model.ingress.routes import AREA_MARK, HTTPS, NO_SERVICE, Router, Routes
from shoal.model.ingress.rule_parts import Condition, at_host, host_matchers, without_matchers
from shoal.model.ingress.rules import MAX_RULE, Rule, host_rule
from shoal.model.ingress.traefik_options import Options
from shoal.model.objects import Service

_PASSWORDS = {"basicAuth", "digestAuth"}
_GUARDS = {*_PASSWORDS, "forwardAuth", "ipAllowList", "ipWhiteList"}
_REDIRECTS = {"redirectScheme", "redirectRegex"}
_REWRITES = {"addPrefix", "replacePath", "replacePathRegex", "stripPrefix", "stripPrefixRegex"}
_BY_ADDRESS = ("ClientIP",)
_BY_VISITOR = (*_BY_ADDRESS, "Header", "HeaderRegexp", "Query", "QueryRegexp")
_MAX_RULES = 4 * MAX_RULE
"""The characters in all rules of one domain. Each area's rule repeats the earlier ones."""
_NAMED = 3


class Unclear(ValueError):
    """Shoal cannot tell which protection a domain needs. The message says why, and the fix."""


class Part(NamedTuple):
    """A router for some of a domain's requests, and the middlewares that it gets."""

    router: Router
    middlewares: Sequence[Use]


class _Chain(NamedTuple):
    """A router's middlewares. One that cannot be resolved has no options, and may be any."""

    links: tuple[tuple[Use, Options | None], ...] = ()

    def of_kinds(self, kinds: set[str]) -> list[Use]:
        return [use for use, options in self.links if options and options.keys() & kinds]

    @property
    def guards(self) -> tuple[object, ...]:
        """What decides who gets through, in a form for comparisons."""
        return tuple(options or use.name for use, options in self.links if _is_guard(options))

    @property
    def protection(self) -> list[Use]:
        """The guards, and the middlewares that a login may rely on."""
        return [use for use, options in self.links if _is_guard(options) or _helps(options)]


def _is_guard(options: Options | None) -> bool:
    return options is None or not _GUARDS.isdisjoint(options)


def guard_count(routes: Routes, target: RouteTarget) -> int:
    """Count the middlewares in a service's labels that may keep visitors off a route."""
    names = {
        name
        for router in routes.routers
        if target in router.rule.targets
        for source in (router, *router.peers)
        for name in source.middlewares
    }
    found = map(routes.middlewares.get, names)
    return sum(_is_guard(options) or "chain" in (options or {}) for options in found)


def _helps(options: Options | None) -> bool:
    """Whether a middleware shows a sign-in page, limits guesses or removes forged headers."""
    kinds = options or {}
    headers = kinds.get("headers", {})
    is_for_any_domain = headers.keys().isdisjoint({"allowedHosts", "sslHost"})
    sets_headers = "customRequestHeaders" in headers and is_for_any_domain
    return sets_headers or "errors" in kinds or "rateLimit" in kinds


class _Source(NamedTuple):
    router: Router
    chain: _Chain


class _Area(NamedTuple):
    """The requests that match `condition`, and no earlier area. Refused ones get no router."""

    condition: Condition
    source: _Source
    is_refused: bool = False

    @property
    def is_open(self) -> bool:
        return not (self.is_refused or self.source.chain.guards)

    @property
    def access(self) -> object:
        return None if self.is_refused else self.source.chain.guards


class Protection:
    """Finds what the routers of domains inherit.

    Attributes:
        has_unknown: a source that was read has a middleware that cannot be resolved.
    """

    def __init__(self, http: Definitions, routed: Sequence[Routed]) -> None:
        self._http = http
        self._leading_to: dict[ServiceID, list[tuple[Service, Router]]] = {}
        for service, routes in routed:
            for router in routes.routers:
                owner = None if router.domain else http.owner(router.backend, service)
                # Another app's labels never change an app's domains.
                if owner and app_of(owner.spec.labels) == app_of(service.spec.labels):
                    self._leading_to.setdefault(owner.id, []).append((service, router))
        self.has_unknown = False

    def parts(self, service: Service, routes: Routes, router: Router) -> list[Part] | None:
        """Return the routers that replace this one; None if it inherits nothing.

        Raises:
            Unclear: the domain must not be served.
        """
        if (domain := router.domain) is None or router.backend in ("", NO_SERVICE):
            return None
        if not (sources := self._sources(service, router, domain)):
            return None
        own = self._chain(router, service)
        if _only_redirects(router, own):
            return None
        served = {host_rule(r.domain.host).text for r in routes.routers if r.domain}
        areas = _inherited(router, domain, own, sources, served)
        return list(_split(router, domain, own, areas)) if areas else None

    def _sources(self, service: Service, router: Router, domain: DomainRoute) -> list[_Source]:
        """Return the sources, in the order in which they get a request."""
        if broken := [peer.name for peer in router.peers if not peer.backend]:
            raise Unclear(
                f"domain {domain.name} must get the protection of router {broken[0]}, whose"
                " labels the ingress cannot use: correct or remove those labels, or remove"
                " traefik.enable=false if the service has it"
            )
        others = self._leading_to.get(
            (self._http.owner(router.backend, service) or service).id, ()
        )
        candidates = [(service, peer) for peer in router.peers]
        candidates += [entry for entry in others if entry[0] is not service]
        found = [
            _Source(other, self._chain(other, user))
            for user, other in candidates
            if other.backend == NO_SERVICE or self._is_same_port(service, router, user, other)
        ]
        found = [source for source in found if not _only_redirects(*source)]
        links = (link for source in found for link in source.chain.links)
        self.has_unknown |= any(options is None for _, options in links)
        return sorted(
            found,
            key=lambda s: (
                HTTPS not in s.router.schemes,
                -s.router.priority,
                not s.chain.guards,
            ),
        )

    def _is_same_port(
        self, service: Service, router: Router, user: Service, other: Router
    ) -> bool:
        """Whether two routers may reach the same program. An unnamed port may be any."""
        ours = self._http.server(router.backend, service)
        theirs = self._http.server(other.backend, user)
        if ours is None or theirs is None:
            return user is service
        (owner, server), (their_owner, their_server) = ours, theirs
        ports = {server.get("port"), their_server.get("port")} - {None}
        is_same_url = server.get("url") == their_server.get("url")
        return owner is their_owner and is_same_url and len(ports) <= 1

    def _chain(self, router: Router, user: Service) -> _Chain:
        links: list[tuple[Use, Options | None]] = []
        for name in router.middlewares:
            try:
                links += self._http.expanded([Use(name, user)])
            except ValueError:  # a router that uses it is closed, and the table reports that
                links.append((Use(name, user), None))
        return _Chain(tuple(links))


def _only_redirects(router: Router, chain: _Chain) -> bool:
    """An unprotected `redirectRegex` may let requests pass, but never counts as public."""
    if router.backend == NO_SERVICE:
        return bool(chain.of_kinds(_REDIRECTS))
    if HTTPS not in router.schemes and chain.of_kinds({"redirectScheme"}):
        # It serves the requests that a front proxy has received over HTTPS.
        return not chain.of_kinds(_GUARDS)
    return bool(chain.of_kinds({"redirectRegex"})) and not chain.guards


def _inherited(
    router: Router, domain: DomainRoute, own: _Chain, sources: list[_Source], served: set[str]
) -> list[_Area]:
    """Return the domain's areas. `served` are the matchers of all domains in the label."""
    host = host_rule(domain.host).text
    written = _areas(sources, host, has_fallback=True)
    # A source that outranks the domain's router gets its requests itself.
    areas = [area for area in written if area.is_refused or not _outranks(area.source, router)]
    areas = [area for area in areas if _overlaps(area, domain)]
    if all(area.condition is not True for area in written):
        decided = {area.condition for area in written}
        hosts = dict.fromkeys(m for s in sources for m in host_matchers(s.router.rule.text))
        elsewhere = {
            other: [
                area
                for area in _areas(sources, other, has_fallback=other in served)
                if area.condition not in decided
            ]
            for other in hosts
            if other != host
        }
        areas += _agreed(domain, own, elsewhere)
    return _needed(areas, own)


def _areas(sources: list[_Source], host: str, *, has_fallback: bool) -> list[_Area]:
    """Return the areas at one domain, up to the first that takes all requests.

    A rule can itself keep visitors out. If Shoal's router for the domain gets the requests that
    no rule takes (`has_fallback`), only a rule for IP addresses is taken to mean that.
    """
    areas, refused = [], []
    for source in sources:
        if (condition := at_host(source.router.rule.text, host)) is False:
            continue
        areas.append(_Area(condition, source, is_refused=source.router.backend == NO_SERVICE))
        if isinstance(condition, bool):
            return areas
        names = _BY_ADDRESS if has_fallback else _BY_VISITOR
        wider = without_matchers(condition, names, negated_too=not has_fallback)
        if wider != condition:
            refused.append(_Area(wider, source, is_refused=True))
    whole = [area for area in refused if area.condition is True]
    return areas + (whole[:1] or refused)


def _outranks(source: _Source, router: Router) -> bool:
    has_all_schemes = set(router.schemes) <= set(source.router.schemes)
    return has_all_schemes and source.router.priority > router.priority


def _overlaps(area: _Area, domain: DomainRoute) -> bool:
    """Whether the area may have requests for the domain's path."""
    paths = (path for _, path in area.source.router.rule.targets)
    return any(path.startswith(domain.path) or domain.path.startswith(path) for path in paths)


def _needed(areas: list[_Area], own: _Chain) -> list[_Area]:
    """Drop the last areas while the domain's router does the same for their requests.

    Guards that the labels give the domain itself replace those of a whole other domain.
    """
    areas = list(areas)
    while areas and (
        areas[-1].is_open
        or areas[-1].access == own.guards
        or (own.guards and areas[-1].condition is True)
    ):
        areas.pop()
    return areas


def _agreed(domain: DomainRoute, own: _Chain, elsewhere: dict[str, list[_Area]]) -> list[_Area]:
    """Return the areas that all other domains have in common."""
    needed = {
        host: _needed(_at_own_paths(domain, own, areas), own)
        for host, areas in elsewhere.items()
        if areas
    }
    first, areas = next(iter(needed.items()), ("", []))
    for host, others in needed.items():
        if [(a.condition, a.access) for a in others] != [
            (a.condition, a.access) for a in areas
        ]:
            both = " and ".join(sorted((first, host)))
            raise _unclear(domain, f"its routers protect {both} differently")
    return areas


def _at_own_paths(domain: DomainRoute, own: _Chain, areas: list[_Area]) -> list[_Area]:
    """Return another domain's areas as they apply to the paths of this one."""
    rewriting = [
        area.source.router.name for area in areas if area.source.chain.of_kinds(_REWRITES)
    ]
    if not (rewriting or own.of_kinds(_REWRITES)) or all(area.is_open for area in areas):
        return [area for area in areas if _overlaps(area, domain)]
    # The program sees other paths than the rules do, so only one guard for everything is sure.
    first = areas[0]
    is_uniform = all(area.access == first.access for area in areas) and not first.is_refused
    if is_uniform and (rewriting or areas[-1].condition is True):
        return [first._replace(condition=True)]
    names = first_names(rewriting, _NAMED) if rewriting else "the domain"
    raise _unclear(
        domain, f"only some requests are protected, and a middleware of {names} changes paths"
    )


def _split(
    router: Router, domain: DomainRoute, own: _Chain, areas: list[_Area]
) -> Iterator[Part]:
    usual = [use for use, _ in own.links]
    rest, length = f"({router.rule.text})", 0
    for number, area in enumerate(areas, 1):
        is_last = area.condition is True
        rule = Rule(rest if is_last else f"{rest} && {area.condition}", router.rule.targets)
        if (length := length + len(rule.text)) > _MAX_RULES:
            raise _unclear(domain, "its routers have too many rules")
        if not area.is_refused:
            uses = usual if area.is_open else _combined(area.source.chain, own)
            name, names = f"{router.name}{AREA_MARK}{number}", tuple(use.name for use in uses)
            yield Part(replace(router, name=name, rule=rule, middlewares=names), uses)
        if is_last:
            return
        rest += f" && !({area.condition})"
    yield Part(replace(router, rule=Rule(rest, router.rule.targets)), usual)


def _combined(source: _Chain, own: _Chain) -> list[Use]:
    """Return a domain's middlewares with a source's protection. Redirects need no login."""
    uses = [*own.of_kinds(_REDIRECTS), *source.protection]
    # A request has only one password.
    replaced = own.of_kinds(_PASSWORDS) if source.of_kinds(_PASSWORDS) else []
    return uses + [use for use, _ in own.links if use not in (*uses, *replaced)]


def _unclear(domain: DomainRoute, reason: str) -> Unclear:
    return Unclear(
        f"it is unclear which protection domain {domain.name} needs, because {reason}."
        f" {how_to_write(domain)}"
    )


def how_to_write(domain: DomainRoute) -> str:
    """Return how Traefik labels can serve a domain, so that it need not inherit anything."""
    host = f"Host(`{domain.host}`)"
    return (
        "Write the domain in the service's Traefik labels instead: in the rule of each router"
        f" that should serve it, replace Host(`OLD`) with (Host(`OLD`) || {host}). To make it"
        f" public, give it a router of its own, with the rule {host}"
    )
