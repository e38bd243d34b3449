"""Prepares a `DomainChange` for the rollout of settings."""

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from manager.apps.compose.app_spec import AppSpec
from manager.apps.files.edits import converted
from manager.apps.history.source_history import app_files
from manager.apps.history.versions import current_specs
from manager.apps.intents.domains import new_domains, parse_domains, record_changes, web_service
from manager.apps.intents.kinds import ChangeDomains
from manager.cluster_objects.operations import ClusterOperations
from manager.state.view import View
from shoal.common.clock import Clock
from shoal.common.compose.without_folder import KeptReader
from shoal.common.engine_http.callers import caller_is_limited
from shoal.model.api.apps.domains import DomainChange
from shoal.model.apps.domains import AddedDomain
from shoal.model.apps.files.compose_files import WrittenProject
from shoal.model.apps.names import service_key
from shoal.model.apps.versions import short_name
from shoal.model.changes import Change
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.spec.service import ServiceSpec


class DomainEdit(NamedTuple):
    """The intent, and the service of added domains."""

    intent: ChangeDomains
    service: str


async def domain_change(
    operations: ClusterOperations, clock: Clock, app: str, request: DomainChange
) -> DomainEdit:
    """Check the request, and choose the service and the port of added domains."""
    routes = parse_domains(request.add)
    for route in routes:  # only new ones: a stored one must still parse, to be removed
        if {"", ".", ".."} & set(route.path.split("/")[1:]):
            raise InvalidArgument(
                f"no request can match {route.name}: write its path without //, /./ and /../",
                field="Add",
            )
    removed = frozenset(route.name for route in parse_domains(request.remove))
    if not routes and not removed:
        raise InvalidArgument("name a domain to add or to remove", field="Add")
    if both := removed & {route.name for route in routes}:
        raise InvalidArgument(f"{min(both)} is both added and removed", field="Remove")
    await operations.barrier.wait()
    added: list[AddedDomain] = []
    if routes:
        if not (specs := list(current_specs(operations.memory, app).values())):
            raise NotFound(
                f"app {app} is not deployed: run `shoal deploy --domain {routes[0].text}`"
            )
        spec = web_service(specs, request.service)
        kept = app_files(operations.memory, operations.sealer, app)
        added = new_domains(spec, routes, await asyncio.to_thread(_ports, kept, specs, spec))
        added = [replace(domain, by_admin=not caller_is_limited()) for domain in added]

    def change(view: View) -> Sequence[Change]:
        return record_changes(view, app, current_specs(view, app), added, removed, clock.now())

    intent = ChangeDomains(
        app=AppSpec(name=app, services={}),
        change=change,
        removed=removed,
        ingress_email=request.email if added else None,
        ingress_login=operations.ingress.needed_login(request.credentials),
    )
    return DomainEdit(intent, added[0].service if added else "")


def _ports(
    kept: WrittenProject | None, specs: Sequence[ServiceSpec], spec: ServiceSpec
) -> frozenset[int]:
    """Return the ports that the Compose files offer for a domain; specs have no `expose`."""
    if kept is None:
        return frozenset()
    try:
        services = converted(KeptReader(kept).document(), kept.stand_ins, specs).app.services
    except InvalidArgument:  # the ingress then uses the published or the image's port
        return frozenset()
    found = (
        service for key, service in services.items() if service_key(key) == short_name(spec)
    )
    return next((service.domain_ports or frozenset() for service in found), frozenset())
