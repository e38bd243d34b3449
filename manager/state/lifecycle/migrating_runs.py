"""Answers "would ending this task cut off a command of `shoal run`?". Pure.

Shoal cannot tell what such a command does. So in an app with data, each may be a migration.
"""

from collections.abc import Iterator

from manager.state.lifecycle.dependencies import all_dependencies, stored_dependencies
from manager.state.lifecycle.service_data import app_has_data, has_data
from manager.state.serving import is_up
from manager.state.view import View
from shoal.model.apps.lifecycle import OneOff
from shoal.model.apps.versions import app_of
from shoal.model.ids import ServiceID
from shoal.model.objects import Service, Task


def runs_cut_off_by(view: View, task: Task) -> Iterator[Task]:
    """Yield the running one-off tasks that this task is, or whose data it serves."""
    app = app_of(task.service_spec.labels)
    for record in view.all_keyed(OneOff) if task.wanted and is_up(task) else ():
        origin = view.service(record.origin)
        if origin is None or app_of(origin.spec.labels) != app or not app_has_data(view, app):
            continue
        for run in view.tasks_of_service(ServiceID(record.id.partition("/")[2])):
            is_needed = run.id == task.id or task.service_id in _databases(view, origin)
            if is_needed and run.wanted and is_up(run):
                yield run


def _databases(view: View, origin: Service) -> list[ServiceID]:
    """Unless `depends_on` names one, any other service with data may be its database."""
    app = app_of(origin.spec.labels)
    others = [s for s in view.services_of_app(app) if s.id != origin.id and has_data(view, s)]
    needed = all_dependencies(stored_dependencies(view, app), origin.spec.name)
    return [service.id for service in [s for s in others if s.spec.name in needed] or others]
