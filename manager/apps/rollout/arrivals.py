"""Gives a new service its records; a restored one also those of its `AppArrival`. Pure."""

from collections.abc import Iterator
from datetime import datetime

from msgspec.structs import replace

from manager.state.keyed_changes import insert
from manager.state.view import View
from shoal.model.access.records import DeployerSidecar, PrivateRouteNames
from shoal.model.apps.lifecycle import ServiceStop
from shoal.model.apps.one_shot import ServiceUptime
from shoal.model.apps.versions import app_of
from shoal.model.backups.app_definitions import AppArrival, ArrivingServers, RestoredService
from shoal.model.changes import Change, Delete, Update
from shoal.model.objects import Service
from shoal.model.volumes.locations import AnonymousVolumes


def arriving(
    view: View, service: Service, now: datetime, *, may_stop: bool, by_admin: bool
) -> Iterator[Change]:
    """Yield the changes to write with the new service, so that no task comes before them."""
    yield from _with_uptime(view, service, now)
    name, record = service.spec.name, view.keyed(AppArrival, app_of(service.spec.labels))
    if record is None or (arrival := record.services.get(name)) is None:
        return
    if arrival.is_stopped and may_stop:
        key = ServiceStop.id_for(service.id)
        yield insert(ServiceStop(id=key, updated_at=now, spec_version=service.spec_version))
    if (paths := arrival.anonymous) is not None:
        yield insert(
            AnonymousVolumes(
                id=AnonymousVolumes.id_for(service.id),
                node_id=paths.node_id,
                hostname=paths.hostname,
                names=paths.names,
            )
        )
    # What a deployer wrote stays marked. A deployer's own write adds these records itself.
    if by_admin and arrival.private_names:
        key = PrivateRouteNames.id_for(service.id)
        yield insert(PrivateRouteNames(id=key, names=arrival.private_names))
    if by_admin and arrival.is_deployers_sidecar:
        yield insert(DeployerSidecar(id=DeployerSidecar.id_for(service.id), created_at=now))
    if by_admin and (original := arrival.original_app):
        key = RestoredService.id_for(service.id)
        yield insert(RestoredService(id=key, created_at=now, original_app=original))
    rest = {other: found for other, found in record.services.items() if other != name}
    yield Update(replace(record, services=rest)) if rest else Delete(record)


def _with_uptime(view: View, service: Service, now: datetime) -> Iterator[Change]:
    name, servers = service.spec.name, view.keyed(ArrivingServers, app_of(service.spec.labels))
    is_server = servers is not None and name in servers.names
    key = ServiceUptime.id_for(service.id)
    yield insert(ServiceUptime(id=key, created_at=now, is_server=is_server))
    if servers is not None and is_server:
        rest = tuple(other for other in servers.names if other != name)
        yield Update(replace(servers, names=rest)) if rest else Delete(servers)
