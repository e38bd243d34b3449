"""The ingress's route to the dashboard, on a domain of its own. Pure.

All requests go to the first manager that passes its health check. So its count of failed
sign-ins holds for the domain, and a page reads its own writes.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from manager.ingress.front_proxies import front_proxies
from manager.ingress.middlewares_and_services import TO_HTTPS
from manager.state.serving import is_down
from manager.state.view import View, managers_in
from manager.store.encryption import Sealer
from shoal.model.access.records import SETTINGS_NAME, AccessSettings, DashboardDomain
from shoal.model.ingress.delivery import (
    ABOVE_ALL_LABELS,
    INGRESS_KEY_HEADER,
    TO_MANAGERS,
    Routing,
)
from shoal.model.ingress.routes import HTTP, HTTPS, NO_SERVICE
from shoal.model.ingress.rules import host_rule
from shoal.model.ingress.traefik_options import Options

_NAME = "dashboard"
"""The names that labels define all contain a dot, so none can be or refer to this one."""
_REQUESTS_PER_CLIENT = 64
"""A manager accepts 256 connections from a node; one client must not take them all."""
_HEALTH_CHECK = {"path": "/auth/methods", "interval": "3s", "timeout": "5s"}


def with_dashboard(routing: Routing, view: View, sealer: Sealer) -> Routing:
    """Add the routers, middlewares and backends of the dashboard's domain, if it has one."""
    record = view.keyed(DashboardDomain, SETTINGS_NAME)
    settings = view.keyed(AccessSettings, SETTINGS_NAME)
    if record is None or settings is None:
        return routing
    key = sealer.open(record.sealed_key, record.id).decode()
    # A trusted proxy may pass on a visitor's own X-Real-Ip. `proxied_routes` sets the strategy.
    client: Options = {"requestHeaderName": "X-Real-Ip"}
    if front_proxies(view).trusted:
        client = {"ipStrategy": {"depth": 0}}
    middlewares = {
        f"{_NAME}-limit": {
            "inFlightReq": {"amount": _REQUESTS_PER_CLIENT, "sourceCriterion": client}
        },
        f"{_NAME}-key": {"headers": {"customRequestHeaders": {INGRESS_KEY_HEADER: key}}},
        # Long enough for a health check to notice a manager that has stopped.
        f"{_NAME}-retry": {"retry": {"attempts": 12, "initialInterval": "500ms"}},
    }
    # Only ACME challenges have a higher priority.
    router = {"rule": host_rule(record.domain).text, "priority": ABOVE_ALL_LABELS - 1}
    secure = {"entryPoints": [HTTPS], "tls": {}, "middlewares": [*middlewares]}
    plain = {"entryPoints": [HTTP], "middlewares": [TO_HTTPS]}
    added: Options = {
        "routers": {
            _NAME: router | secure | {"service": _NAME},
            f"{_NAME}-redirect": router | plain | {"service": NO_SERVICE},
        },
        "middlewares": middlewares,
        "services": _failover([f"https://{ip}:{settings.port}" for ip in _managers(view)]),
        "serversTransports": {TO_MANAGERS: _transport(settings)},
    }
    http = {section: routing.http.get(section, {}) | added[section] for section in added}
    return replace(routing, http=http)


def _managers(view: View) -> list[str]:
    """Return the managers' IP addresses as they appear in a URL; those that are down last."""
    found = (
        (node is None or is_down(node), identity, address.rpartition(":")[0])
        for identity, address in managers_in(view).items()
        for node in (view.node(identity),)
    )
    return [address for *_, address in sorted(found)]


def _failover(urls: Sequence[str]) -> Options:
    """Return Traefik services that use the first healthy URL; `_NAME` is the outermost."""
    services: Options = {}
    name = _NAME
    for number, url in enumerate(urls):
        balancer: Options = {"servers": [{"url": url}], "serversTransport": TO_MANAGERS}
        if number == len(urls) - 1:
            # Traefik cannot nest a failover service whose last resort has no health check.
            checked = {"healthCheck": _HEALTH_CHECK} if number else {}
            services[name] = {"loadBalancer": balancer | checked}
            break
        main, rest = f"{_NAME}-{number}", f"{_NAME}-after-{number}"
        services[main] = {"loadBalancer": balancer | {"healthCheck": _HEALTH_CHECK}}
        services[name] = {"failover": {"service": main, "fallback": rest, "healthCheck": {}}}
        name = rest
    return services


def _transport(settings: AccessSettings) -> Options:
    return {
        "rootCAs": [settings.ca],
        # The managers share one certificate, which always has this name.
        "serverName": "localhost",
        "disableHTTP2": True,
        "forwardingTimeouts": {"dialTimeout": "2s", "idleConnTimeout": "10s"},
    }
