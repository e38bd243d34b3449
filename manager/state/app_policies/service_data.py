"""Tells whether a service has data that outlives its tasks, or awaits a restore. Pure."""

from collections.abc import Iterable

from manager.state.serving import is_down
from manager.state.view import View, adopted_volumes
from shoal.model.apps.versions import app_of
from shoal.model.backups.restore_checks import RestoreCheck
from shoal.model.objects import Service
from shoal.model.shoal_labels import abandoned_hosts
from shoal.model.states import Availability
from shoal.model.volumes.data_mounts import data_mounts
from shoal.model.volumes.local_volumes import may_be_same, volume_mounts
from shoal.model.volumes.locations import NodeVolumes, VolumeClaim


def has_data(view: View, service: Service) -> bool:
    """Whether the service writes to a volume or host path that its next task gets too."""
    return bool(data_mounts(service.spec)) or adopted_volumes(view, service) is not None


def app_has_data(view: View, app: str) -> bool:
    return any(has_data(view, service) for service in view.services_of_app(app))


def ran_before_restore(view: View, service: Service) -> bool:
    """Whether the service ran before a restore that has not succeeded, so it must run again."""
    check = view.keyed(RestoreCheck, app_of(service.spec.labels))
    return check is not None and service.spec.name in check.servers


def data_names(view: View, services: Iterable[Service]) -> set[str]:
    """Return the volumes and host paths in which these services have data."""
    names: set[str] = set()
    for service in services:
        names.update(storage.source for storage in data_mounts(service.spec).values())
        if (adopted := adopted_volumes(view, service)) is not None:
            names.update(adopted.names.values())
    return names


def is_data_gone(view: View, claim: VolumeClaim) -> bool:
    """Whether the claim's node reports no such volume, or the service gives it up there."""
    if (known := view.keyed(NodeVolumes, claim.node_id)) and known.report.lacks(claim.volume):
        return True
    service, node = view.service_named(claim.service), view.node(claim.node_id)
    abandoned = abandoned_hosts(service.spec.labels) if service is not None else ()
    if claim.node_id.lower() not in abandoned and claim.hostname.lower() not in abandoned:
        return False
    return node is None or is_down(node) or node.spec.availability == Availability.DRAIN


def mounts_volume(view: View, service: Service, volume: str) -> bool:
    adopted = adopted_volumes(view, service)
    return (adopted is not None and volume in adopted.names.values()) or any(
        may_be_same(volume, mount.source) for mount in volume_mounts(service.spec)
    )
