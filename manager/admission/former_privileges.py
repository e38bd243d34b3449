"""Finds when a service was last privileged: its requests until then stay with admins. Pure."""

from collections.abc import Iterator, Sequence
from datetime import datetime
from itertools import pairwise

from manager.access.ownership import owner_of
from manager.admission.bound_files import KnownPrivileges
from manager.state.keyed_changes import edit
from manager.state.sidecars import linked_services
from manager.state.view import View
from shoal.model.access.records import FormerPrivileges
from shoal.model.apps.versions import AppVersion
from shoal.model.changes import Change, Delete
from shoal.model.objects import Service


def unprivileged_since(
    view: View, service: Service, privileges: KnownPrivileges, now: datetime
) -> datetime:
    """Return since when a service has had its name, and no privileges; `now` if it has some."""
    record = view.keyed(FormerPrivileges, service.id)
    recorded = record.until if record else service.created_at
    return max((recorded, *_privileged_times(view, service, privileges, now)))


def recording(
    before: View,
    after: View,
    changes: Sequence[Change],
    privileges: KnownPrivileges,
    now: datetime,
) -> Iterator[Change]:
    """Yield the writes that keep those times when old tasks and versions are deleted."""
    touched: dict[str, Service] = {}
    for change in changes:
        if isinstance(change.object, Service) and (old := before.service(change.object.id)):
            own = () if isinstance(change, Delete) else (old,)
            touched |= {
                service.id: service for service in (*own, *linked_services(before, old.spec))
            }
    for old in touched.values():
        if (new := after.service(old.id)) is None or privileges(after, new.spec):
            continue
        if (until := unprivileged_since(before, old, privileges, now)) > old.created_at:
            yield from edit(before, FormerPrivileges, old.id, now, until=until)


def _privileged_times(
    view: View, service: Service, privileges: KnownPrivileges, now: datetime
) -> Iterator[datetime]:
    """Yield when each privileged spec ended. An automatic rollback leaves no other trace."""
    if privileges(view, service.spec):
        yield now
    for task in view.tasks_of_service(service.id):
        if task.spec_version != service.spec_version and privileges(view, task.service_spec):
            yield task.status.timestamp if task.ended else now
    if service.previous_spec and privileges(view, service.previous_spec):
        update = service.update_status
        yield (update.completed_at or update.started_at) if update else service.updated_at
    app = owner_of(service)
    versions = sorted(view.all_keyed(AppVersion, app) if app else (), key=lambda v: v.number)
    for version, following in pairwise(versions):
        if (spec := version.services.get(service.spec.name)) and privileges(view, spec):
            yield following.created_at
