"""Answers "would ending this task cut off a command of `shoal run`?". Pure.

Shoal cannot tell what such a command does. So in an app with data, each may be a migration.
"""

from collections.abc import Iterable, Iterator

from manager.state.app_policies.dependencies import all_dependencies, stored_dependencies
from manager.state.app_policies.service_calls import used_services
from manager.state.app_policies.service_data import has_data
from manager.state.serving import is_up
from manager.state.view import View
from shoal.model.apps.lifecycle import OneOff
from shoal.model.apps.versions import app_of
from shoal.model.ids import ServiceID
from shoal.model.objects import Service, Task


def runs_cut_off_by(view: View, tasks: Iterable[Task]) -> Iterator[tuple[Task, Task]]:
    """Yield each of the tasks with the running one-off tasks that it is, or serves data to."""
    up = [task for task in tasks if task.wanted and is_up(task)]
    apps = {app_of(task.service_spec.labels) for task in up}
    for record in view.all_keyed(OneOff) if up else ():
        origin = view.service(record.origin)
        if origin is None or app_of(origin.spec.labels) not in apps:
            continue
        own = view.tasks_of_service(ServiceID(record.id.partition("/")[2]))
        runs = [run for run in own if run.wanted and is_up(run)]
        if runs and (databases := _databases(view, origin)):
            yield from (
                (task, run)
                for run in runs
                for task in up
                if run.id == task.id or task.service_id in databases
            )


def _databases(view: View, origin: Service) -> list[ServiceID]:
    """Return the services whose data a run of `origin` may change.

    A setting may hide its database, as a secret does. So only `depends_on` narrows the choice.
    """
    app, name = app_of(origin.spec.labels), origin.spec.name
    stores = {s.spec.name: s.id for s in view.services_of_app(app) if has_data(view, s)}
    if stores.keys().isdisjoint(all_dependencies(stored_dependencies(view, app), name)):
        return list(stores.values())
    return [stores[other] for other in used_services(view, app)[name] if other in stores]
