"""Shows an app with the specs that its rollout writes once the data is replaced. Pure."""

from msgspec.structs import replace

from manager.apps.rollout.logins import open_logins
from manager.cluster_objects.credentials import seal_registry_auth
from manager.store.draft import Draft
from manager.store.encryption import Sealer
from manager.store.tables import Tables
from shoal.model.apps.versions import AppVersion
from shoal.model.changes import Create, Delete, Update
from shoal.model.errors import NotFound
from shoal.model.ids import ServiceID
from shoal.model.objects import Service
from shoal.model.rollouts import AppRollout


def coming_view(view: Tables, sealer: Sealer, app: str) -> Tables:
    """Return the cluster in which to look for the service that loads a dump."""
    rollout, draft = view.keyed(AppRollout, app), Draft(view)
    version = view.keyed(AppVersion, f"{app}/{rollout.app_version}") if rollout else None
    if rollout is None or version is None:
        raise NotFound(f"app {app} was removed")
    logins = open_logins(sealer, rollout).new
    draft.apply(
        [Delete(s) for s in view.services_of_app(app) if s.spec.name not in version.services]
    )
    for name, spec in version.services.items():
        present = view.service_named(name)
        service = replace(present or Service(id=ServiceID(name), spec=spec), spec=spec)
        if auth := seal_registry_auth(sealer, service.id, logins.get(name, ""), spec):
            service = replace(service, registry_auth=auth)
        draft.apply([Update(service) if present else Create(service)])
    return draft
