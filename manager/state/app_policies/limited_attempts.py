"""Limits the attempts of a service without `restart` that has not shown to be a server. Pure.

A seed that fails halfway must not insert its first rows again and again, but a server may exit
until its database is ready. So a service that has never listened or run for long gets a few
attempts at growing intervals, and only one if it is named like a job. A failure before a
service that it calls was up does not count.
"""

from datetime import datetime, timedelta

from manager.state.app_policies.first_starts import is_starting_slowly
from manager.state.app_policies.roles import (
    SERVER_UPTIME,
    Sign,
    has_shown_to_last,
    is_named_like_job,
    is_older,
    is_reachable,
    role,
    seen_ports,
)
from manager.state.app_policies.service_calls import Callees, needed_services, used_services
from manager.state.app_policies.service_data import has_data
from manager.state.serving import is_wanted_and_running
from manager.state.slot_marks import awaits_start
from manager.state.start_failures import start_error
from manager.state.view import View
from shoal.model.apps.listening_ports import LISTEN_SECONDS
from shoal.model.apps.one_shot import may_run_once
from shoal.model.apps.versions import app_of
from shoal.model.defaults import has_health_check, is_job
from shoal.model.objects import Service, Task
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState
from shoal.model.stored_causes import ended_with_host

_WAIT, _NAMED_WAIT = timedelta(seconds=LISTEN_SECONDS), timedelta(minutes=2)
_PAUSES = (5, 5, 20, 30, 60, 120, 360)
"""The seconds between attempts. Nothing shows when a database outside the cluster is ready."""
ATTEMPTS = len(_PAUSES) + 1
_DOUBTFUL = (Sign.AWAITED_SETUP, Sign.LONE_RUN, Sign.NONE)


def may_get_one_attempt(spec: ServiceSpec) -> bool:
    """Whether the spec alone leaves that possible."""
    return may_run_once(spec) and is_named_like_job(spec)


def gets_one_attempt(view: View, service: Service) -> bool:
    return may_get_one_attempt(service.spec) and role(view, service).reason is Sign.JOB_NAME


def may_be_unproven(view: View, spec: ServiceSpec) -> bool:
    """Whether a service, which need not exist yet, may get only a few attempts."""
    if not may_run_once(spec) or is_reachable(spec):
        return False
    service = view.service_named(spec.name)
    return service is None or not (is_older(view, service) or has_shown_to_last(view, service))


def attempts_of(view: View, service: Service) -> int | None:
    """Return how many tasks of a slot may fail in a row; None if only `restart` decides."""
    if gets_one_attempt(view, service):
        return 1
    if not may_be_unproven(view, service.spec):
        return None
    _, sign, _ = role(view, service)
    return ATTEMPTS if sign in _DOUBTFUL else None


def was_last_attempt(view: View, task: Task) -> bool:
    """Whether the task's program has failed, and only a command may run it again."""
    attempts = _used_attempt_of(view, task)
    return attempts is not None and task.failures + 1 >= attempts


def failures_after(view: View, ended: Task) -> int:
    """Return the `failures` of the task that repeats an ended one."""
    return 0 if awaits_start(ended) else ended.failures + _is_counted(view, ended)


def pause_after(view: View, ended: Task) -> timedelta:
    """Return how long the next attempt waits, so that a few of them cover a slow start."""
    if awaits_start(ended) or not _is_counted(view, ended):
        return timedelta()
    return timedelta(seconds=_PAUSES[min(ended.failures, len(_PAUSES) - 1)])


def _is_counted(view: View, ended: Task) -> bool:
    return not ended_with_host(ended.status.err) and _used_attempt_of(view, ended) is not None


def _used_attempt_of(view: View, task: Task) -> int | None:
    """Return the number of the service's attempts, if the task has used one of them up."""
    service = view.service(task.service_id)
    if service is None or task.status.state is not TaskState.FAILED or start_error(task):
        return None
    if not may_run_once(task.service_spec) or (attempts := attempts_of(view, service)) is None:
        return None
    # The slot decides once: a dependency's later restart must not revive the task.
    return None if task.wanted and _began_too_early(view, service, task) else attempts


def _began_too_early(view: View, client: Service, task: Task) -> bool:
    for server in _needed_servers(view, client):
        if may_serve(view, server) and _may_come_up(view, server, client, task.created_at):
            since = up_since(view, server, task.service_spec)
            if since is None or task.created_at < since:
                return True
    return False


def _needed_servers(view: View, client: Service) -> list[Service]:
    """If its files name none, its image may name any service with data that has not crashed."""
    app = app_of(client.spec.labels)
    names = used_services(view, app).get(client.spec.name, ())
    own = list(filter(None, map(view.service_named, names)))
    if gets_one_attempt(view, client):
        return own
    own = own or [
        other
        for other in view.services_of_app(app)
        if other.id != client.id and has_data(view, other)
        if not any(task.start_after for task in _living(view, other))
    ]
    return [*own, *_absent_servers_of_other_apps(view, client)]


def _absent_servers_of_other_apps(view: View, client: Service) -> list[Service]:
    """One that runs counts as up, because nobody may be watching its ports."""
    needed = filter(None, map(view.service_named, needed_services(view, client.spec)))
    return [
        server
        for server in needed
        if app_of(server.spec.labels) != app_of(client.spec.labels)
        if not any(map(is_wanted_and_running, view.tasks_of_service(server.id)))
    ]


def _may_come_up(view: View, server: Service, client: Service, at: datetime) -> bool:
    """A server that keeps crashing, or finds no node, must not excuse failures for ever."""
    changed_at = max(server.updated_at, client.updated_at)
    return any(
        is_starting_slowly(view, task)
        or at < (changed_at if task.start_after else task.created_at) + SERVER_UPTIME
        for task in _living(view, server)
    )


def _living(view: View, service: Service) -> list[Task]:
    return [
        task for task in view.tasks_of_service(service.id) if task.wanted and not task.ended
    ]


def may_serve(view: View, service: Service) -> bool:
    """Whether a dependency may yet open a port, unlike a job."""
    return not (is_job(service.spec) or gets_one_attempt(view, service))


def up_since(view: View, service: Service, client: ServiceSpec) -> datetime | None:
    """Return when a service began to accept clients; None if no task of it runs.

    Without a health check, that is when its port was seen open. Until then it is the time,
    possibly still to come, after which `client` waits for a port no more.
    """
    running = filter(is_wanted_and_running, view.tasks_of_service(service.id))
    first = min(running, key=lambda task: (task.reported_at, task.id), default=None)
    if first is None:
        return None
    seen = seen_ports(view, service)
    if seen is None or has_health_check(first.service_spec) or not first.status.container:
        return first.reported_at
    limit = first.reported_at + port_wait(view, service, client)
    is_seen = seen.listening_task == first.id
    return min(limit, seen.listens_since) if is_seen and seen.listens_since else limit


def port_wait(view: View, service: Service, client: ServiceSpec) -> timedelta:
    """Return how long a client waits for a port. A service that it names is surely a server."""
    is_named = any(Callees(view, [service.spec]).mentions(client).values())
    return _NAMED_WAIT if is_named else _WAIT
