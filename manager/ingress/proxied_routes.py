"""Adds copies of the finished routers for requests that come through a trusted proxy. Pure.

A copy has its router's priority, middlewares and service or child routers, so authentication,
order and a canary's split stay the same. The rules may read `X-Forwarded-*`: Traefik removes
those headers first, unless it trusts the sender.
"""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from manager.ingress.front_proxies import front_proxies
from manager.ingress.traefik_service import proxy_service
from manager.state.view import View
from shoal.model.ingress.delivery import BELOW_SECURE_ROUTES, Routing
from shoal.model.ingress.front_proxies import HEADERS, any_overlap, trusted_by
from shoal.model.ingress.routes import HTTP, HTTPS
from shoal.model.ingress.traefik_options import ALLOW_LISTS, Options

_WAS_SECURE = "HeaderRegexp(`X-Forwarded-Proto`, `(?i)^(https|wss)$`)"
"""Exactly the requests that Traefik's `redirectScheme` does not redirect."""
_HAS_VISITOR = "HeaderRegexp(`X-Forwarded-For`, `.`)"
_HAS_SEVERAL = "HeaderRegexp(`X-Forwarded-For`, `,`)"
_NEED_TLS = ("stsSeconds", "sslRedirect", "sslTemporaryRedirect")
"""Options of the middleware `headers` that act on the scheme of the connection."""


def with_proxied_routes(routing: Routing, view: View) -> Routing:
    """Return the routes unchanged unless a proxy is trusted."""
    service = proxy_service(view)
    container = service.spec.task_template.container_spec if service is not None else None
    if container is None or not trusted_by(container.args, HTTP, HEADERS):
        return routing
    table = _Table(routing.http)
    table.serve_https_on_port_80()
    # Not for ranges of --traefik-arg: an allow list that was written for those names the proxy.
    if trusted := front_proxies(view).trusted:
        table.use_visitors_addresses(trusted)
    changed = {"routers": table.routers, "middlewares": table.middlewares}
    return replace(routing, http=routing.http | changed)


class _Table:
    """Traefik's routers and middlewares. The given ones are not modified."""

    def __init__(self, http: Options) -> None:
        self.routers: Options = dict(http["routers"])
        self.middlewares: Options = dict(http["middlewares"])
        self._children: dict[str, list[str]] = {}
        for name, router in self.routers.items():
            for parent in router.get("parentRefs", ()):
                self._children.setdefault(parent, []).append(name)

    def _on(self, *entry_points: str) -> list[tuple[str, Options]]:
        return [
            (name, router)
            for name, router in self.routers.items()
            if any(entry in entry_points for entry in router.get("entryPoints", ()))
        ]

    def _add_copy(self, name: str, mark: str, router: Options) -> None:
        """Name the copy `SCHEME-MARK!REST`, so that agents count it for the same route."""
        scheme, _, rest = name.partition("-")
        copy = f"{scheme}-{mark}!{rest}"
        self.routers[copy] = router
        self._children[copy] = self._children.get(name, [])
        for child in self._children[copy]:
            parents = [*self.routers[child]["parentRefs"], copy]
            self.routers[child] = self.routers[child] | {"parentRefs": parents}

    def serve_https_on_port_80(self) -> None:
        """Give a request whose TLS a proxy has ended the HTTPS routes, before any other."""
        for name, router in self._on(HTTP):
            self.routers[name] = router | {"priority": router["priority"] + BELOW_SECURE_ROUTES}
        for name, router in self._on(HTTPS):
            plain = {key: value for key, value in router.items() if key != "tls"}
            self._add_copy(name, "plain", _if(plain, _WAS_SECURE) | {"entryPoints": [HTTP]})
        for name, middleware in self.middlewares.items():
            if any(map((options := middleware.get("headers", {})).get, _NEED_TLS)):
                signs = {"x-forwarded-proto": HTTPS} | options.get("sslProxyHeaders", {})
                self.middlewares[name] = {"headers": options | {"sslProxyHeaders": signs}}

    def use_visitors_addresses(self, trusted: Sequence[str]) -> None:
        """Let allow lists and limits read `X-Forwarded-For` if a trusted proxy has sent it.

        One middleware cannot serve both kinds of requests: it finds no address in direct ones.
        """
        senders = " || ".join(f"ClientIP(`{text}`)" for text in trusted)
        is_proxied = f"{_HAS_VISITOR} && ({senders})"
        for name, router in self._on(HTTP, HTTPS):
            own = router.get("middlewares", ())
            if not any(_reading(self.middlewares[entry], {}) for entry in own):
                continue
            self.routers[name] = _if(router, f"!({is_proxied})")
            for mark, condition, strategy in self._strategies(own, is_proxied, trusted):
                changed = [self._variant(entry, mark, strategy) for entry in own]
                self._add_copy(name, mark, _if(router, condition) | {"middlewares": changed})

    def _strategies(
        self, middlewares: Sequence[str], is_proxied: str, trusted: Sequence[str]
    ) -> Iterator[tuple[str, str, Options]]:
        """Yield the mark, the condition and Traefik's `ipStrategy` of each copy.

        The visitor is the last entry that is no trusted proxy; visitors can write the earlier
        ones. That finds none for a visitor inside a trusted range, such as a LAN, so if an
        allow list names such visitors, a single entry counts as it is.
        """
        allowed = (
            text
            for name in middlewares
            for kind in ALLOW_LISTS
            for text in self.middlewares[name].get(kind, {}).get("sourceRange", ())
        )
        if any_overlap(allowed, trusted):
            yield "nearby", f"{is_proxied} && !{_HAS_SEVERAL}", {"depth": 1}
            is_proxied += f" && {_HAS_SEVERAL}"
        yield "proxied", is_proxied, {"excludedIPs": list(trusted)}

    def _variant(self, name: str, mark: str, strategy: Options) -> str:
        if (changed := _reading(self.middlewares[name], strategy)) is None:
            return name
        self.middlewares[variant := f"{mark}!{name}"] = changed
        return variant


def _if(router: Options, condition: str) -> Options:
    return router | {"rule": f"({router['rule']}) && {condition}"}


def _reading(middleware: Options, strategy: Options) -> Options | None:
    """Return a middleware with `strategy`; None unless it uses the connection's IP address."""
    ((kind, options),) = middleware.items()
    source = options.get("sourceCriterion", {})
    if kind in ALLOW_LISTS:
        own = options.get("ipStrategy", {})
    elif kind == "rateLimit" or (kind == "inFlightReq" and "ipStrategy" in source):
        own = source.get("ipStrategy", {})
    else:
        return None
    if own.get("depth", 0) > 0 or own.get("excludedIPs"):
        return None
    if source.get("requestHeaderName") or source.get("requestHost"):
        return None
    # Traefik ignores `ipv6Subnet` beside `excludedIPs`.
    chosen = {"ipStrategy": own | ({"depth": 1} if "ipv6Subnet" in own else strategy)}
    return {kind: options | (chosen if kind in ALLOW_LISTS else {"sourceCriterion": chosen})}
