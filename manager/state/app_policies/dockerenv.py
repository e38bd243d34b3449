"""Reads and writes whether a service's containers get `/.dockerenv` by default. Pure.

The default is stored when a service is created.

COMPAT(stored 0.5): Services from before 0.6 have none.
"""

from manager.state.view import View
from shoal.model.apps.lifecycle import RUN_OF_LABEL
from shoal.model.apps.versions import app_of
from shoal.model.canary.records import CANDIDATE_OF_LABEL
from shoal.model.objects import Service
from shoal.model.services.dockerenv import AppDockerenv, Default, ServiceDockerenv


def default_of(view: View, service: Service | None) -> Default:
    """Return a service's default. A one-off task or a canary has that of its origin."""
    if service is not None:
        labels = service.spec.labels
        if origin := labels.get(RUN_OF_LABEL) or labels.get(CANDIDATE_OF_LABEL):
            service = view.service_named(origin)
    if service is None:
        return Default.WITHOUT
    if (own := view.keyed(ServiceDockerenv, service.id)) is not None:
        return own.default
    app = app_of(service.spec.labels)
    record = view.keyed(AppDockerenv, app) if app else None
    return (
        record.services.get(service.spec.name, Default.WITHOUT) if record else Default.WITHOUT
    )
