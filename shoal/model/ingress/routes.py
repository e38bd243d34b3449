"""Parses a service's routes from its labels: `shoal.ingress.*` and `traefik.*`. Pure.

Invalid labels never raise. They are listed in `problems`, and the affected object is omitted or
disabled, so a typo in an authentication label cannot expose a site. `manager.ingress` resolves
references to other services' middlewares.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache

import msgspec
from msgspec.structs import replace

from shoal.model.formats.addresses import is_ip_address
from shoal.model.ingress.domain_label import (
    DOMAIN_LABEL,
    REDIRECT_LABEL,
    TLS_PORT_LABEL,
    DomainRoute,
    parse_redirects,
    parse_routes,
)
from shoal.model.ingress.rules import Rule, host_rule, parse_rule
from shoal.model.ingress.traefik_options import LABELS, REQUIRED, Options, set_option
from shoal.model.spec.service import ServiceSpec

HTTP, HTTPS = "http", "https"
NO_SERVICE = "noop@internal"
"""Traefik's service for routers that only redirect."""
OWN_TLS = "own-tls:"
"""Prefix of Traefik transport names (`own-tls:DOMAIN`) for containers that serve TLS."""
AREA_MARK = "#"
"""Comes between the name of a domain's router and the number of a part of it."""
_OWN_LABELS = (DOMAIN_LABEL, REDIRECT_LABEL, TLS_PORT_LABEL)
_ENTRY_POINTS = {
    HTTP: re.compile(r"(web|http|insecure|unsecured?|plain|public|external|port|80)+"),
    HTTPS: re.compile(r"(web|https?|secured?|ssl|tls|public|external|port|443)+"),
}


class Router(msgspec.Struct, frozen=True, kw_only=True):
    """A rule that matches requests, and their backend.

    Attributes:
        backend: the name of a Traefik service; "" if an invalid label disabled the router.
        domains: names to get certificates for, besides those of the rule.
        redirects_to: a URL without a path. Such a router has no backend.
        domain: the domain and path of the domain label that Shoal has made this router for.
        peers: for such a router, the routers with rules in the same labels, whose protection it
            inherits. One whose rule or entry points are invalid is disabled here.
    """

    name: str
    rule: Rule
    priority: int
    schemes: tuple[str, ...]
    backend: str
    middlewares: tuple[str, ...] = ()
    domains: tuple[str, ...] = ()
    observability: Options | None = None
    redirects_to: str = ""
    domain: DomainRoute | None = None
    peers: tuple[Router, ...] = ()

    @property
    def without_peers(self) -> Router:
        """The router for a comparison of the requests that it takes, and their backend."""
        return replace(self, peers=())

    @property
    def urls(self) -> tuple[str, ...]:
        scheme = HTTPS if HTTPS in self.schemes else HTTP
        return tuple(f"{scheme}://{host}{path}" for host, path in self.rule.targets if host)


class Routes(msgspec.Struct, frozen=True, kw_only=True):
    """The routes that one service defines. It is cached: do not mutate the options.

    Attributes:
        backends: load balancer options, by Traefik service name. Here and in `middlewares`,
            None marks an entry with an invalid label.
    """

    routers: tuple[Router, ...] = ()
    backends: Mapping[str, Options | None] = {}
    middlewares: Mapping[str, Options | None] = {}
    problems: tuple[str, ...] = ()

    @property
    def hosts(self) -> tuple[str, ...]:
        return tuple(
            dict.fromkeys(host for router in self.routers for host in router.rule.hosts)
        )

    @property
    def redirects(self) -> dict[str, str]:
        """The URL that each redirected domain leads to."""
        return {r.rule.hosts[0]: r.redirects_to for r in self.routers if r.redirects_to}

    @property
    def reach_own_tasks(self) -> bool:
        """Whether a router leads to the tasks of the service that defines it."""
        backends = (self.backends.get(router.backend) for router in self.routers)
        return any(b is not None and not b.get("server", {}).get("url") for b in backends)


NO_ROUTES = Routes()


def is_route_label(name: str) -> bool:
    return name in _OWN_LABELS or name[:8].lower() == "traefik."


def route_labels(spec: ServiceSpec) -> dict[str, str]:
    """Return a service's routing labels. Those of its containers count, as under Compose."""
    container = spec.task_template.container_spec
    return {
        name.lower(): value
        for source in (container.labels if container is not None else {}, spec.labels)
        for name, value in source.items()
        if is_route_label(name)
    }


def routes_of(spec: ServiceSpec) -> Routes:
    """Return the routes that a service's labels define."""
    labels = route_labels(spec)
    return _parse(spec.name.lower(), tuple(sorted(labels.items()))) if labels else NO_ROUTES


