"""Tells agents which tasks they must not stop for being unhealthy. Pure.

Those are the members of clusters, except one that the leader has decided to replace.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from manager.member_groups import groups_of_app
from manager.orchestration.orchestrator.unhealthy_members import record_of
from manager.serving import is_deployed_app
from manager.view import View
from shoal.model.apps.records import AppOrigin
from shoal.model.apps.unhealthy_members import UnhealthyMember
from shoal.model.apps.versions import AppVersion, app_of
from shoal.model.assignment import Assignments
from shoal.model.changes import Event
from shoal.model.ids import NodeID
from shoal.model.objects import Service, Task


class SparedMembers:
    """Caches each app's members, because finding them scans all its settings."""

    def __init__(self) -> None:
        self._members: dict[str, frozenset[str]] = {}

    def note(self, events: Iterable[Event], view: View) -> list[NodeID]:
        """Return the nodes whose spared tasks the events may have changed."""
        apps = {
            app for event in events for app in _affected_apps(event) if app in self._members
        }
        for app in apps:
            del self._members[app]
        services = (service for app in apps for service in view.services_of_app(app))
        tasks = (task for service in services for task in view.tasks_of_service(service.id))
        return sorted({task.node_id for task in tasks if task.node_id and not task.ended})

    def added_to(self, view: View, assignments: Assignments) -> Assignments:
        spared = {
            key: replace(assigned, is_spared=True)
            for key, assigned in assignments.tasks.items()
            if (task := view.task(key)) is not None and self._is_spared(view, task)
        }
        if not spared:
            return assignments
        return replace(assignments, tasks={**assignments.tasks, **spared})

    def _is_spared(self, view: View, task: Task) -> bool:
        if task.ended or not (app := app_of(task.service_spec.labels)):
            return False
        if app not in self._members:
            if not view.services_of_app(app):  # it was removed, so no event would evict it
                return False
            groups = groups_of_app(view, app) if is_deployed_app(view, app) else ()
            self._members[app] = frozenset(name for group in groups for name in group.services)
        if task.service_spec.name not in self._members[app]:
            return False
        record = record_of(view, task)
        return record is None or not record.is_replaced


def _affected_apps(event: Event) -> Iterable[str]:
    before, after = event.before, event.after
    match event.object:
        case Service():
            specs = [found.spec for found in (before, after) if isinstance(found, Service)]
            is_same = len(specs) == 2 and specs[0] == specs[1]
            return () if is_same else [app_of(spec.labels) for spec in specs]
        case AppVersion() | AppOrigin() if before is None or after is None:
            return (event.object.id.split("/")[1],)
        case UnhealthyMember() as record:
            return (record.app,)
        case _:
            return ()
