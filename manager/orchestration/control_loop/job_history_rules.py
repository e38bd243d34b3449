"""Wake rules for the histories of the jobs of apps."""

from collections.abc import Iterable

from manager.orchestration.control_loop.service_rules import node_changed
from manager.orchestration.control_loop.wake_rules import on_change_of
from manager.state.view import View
from shoal.model.apps.job_history import JobHistory
from shoal.model.apps.lifecycle import OneOff, ServiceStop, is_temporary
from shoal.model.apps.versions import app_of, short_name
from shoal.model.backups.take_over import PendingTakeOver
from shoal.model.changes import Event
from shoal.model.defaults import is_job
from shoal.model.ids import ServiceID
from shoal.model.objects import Node, Service, Task
from shoal.model.spec.service import ServiceSpec


def all_jobs(view: View) -> Iterable[str]:
    recorded = map(_key, view.all_keyed(JobHistory))
    specs = (
        service.spec for service in view.services() if not is_temporary(service.spec.labels)
    )
    jobs = (key for spec in specs for key in _keys(view, spec))
    origins = filter(None, (view.service(run.origin) for run in view.all_keyed(OneOff)))
    return dict.fromkeys((*recorded, *jobs, *(_key_of(origin.spec) for origin in origins)))


@on_change_of(Service, Task, Node, ServiceStop, OneOff, PendingTakeOver, JobHistory)
def job(event: Event, view: View) -> Iterable[str]:
    """Wake a job for any change of it or its tasks, and all jobs for one of a node."""
    match event.object:
        case Service(spec=spec) | Task(service_spec=spec):
            return _keys(view, spec)
        case ServiceStop(id=identity) | OneOff(id=identity):
            service = view.service(ServiceID(identity.partition("/")[2]))
            return _keys(view, service.spec) if service is not None else ()
        case JobHistory() as record:
            return (_key(record),)
        case Node() if not node_changed(event):
            return ()
        case _:
            return all_jobs(view)


def _keys(view: View, spec: ServiceSpec) -> list[str]:
    """A one-off task wakes all histories of its app, because its own service may be gone."""
    if not is_job(spec) or not (app := app_of(spec.labels)):
        return []
    if is_temporary(spec.labels):
        return [key for key in all_jobs(view) if key.partition("/")[0] == app]
    return [_key_of(spec)]


def _key_of(spec: ServiceSpec) -> str:
    return f"{app_of(spec.labels)}/{short_name(spec)}"


def _key(record: JobHistory) -> str:
    return f"{record.id.split('/')[1]}/{record.job}"