def urls_of(spec: ServiceSpec) -> tuple[str, ...]:
    """Return the URLs that reach a service; `http` ones only if they have no `https` one."""
    routers = (router for router in routes_of(spec).routers if not router.redirects_to)
    urls = dict.fromkeys(url for router in routers for url in router.urls)
    return tuple(url for url in urls if HTTPS + url.removeprefix(HTTP) not in urls)


def certificate_names(spec: ServiceSpec) -> tuple[str, ...]:
    """Return the domains and wildcards that a service needs certificates for."""
    routers = [router for router in routes_of(spec).routers if HTTPS in router.schemes]
    domains = {name for router in routers for name in router.domains}
    hosts = {host for router in routers for host in router.rule.hosts}
    return tuple(sorted(domains | hosts))


def reference(text: str) -> str:
    """Return the name of the middleware or Traefik service that a label refers to.

    Raises:
        ValueError: it belongs to a provider other than labels.
    """
    name, _, provider = text.lower().partition("@")
    if text == NO_SERVICE:
        return text
    if provider not in ("", "swarm", "docker"):
        raise ValueError(
            f"the ingress does not have {text}: define it by labels, and name it without"
            f" @{provider}"
        )
    return name


@lru_cache(maxsize=4096)
def _parse(service: str, labels: tuple[tuple[str, str], ...]) -> Routes:
    return _LabelReader(service, dict(labels)).routes()


