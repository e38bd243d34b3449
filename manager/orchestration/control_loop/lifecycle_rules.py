"""Wake rules for stopped services, one-off tasks, uptimes, canaries and first starts.

Whoever writes a stop record or a new number of replicas also writes its service, which wakes
the other deciders.
"""

from collections.abc import Iterable

from manager.orchestration.control_loop.service_rules import tasks_or_their_node
from manager.orchestration.control_loop.wake_rules import on_change_of
from manager.state.app_policies.dependencies import is_awaited_job
from manager.state.app_policies.service_data import is_data_gone
from manager.state.killed_tasks import killed_at_work
from manager.state.view import View
from shoal.model.access.records import AppUser, OidcProvider, User
from shoal.model.apps.first_starts import FirstStarts, Migrations
from shoal.model.apps.lifecycle import OneOff, ServiceStop
from shoal.model.apps.one_shot import ServiceUptime
from shoal.model.apps.versions import app_of
from shoal.model.autoscaling.records import ServiceScale
from shoal.model.backups.volume_backups import AppRestore
from shoal.model.canary.records import Canary
from shoal.model.changes import Event
from shoal.model.nodes.restarts import NodeRestart
from shoal.model.objects import KeyedObject, Node, Service, Task
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.rollouts import AppRollout
from shoal.model.volumes.locations import NodeVolumes, VolumeClaim


def stopped_services(view: View) -> Iterable[str]:
    return [_service_id(record) for record in view.all_keyed(ServiceStop)]


def runs(view: View) -> Iterable[str]:
    return [_service_id(record) for record in view.all_keyed(OneOff)]


@on_change_of(ServiceStop, Service, Task)
def stopped_service(event: Event, view: View) -> Iterable[str]:
    """Wake a service that has a stop record, when it or one of its tasks changes."""
    key = _service_id(event.object)
    return (key,) if view.keyed(ServiceStop, key) is not None else ()


def scaled_services(view: View) -> Iterable[str]:
    return [_service_id(record) for record in view.all_keyed(ServiceScale)]


@on_change_of(ServiceScale, Service)
def scaled_service(event: Event, view: View) -> Iterable[str]:
    """Wake a service that has a stored number of replicas, when either changes."""
    key = _service_id(event.object)
    return (key,) if view.keyed(ServiceScale, key) is not None else ()


@on_change_of(OneOff, Service, Task, Node, User, AppUser, OidcProvider)
def run(event: Event, view: View) -> Iterable[str]:
    """Wake all runs: there are few, and each depends on a node, a user or a sidecar's owner."""
    del event
    return runs(view)


def killed_tasks(view: View) -> Iterable[str]:
    tasks = (task for service in view.services() for task in view.tasks_of_service(service.id))
    return [task.id for task in tasks if killed_at_work(task)]


@on_change_of(Task)
def killed_task(event: Event, view: View) -> Iterable[str]:
    del view
    task = event.after
    return (task.id,) if isinstance(task, Task) and killed_at_work(task) else ()


@on_change_of(ServiceUptime)
def _uptime_record(event: Event, view: View) -> Iterable[str]:
    del view
    return (_service_id(event.object),)


uptime = tasks_or_their_node | _uptime_record


def canaries(view: View) -> Iterable[str]:
    return [record.service_id for record in view.all_keyed(Canary)]


@on_change_of(Canary, AppRollout, Service)
def canary(event: Event, view: View) -> Iterable[str]:
    """Wake the canaries of the app in which something has changed."""
    match event.before or event.object:
        case Canary(app=app) | AppRollout(app=app):
            pass
        case Service(spec=spec):
            app = app_of(spec.labels)
        case _:
            return ()
    return [record.service_id for record in view.all_keyed(Canary) if record.app == app]


_OF_STARTS: tuple[type[KeyedObject], ...] = (FirstStarts, Migrations, AppRestore)


def starting_apps(view: View) -> Iterable[str]:
    apps = {app for kind in _OF_STARTS for app in _apps_with(view, kind)}
    apps.update(app_of(s.spec.labels) for s in view.services() if is_awaited_job(view, s.spec))
    return sorted(apps.union(_apps_that_lack(view, view.all_keyed(VolumeClaim))))


@on_change_of(
    *_OF_STARTS,
    AppRollout,
    Service,
    Task,
    Node,
    NodeRestart,
    NodeVolumes,
    VolumeClaim,
    ReplicatedVolume,
)
def first_start(event: Event, view: View) -> Iterable[str]:
    """Wake an app that has first starts or may get some, when something in it changes."""
    match event.object:
        case Service(spec=spec) | Task(service_spec=spec):
            app = app_of(spec.labels)
            has_record = any(view.keyed(kind, app) for kind in _OF_STARTS)
            claims = view.all_keyed(VolumeClaim, spec.name) if app else ()
            return (
                (app,)
                if has_record or is_awaited_job(view, spec)
                else _apps_that_lack(view, claims)
            )
        case Node() | NodeRestart():
            lacking = _apps_that_lack(view, view.all_keyed(VolumeClaim))
            return [*lacking, *_apps_with(view, FirstStarts), *_apps_with(view, Migrations)]
        case NodeVolumes():
            lacking = _apps_that_lack(view, view.all_keyed(VolumeClaim))
            return [*lacking, *_apps_with(view, Migrations)]
        case ReplicatedVolume():
            return _apps_with(view, Migrations)
        case VolumeClaim() as claim:
            return [*_apps_that_lack(view, [claim]), *_apps_with(view, Migrations)]
        case record:
            return (record.id.partition("/")[2],)


@on_change_of(FirstStarts, Service, Task, Node, NodeRestart)
def migration_turn(event: Event, view: View) -> Iterable[str]:
    """Wake the services, and canaries, whose held tasks may wait for another's migration."""
    match event.object:
        case Task() as task if not task.ended:
            return ()
        case Service(spec=spec) | Task(service_spec=spec):
            apps = [app] if view.keyed(FirstStarts, app := app_of(spec.labels)) else []
        case Node() | NodeRestart():
            apps = _apps_with(view, Migrations)
        case record:
            apps = [record.id.partition("/")[2]]
    services = [service.id for app in apps for service in view.services_of_app(app)]
    canaries = filter(None, (view.keyed(Canary, service) for service in services))
    return [*services, *(canary.candidate for canary in canaries)]


def _apps_with(view: View, kind: type[KeyedObject]) -> list[str]:
    return [record.id.partition("/")[2] for record in view.all_keyed(kind)]


def _apps_that_lack(view: View, claims: Iterable[VolumeClaim]) -> list[str]:
    """Return the apps of the claims whose data is gone."""
    services = (view.service_named(c.service) for c in claims if is_data_gone(view, c))
    return sorted({app_of(service.spec.labels) for service in filter(None, services)} - {""})


def _service_id(stored: object) -> str:
    match stored:
        case Task():
            return stored.service_id
        case Service():
            return stored.id
        case KeyedObject():
            return stored.id.partition("/")[2]
        case _:
            return ""
