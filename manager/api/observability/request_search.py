"""`GET /shoal/v1/requests`: a log search in the requests that the ingress nodes recorded."""

from typing import override

from aiohttp import web
from msgspec.structs import replace

from manager.admission.former_privileges import unprivileged_since
from manager.api.backend import Backend
from manager.api.observability.host_query import HostQuery
from manager.api.observability.log_search import ClusterSearch, search_of
from manager.api.observability.selection import selected_node, selected_services
from manager.ingress.traefik_service import proxy_service
from manager.state.view import View
from shoal.common.aio.concurrent import first_error
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_is_limited
from shoal.common.engine_http.timestamps import format_nanoseconds, to_nanoseconds
from shoal.model.api.routes.shoal_routes import HOST_REQUEST_SEARCH
from shoal.model.errors import PermissionDenied
from shoal.model.ingress.recording import is_exported, recording_of
from shoal.model.ingress.routes import routes_of
from shoal.model.logs.requests import parse_request
from shoal.model.logs.search import NO_SERVICE, LogPage


async def serve_requests(backend: Backend, call: Call) -> web.StreamResponse:
    view = backend.operations.memory
    services, withheld = _readable(backend, selected_services(view, call))
    search = replace(
        search_of(backend, call, task=""),
        services=services,
        prefixes=(),
        owners=None,
        since=_readable_since(backend, services),
        ended=False,
        skips_archive=False,  # every node is asked, whichever tasks it has
    )
    hosts = HostQuery(backend, HOST_REQUEST_SEARCH.path())
    with first_error():
        return await _RequestSearch(backend, hosts, search, selected_node(view, call)).serve(
            call, _notices(view) + withheld
        )


def _readable(
    backend: Backend, selected: frozenset[str]
) -> tuple[frozenset[str], tuple[str, ...]]:
    """Keep the services that the caller may deploy, and name the others that have routes.

    An empty selection means all services.
    """
    if not caller_is_limited() or selected == NO_SERVICE:
        return selected, ()
    view, checks = backend.operations.memory, backend.operations.checks
    specs = {service.spec.name: service.spec for service in view.services()}
    readable, refused = set[str](), list[str]()
    for name in sorted(selected or specs):
        spec = specs.get(name)
        if spec is not None and not checks.known_privileges(view, spec):
            readable.add(name)
        elif spec is None or len(selected) == 1 or routes_of(spec).routers:
            refused.append(name)
    reason = (
        f"admins may read the requests of {', '.join(refused)}: deployers see those of"
        " existing services without access to a host"
    )
    if refused and not readable:
        raise PermissionDenied(f"only {reason}")
    return frozenset(readable) or NO_SERVICE, (f"Only {reason}",) if refused else ()


def _readable_since(backend: Backend, names: frozenset[str]) -> dict[str, str]:
    """Hide the requests of earlier services with these names, and of privileged versions."""
    view, now = backend.operations.memory, backend.clock.now()
    services = filter(None, map(view.service_named, names if caller_is_limited() else ()))
    privileges = backend.operations.checks.known_privileges
    return {
        service.spec.name: format_nanoseconds(
            to_nanoseconds(unprivileged_since(view, service, privileges, now))
        )
        for service in services
    }


def _notices(view: View) -> tuple[str, ...]:
    """Say why there are no new requests, so that an empty list is not taken for good news."""
    service = proxy_service(view)
    container = service.spec.task_template.container_spec if service else None
    if container is None:
        return ("Requests are not recorded: the ingress is off",)
    if is_exported(container.args):
        return ("Requests are not recorded: the ingress's accesslog.otlp flags export them",)
    if recording_of(container.args) == "none":
        command = "shoal ingress on --record-requests slow"
        return (f"Requests are not recorded: an admin can turn that on with `{command}`",)
    return ()


class _RequestSearch(ClusterSearch):
    """Adds the fields of its request to each line."""

    @override
    def _visible(self, page: LogPage) -> LogPage:
        # COMPAT(peer 0.8): Its nodes ignore `since`.
        lines = (line for line in super()._visible(page).lines if not self._search.hides(line))
        return replace(
            page, lines=tuple(replace(line, request=parse_request(line.text)) for line in lines)
        )
