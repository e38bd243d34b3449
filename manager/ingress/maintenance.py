"""Gives the routes of stopped services a maintenance page. Pure.

A backend without servers answers 503, and Traefik's middleware `errors` replaces the body with
the agent's page. Traefik sets the status and the headers itself, so they are right even while
the agent is down. The router keeps its rule and middlewares, so authentication still applies.
"""

import re
from http import HTTPStatus

from manager.ingress.middlewares_and_services import Definitions
from manager.state.running_commands import record_of
from manager.state.serving import is_updating
from manager.state.view import View, is_stopped
from shoal.model.apps.versions import app_of
from shoal.model.ingress.delivery import (
    LOCAL_ENTRY_POINT,
    MAINTENANCE_HEADER,
    MAINTENANCE_PATH,
    RESPONDER_PORT,
)
from shoal.model.ingress.traefik_options import Options
from shoal.model.objects import Service
from shoal.model.rollouts import AppRollout, CommandKind, RunningCommands

_PAGE, _HEADERS, _LIMIT = "maintenance", "maintenance-headers", "maintenance-limit"
_UNAVAILABLE = HTTPStatus.SERVICE_UNAVAILABLE.value
_STATUS_RANGE = re.compile(r"([0-9]{1,3})(?:-([0-9]{1,3}))?")
_UNCOUNTED = {"metrics": False, "accessLogs": False}
_RETRY_SECONDS = 60
_PAGES_PER_SECOND = 200
"""On each node. Further requests get a short text of Traefik's, which spares the agent."""


def add_maintenance_pages(view: View, http: Definitions) -> None:
    """Change the routers of stopped services. Call it when every backend has its servers."""
    backends = {
        name
        for name, (service, _, _) in http.origins.items()
        if not http.servers(name)
        if is_stopped(view, service) or (name not in http.waking and _starts(view, service))
    }
    for name in backends:
        http.holding.pop(name, None)
    for router in http.routers.values():
        is_public = LOCAL_ENTRY_POINT not in router.get("entryPoints", (LOCAL_ENTRY_POINT,))
        if not is_public or router.get("service") not in backends:
            continue
        own = router["middlewares"]
        has_own_page = any(_serves_503(http.middlewares[name], backends) for name in own)
        router["middlewares"] = [_HEADERS, *([] if has_own_page else [_PAGE]), *own]
        router["observability"] = router.get("observability", {}) | _UNCOUNTED
        _define_page(http)


def _define_page(http: Definitions) -> None:
    http.middlewares |= {
        _HEADERS: {
            "headers": {
                "customResponseHeaders": {
                    "Retry-After": str(_RETRY_SECONDS),
                    "Cache-Control": "no-store",
                    MAINTENANCE_HEADER: "1",
                }
            }
        },
        _PAGE: {
            "errors": {
                "status": [str(_UNAVAILABLE)],
                "service": _PAGE,
                "query": MAINTENANCE_PATH,
            }
        },
        _LIMIT: {
            "rateLimit": {
                "average": _PAGES_PER_SECOND,
                "burst": _PAGES_PER_SECOND,
                # Traefik sets this header itself, so all visitors share one limit.
                "sourceCriterion": {"requestHeaderName": "X-Forwarded-Server"},
            }
        },
    }
    http.services[_PAGE] = {
        "loadBalancer": {"servers": [{"url": f"http://127.0.0.1:{RESPONDER_PORT}"}]},
        "middlewares": [_LIMIT],
    }


def started_services(record: RunningCommands) -> tuple[str, ...]:
    """Return the names of the services that a running `shoal app start` is for."""
    starts = (own for own in record.running if own.kind is CommandKind.START)
    return tuple(name for own in starts for name in own.services)


def _starts(view: View, service: Service) -> bool:
    """Whether a command is ending the service's stop. The page stays until a task is ready."""
    if is_updating(service):  # the requests are held
        return False
    name, app = service.spec.name, app_of(service.spec.labels)
    rollout = view.keyed(AppRollout, app)
    if rollout is not None and rollout.is_running and name in rollout.stopped:
        return True
    return name in started_services(record_of(view, app))


def _serves_503(middleware: Options, stopped: set[str]) -> bool:
    """Whether it replaces a 503 with a page of a backend that is not stopped too."""
    errors = middleware.get("errors")
    if errors is None or errors["service"] in stopped:
        return False
    ranges = filter(None, map(_STATUS_RANGE.fullmatch, errors.get("status", ())))
    return any(int(ends[1]) <= _UNAVAILABLE <= int(ends[2] or ends[1]) for ends in ranges)
