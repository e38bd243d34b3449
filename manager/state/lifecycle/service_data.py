"""Tells whether a service has data that outlives its tasks, or awaits a restore. Pure."""

from collections.abc import Iterable

from manager.state.view import View, adopted_volumes
from shoal.model.apps.versions import app_of
from shoal.model.backups.restore_checks import RestoreCheck
from shoal.model.objects import Service
from shoal.model.volumes.data_mounts import data_mounts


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