class _LabelReader:
    """Reads the labels of one service."""

    def __init__(self, service: str, labels: Mapping[str, str]) -> None:
        self._service = service
        self._problems: list[str] = []
        self._wrong: set[tuple[str, ...]] = set()
        self._unreadable: list[Router] = []
        self._http = self._traefik_options(labels)
        self._backends = {
            name: options and options["loadBalancer"]
            for name, options in self._section("services").items()
        }
        self._declared = tuple(self._backends)
        self._hosts: tuple[DomainRoute, ...] = ()
        self._redirected = labels.get(REDIRECT_LABEL)
        self._tls_port = labels.get(TLS_PORT_LABEL, "").strip()
        try:
            self._hosts = parse_routes(labels[DOMAIN_LABEL]) if DOMAIN_LABEL in labels else ()
        except ValueError as error:
            self._problems.append(f"label {DOMAIN_LABEL}: {error}")

    def _traefik_options(self, labels: Mapping[str, str]) -> Options:
        options: Options = {}
        for label, value in labels.items():
            words = label.split(".")[1:]
            if label in _OWN_LABELS or words[0] not in LABELS:
                continue
            try:
                set_option(options, words, value)
            except ValueError as error:
                self._problems.append(f"label {label}: {error}")
                if words[0] in ("http", "enable"):
                    known = words[2:] and words[1] in ("routers", "services", "middlewares")
                    self._wrong.add(tuple(words[1:3]) if known else ())
        if not options.get("enable", True):
            # A domain is still served, and must not lose its password with these routers.
            routers = options.get("http", {}).get("routers", {})
            self._unreadable += (_closed(n) for n in routers if routers[n].get("middlewares"))
            self._problems, self._wrong = [], set()
            return {}
        return dict(options.get("http", {}))

    def _section(self, kind: str) -> dict[str, Options | None]:
        wrong = sorted(key[1] for key in self._wrong if key[:1] == (kind,))
        return {**self._http.get(kind, {}), **dict.fromkeys(wrong)}

    def routes(self) -> Routes:
        middlewares = self._section("middlewares")
        for name, options in middlewares.items():
            if options is not None and (problem := _middleware_problem(options)):
                self._problems.append(f"middleware {name} {problem}")
                middlewares[name] = None
        routers = tuple(self._routers())
        peers = (*(router for router in routers if router.domain is None), *self._unreadable)
        routers = tuple(replace(r, peers=peers) if r.domain else r for r in routers)
        try:
            routers += tuple(self._redirect_routers(routers))
        except ValueError as error:
            self._problems.append(f"label {REDIRECT_LABEL}: {error}")
        return Routes(
            routers=routers,
            backends=self._backends,
            middlewares=middlewares,
            problems=tuple(dict.fromkeys(self._problems)),
        )

    def _routers(self) -> Iterator[Router]:
        """Yield all routers. The domain label provides the default rule."""
        given = self._http.get("routers", {})
        routers = {name: given.get(name, {}) for name in self._section("routers")}
        if self._hosts and all("rule" in options for options in routers.values()):
            routers[""] = {}
        for name, options in routers.items():
            try:
                if "rule" in options:
                    yield self._router(name, options)
                elif self._hosts:
                    yield from (
                        self._host_router(name, options, route) for route in self._hosts
                    )
                else:
                    self._problems.append(
                        f"router {name} has no rule: add the label"
                        f" traefik.http.routers.{name}.rule or {DOMAIN_LABEL}"
                    )
            except ValueError as error:
                self._problems.append(f"router {name}: {error}")
                self._unreadable.append(_closed(name))

    def _redirect_routers(self, serving: Sequence[Router]) -> Iterator[Router]:
        """Yield a router for each redirected domain; raises ValueError."""
        if self._redirected is None:
            return
        names = parse_redirects(self._redirected)
        hosts = (route.host for route in self._hosts)
        target = next((h for h in hosts if "*" not in h and not is_ip_address(h)), None)
        if target is None:
            raise ValueError(
                "a redirect needs a domain to lead to: give the service one that is not a"
                " wildcard or an IP address"
            )
        is_secure = any(HTTPS in r.schemes for r in serving if target in r.rule.hosts)
        for name in names:
            if any(name in router.rule.hosts for router in serving):
                raise ValueError(
                    f"{name} is also a domain of the service, which cannot redirect to itself:"
                    " remove it from the domains or from the redirects"
                )
            rule = host_rule(name)
            yield Router(
                name=f"from:{name}",
                rule=rule,
                priority=len(rule.text) - 1,  # as for a domain
                schemes=(HTTP, HTTPS) if is_secure else (HTTP,),
                backend="",
                redirects_to=f"{HTTPS if is_secure else HTTP}://{target}",
            )

    def _host_router(self, name: str, options: Options, route: DomainRoute) -> Router:
        rule = usual = f"Host(`{route.host}`)"
        if route.path:
            rule += f" && (Path(`{route.path}`) || PathPrefix(`{route.path}/`))"
            usual += f" && PathPrefix(`{route.path}`)"
        # Longer rules win. An explicit router for the same URL goes first, a wildcard last.
        priority = len(usual) - 1 - route.host.count("*")
        defaults: Options = {"rule": rule, "priority": priority}
        if "entryPoints" not in options:
            defaults["tls"] = {}
        router = self._router(name, defaults | options, route)
        return replace(router, name=f"{name}:{route.name}", domain=replace(route, port=0))

    def _router(self, name: str, options: Options, route: DomainRoute | None = None) -> Router:
        domains = options.get("tls", {}).get("domains", {}).values()
        closed = Router(
            name=name,
            rule=parse_rule(options["rule"]),
            priority=options.get("priority") or len(options["rule"]),
            schemes=_schemes(options),
            backend="",
            domains=tuple(
                name for domain in domains for names in domain.values() for name in names
            ),
            observability=options.get("observability"),
        )
        if self._wrong & {(), ("routers", name)}:
            return closed
        try:
            return replace(
                closed,
                middlewares=tuple(map(reference, options.get("middlewares", ()))),
                backend=self._backend(reference(options.get("service", "")), route),
            )
        except ValueError as error:
            self._problems.append(f"router {name or DOMAIN_LABEL}: {error}")
            return closed

    def _backend(self, name: str, route: DomainRoute | None) -> str:
        """Return the name of a router's backend, and define it if no label does."""
        port = route.port if route is not None else 0
        if not name and len(self._declared) == 1:
            name = self._declared[0]
        if not name and self._declared and not port:
            raise ValueError(
                f"it could route to {' or '.join(self._declared)}: name one in the label"
                " traefik.http.routers.NAME.service"
            )
        if route is None or (name and not port):
            if not name:
                self._backends[self._service] = {}
            return name or self._service
        options = self._backends.get(name, {})
        if options is not None and port:
            options = {**options, "server": {**options.get("server", {}), "port": port}}
            if str(port) == self._tls_port:
                options["server"]["scheme"] = HTTPS
                options["serversTransport"] = OWN_TLS + route.host
        name = f"{self._service}:{route.host}{route.path}"
        self._backends[name] = options
        return name


def _closed(name: str) -> Router:
    return Router(name=name, rule=Rule(""), priority=0, schemes=(), backend="")


def _middleware_problem(options: Options) -> str:
    kind, *others = options
    if others:
        return f"is both {' and '.join(options)}: give each its own name"
    if kind in REQUIRED and not options[kind].get(REQUIRED[kind]):
        return f"needs the option {kind}.{REQUIRED[kind]}".lower()
    return ""


def _schemes(options: Options) -> tuple[str, ...]:
    """Return a router's schemes, inferred from its entry point names."""
    named = {_scheme(name) for name in options.get("entryPoints", ())}
    return (HTTPS,) if "tls" in options else tuple(sorted(named)) or (HTTP, HTTPS)


def _scheme(entry_point: str) -> str:
    # Do not guess for other names: `internal` or `admin` must not become public.
    for scheme, names in _ENTRY_POINTS.items():
        if names.fullmatch(re.sub(r"[-_]", "", entry_point.lower())):
            return scheme
    raise ValueError(
        f"the ingress has no entry point {entry_point!r}: use web (port 80) or websecure (443)"
    )
