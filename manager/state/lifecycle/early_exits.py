"""Decides which exits of a new service only mean that a dependency is not up yet. Pure.

Under Compose, a program may exit until its database listens, and its restart policy does the
waiting. An update gets no such time: its dependencies were up before.
"""

from collections.abc import Sequence
from datetime import timedelta

from manager.state.lifecycle.dependencies import all_dependencies, stored_dependencies
from manager.state.lifecycle.first_starts import is_starting_slowly
from manager.state.serving import is_deployed_app
from manager.state.start_failures import start_error
from manager.state.view import View
from shoal.model.apps.versions import app_of
from shoal.model.objects import Service, Task

DEPENDENCY_START = timedelta(minutes=2)
"""How long after its start a dependency may refuse connections."""


def counted_exits(view: View, service: Service, exited: Sequence[Task]) -> list[Task]:
    """Return the exited tasks that count against the service's spec.

    Only the dependencies' tasks that are as old as the service excuse an exit. Otherwise a
    dependency that keeps crashing would do so for ever.
    """
    names = _dependencies_of_new(view, service) if exited else ()
    awaited = [
        task
        for dependency in filter(None, map(view.service_named, names))
        for task in view.tasks_of_service(dependency.id)
        if task.created_at <= service.created_at
    ]
    if not awaited:
        return list(exited)
    is_importing = any(is_starting_slowly(view, task) for task in awaited)
    started_at = max(task.created_at if task.ended else task.reported_at for task in awaited)
    return [
        task
        for task in exited
        if start_error(task)
        or not (is_importing or task.reported_at <= started_at + DEPENDENCY_START)
    ]


def awaited_imports(view: View, service: Service) -> list[Task]:
    """Return the tasks of a new service's dependencies that are starting slowly."""
    others = filter(None, map(view.service_named, _dependencies_of_new(view, service)))
    tasks = (task for other in others for task in view.tasks_of_service(other.id))
    return [task for task in tasks if is_starting_slowly(view, task)]


def _dependencies_of_new(view: View, service: Service) -> list[str]:
    """Return the direct and indirect dependencies; none if the service was ever updated."""
    app = app_of(service.spec.labels)
    is_new = service.previous_spec is None and service.update_status is None
    if not is_new or not is_deployed_app(view, app):
        return []
    return all_dependencies(stored_dependencies(view, app), service.spec.name)
