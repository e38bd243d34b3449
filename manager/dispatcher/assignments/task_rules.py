"""Tells agents which of `manager.state.app_policies` apply to each of their tasks. Pure."""

from collections.abc import Iterable, Sequence
from functools import cache, partial

from msgspec.structs import replace

from manager.state.app_policies.app_facts import AppFacts, facts_of_app
from manager.state.app_policies.first_starts import (
    may_start_slowly,
    needs_signs,
    started_service,
)
from manager.state.app_policies.kept_files import (
    file_source,
    handover_to,
    has_files,
    leaves_files,
    slot_name,
    slots_with_files,
    stored_paths,
)
from manager.state.app_policies.local_restarts import local_restarts
from manager.state.app_policies.service_data import has_data
from manager.state.app_policies.unhealthy_tasks import is_spared
from manager.state.view import View
from shoal.model.apps.first_starts import FirstStarts
from shoal.model.apps.members.unhealthy_members import UnhealthyMember
from shoal.model.apps.one_shot import ServiceUptime
from shoal.model.apps.records import AppOrigin
from shoal.model.apps.spec_journal import SpecJournal
from shoal.model.apps.versions import AppVersion, app_of
from shoal.model.assignment import AssignedTask, Assignments, FileSource, WatchedStart
from shoal.model.changes import Event
from shoal.model.defaults import restart_rule
from shoal.model.ids import NodeID, ServiceID, TaskID
from shoal.model.objects import Service, Task
from shoal.model.states import TaskState
from shoal.model.volumes.locations import AnonymousVolumes


class TaskRules:
    """Caches the facts of each app, because finding them scans all its settings."""

    def __init__(self) -> None:
        self._apps: dict[str, AppFacts] = {}

    def note(self, events: Iterable[Event], view: View) -> list[NodeID]:
        """Return the nodes for whose tasks the events may have changed a rule."""
        apps = {
            app for event in events for app in _affected_apps(event, view) if app in self._apps
        }
        for app in apps:
            del self._apps[app]
        services = (service for app in apps for service in view.services_of_app(app))
        tasks = (task for service in services for task in view.tasks_of_service(service.id))
        return sorted({task.node_id for task in tasks if task.node_id and not task.ended})

    def added_to(self, view: View, assignments: Assignments) -> Assignments:
        tasks = [task for key in assignments.tasks if (task := view.task(key)) is not None]
        sources = _file_sources(view, tasks)
        changed = {}
        for task in tasks:
            assigned = assignments.tasks[task.id]
            ruled = self._with_rules(view, task, assigned)
            if task.id in sources:
                ruled = replace(ruled, files_from=sources[task.id])
            if ruled is not assigned:
                changed[task.id] = ruled
        if not changed:
            return assignments
        return replace(assignments, tasks={**assignments.tasks, **changed})

    def _with_rules(self, view: View, task: Task, assigned: AssignedTask) -> AssignedTask:
        if task.ended:
            return assigned
        app = self._facts(view, app_of(task.service_spec.labels))
        rules = {
            "is_moving": leaves_files(view, task),
            "is_spared": is_spared(view, task, app),
            "local_restarts": local_restarts(view, task, app),
            "may_start_slowly": may_start_slowly(view, task, app),
            "migration_watch": _migration_watch(view, task),
            "stops_before": app.stop_order.get(task.service_spec.name, ()),
        }
        return replace(assigned, **rules) if any(rules.values()) else assigned

    def _facts(self, view: View, app: str) -> AppFacts:
        if app not in self._apps:
            if not app or not view.services_of_app(app):  # no event would evict a removed app
                return AppFacts()
            self._apps[app] = facts_of_app(view, app)
        return self._apps[app]


def _migration_watch(view: View, task: Task) -> WatchedStart | None:
    if task.status.state >= TaskState.RUNNING or not needs_signs(view, task):
        return None
    spec, addresses = task.service_spec, set[str]()
    for service in view.services_of_app(app_of(spec.labels)):
        if service.spec.name != started_service(spec) and has_data(view, service):
            addresses.update(ip.addr for ip in service.endpoint.virtual_ips)
            tasks = (other for other in view.tasks_of_service(service.id) if not other.ended)
            addresses.update(a for t in tasks for net in t.networks for a in net.addresses)
    return WatchedStart(servers=tuple(sorted(one.partition("/")[0] for one in addresses)))


def _file_sources(view: View, tasks: Sequence[Task]) -> dict[TaskID, FileSource]:
    """Return what the tasks of one node that have not started get from others on it."""
    starting = [task for task in tasks if task.status.state < TaskState.RUNNING]
    if not starting:
        return {}
    with_data = {(task.service_id, task.slot) for task in tasks if stored_paths(task)}
    with_files = {(task.service_id, task.slot) for task in tasks if has_files(task)}
    slots_of = cache(partial(slots_with_files, view))
    sources = {}
    for task in starting:
        key = task.service_id, task.slot
        source: Task | None = None
        if key in with_files:
            source = file_source(view, task, slots_of(task.service_id).get(slot_name(task), ()))
        data = handover_to(view, task) if source is None and key in with_data else None
        source = data.source if data is not None else source
        if source is not None and source.node_id == task.node_id:
            volumes = tuple(mount.source for mount in data.volumes) if data else ()
            sources[task.id] = FileSource(task=source.id, volumes=volumes)
    return sources


def _lacks_clients(record: object) -> bool:
    return isinstance(record, ServiceUptime) and (record.is_silent or record.is_unused)


def _affected_apps(event: Event, view: View) -> Iterable[str]:
    before, after = event.before, event.after
    match event.object:
        case Service():
            specs = [found.spec for found in (before, after) if isinstance(found, Service)]
            is_same = len(specs) == 2 and specs[0] == specs[1]
            return () if is_same else [app_of(spec.labels) for spec in specs]
        case AppOrigin() if before is None or after is None:
            return (event.object.id.split("/")[1],)
        case AnonymousVolumes() if before is None or after is None:
            service = view.service(ServiceID(event.object.id.partition("/")[2]))
            return (app_of(service.spec.labels),) if service is not None else ()
        case ServiceUptime() as uptime if _lacks_clients(before) != _lacks_clients(after):
            service = view.service(ServiceID(uptime.id.partition("/")[2]))
            return (app_of(service.spec.labels),) if service is not None else ()
        case AppVersion() | SpecJournal() | FirstStarts():
            return (event.object.id.split("/")[1],)
        case Task() as task if task.ended and restart_rule(task.service_spec).max_attempts:
            return (app_of(task.service_spec.labels),)  # it counts as an attempt, or no longer
        case UnhealthyMember() as record:
            return (record.app,)
        case _:
            return ()
